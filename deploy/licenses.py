#!/usr/bin/env python3
"""Prints the licences and notices of the code that is linked into `norn`, for the packages and the image.

The texts come from the crates' sources, including the C libraries that they bundle, and from the Rust toolchain.
"""

import html
import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

Package = dict[str, Any]

ROOT = Path(__file__).resolve().parent.parent
LEGAL_FILE = re.compile(r"(un)?licen[cs]e|notice|copying|copyright", re.IGNORECASE)
COPYRIGHT = re.compile(r"copyright (\(c\)|©|\d{4})", re.IGNORECASE)
LEADING_COMMENT = re.compile(r"\s*(/\*.*?\*/|(//(?![!/])[^\n]*\n)+)", re.DOTALL)
# The code in these folders is not linked. That includes the programs of LZ4, which are under the GPL.
UNLINKED_FOLDERS = {"benches", "contrib", "examples", "external", "programs", "tests", "util"}
# Zstandard offers the GPL as an alternative to the BSD licence, which Norn chooses.
UNUSED_ALTERNATIVES = {("zstd-sys", "zstd/COPYING")}
# These bundled files begin with a licence that no licence file repeats.
LICENSED_SOURCES = {"lz4-sys": ["liblz4/lib/xxhash.c"], "zstd-sys": ["zstd/lib/dictBuilder/divsufsort.c"]}
# These crates come from one repository with the named crate, and only that has the licence file.
LICENSED_WITH = {"mimalloc": "libmimalloc-sys"}
# The portable build links the OpenSSL that a build dependency bundles.
FEATURES = ("--features", "norn/vendored-openssl")
LINKED_BY_BUILD_SCRIPTS = {"openssl-src"}
RULE = "=" * 100


def output(*command: str) -> str:
    return subprocess.check_output(command, cwd=ROOT, encoding="utf-8")


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace")


def linked_packages() -> list[Package]:
    cargo = os.environ.get("CARGO", "cargo")
    # `cargo metadata` alone would include the features that only tests and the simulator enable.
    tree = output(cargo, "tree", "--locked", "--package", "norn", "--edges", "normal,no-proc-macro", "--prefix", "none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}

    host = output("rustc", "--print", "host-tuple").strip()
    metadata = json.loads(output(cargo, "metadata", "--locked", "--format-version", "1", "--filter-platform", host, *FEATURES))
    foreign = [package for package in metadata["packages"] if package["source"]]
    return [one for one in foreign if (one["name"], f"v{one['version']}") in linked or one["name"] in LINKED_BY_BUILD_SCRIPTS]


def copyright_header(path: Path) -> str:
    comment = LEADING_COMMENT.match(read(path))
    return comment[1] if comment and COPYRIGHT.search(comment[1]) else ""


def texts_without_licence_file(package: Package, folder: Path) -> dict[str, str]:
    """The headers of a crate's sources, and the Apache licence if the crate offers it."""
    texts = {str(path.relative_to(folder)): header for path in sorted(folder.glob("src/**/*.rs")) if (header := copyright_header(path))}
    if "Apache-2.0" in re.split("/| OR ", package["license"] or ""):
        texts["Apache-2.0"] = read(ROOT / "LICENSE").partition("END OF TERMS AND CONDITIONS")[0]
    elif not any("Permission is hereby granted" in text for text in texts.values()):
        sys.exit(f"{package['name']} {package['version']} has no licence text in {folder}: add a rule for it to deploy/licenses.py")
    return texts


def texts_of(package: Package) -> dict[str, str]:
    """The licences and notices of a crate, by the names of their files."""
    folder = Path(package["manifest_path"]).parent
    if sibling := LICENSED_WITH.get(package["name"]):
        folder = folder.with_name(f"{sibling}-{package['version']}")
    texts = {}
    for path in sorted(folder.rglob("*")):
        if not LEGAL_FILE.match(path.name) or not path.is_file():
            continue
        relative = path.relative_to(folder)
        if UNLINKED_FOLDERS.isdisjoint(relative.parts) and (package["name"], str(relative)) not in UNUSED_ALTERNATIVES:
            texts[str(relative)] = read(path)

    for name in LICENSED_SOURCES.get(package["name"], []):
        texts[name] = copyright_header(folder / name)
    return texts or texts_without_licence_file(package, folder)


def standard_library_notice() -> str:
    page = Path(output("rustc", "--print", "sysroot").strip()) / "share/doc/rust/COPYRIGHT-library.html"
    # The toolchains of some distributions lack the page.
    if not page.exists():
        return "Copyright The Rust Project Developers. MIT OR Apache-2.0: https://github.com/rust-lang/rust/blob/HEAD/COPYRIGHT"
    text = html.unescape(re.sub(r"<[^>]*>", "", read(page)))
    return re.sub(r"\n\s*\n", "\n\n", text).strip()


def main() -> None:
    lines = ["Norn includes the Rust standard library and the following crates. Each address has the crate's unmodified source code.", ""]
    origins_by_text = defaultdict(list)
    for package in linked_packages():
        crate = f"{package['name']} {package['version']}"
        lines.append(f"{crate} ({package['license']}) https://crates.io/crates/{package['name']}/{package['version']}")
        for name, text in texts_of(package).items():
            origins_by_text[text.strip("\n")].append(f"{crate}: {name}")
    origins_by_text[standard_library_notice()].append("The Rust standard library")

    for text, origins in origins_by_text.items():
        lines += ["", RULE, *origins, RULE, "", text]
    sys.stdout.buffer.write("\n".join([*lines, ""]).encode())


if __name__ == "__main__":
    main()
