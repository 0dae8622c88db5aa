#!/usr/bin/env python3
"""Sweeps seeds with an instrumented simulator, and reports which lines and functions of the broker no seed reaches.

Fails if no seed reaches a function that `unreached.txt` does not explain. With --since, only a new function counts.
"""

import argparse
import fnmatch
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
OUT = ROOT / "target/coverage"
CRATES = ["broker", "client", "config", "coordinators", "core", "log", "mirror", "node", "partition", "quorum", "tier"]
SIGNATURE = r"[a-z(): ]*\bfn (\w+)"


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def llvm_tool(name):
    """The tool of the compiler's own LLVM: no other version reads its profiles."""
    major = re.search(r"LLVM version: (\d+)", output("rustc", "-vV"))[1]
    of_rustup = Path(output("rustc", "--print", "target-libdir").strip()).with_name("bin") / name
    of_conda = OUT / f"llvm-{major}"

    def find():
        return shutil.which(of_rustup) or shutil.which(f"{name}-{major}") or shutil.which(of_conda / "bin" / name)

    installers = [["rustup", "component", "add", "llvm-tools"],
                  ["micromamba", "create", "-q", "-y", "-p", of_conda, "-c", "conda-forge", f"llvm-tools={major}"]]
    for installer in installers:
        if not find() and shutil.which(installer[0]):
            subprocess.run(installer)
    return find() or sys.exit(f"{name} of LLVM {major} is missing: rustup component add llvm-tools")


def measure(simulator, seeds):
    """Returns whether the sweep passed, and how often it ran each line of each file."""
    profdata, cov = llvm_tool("llvm-profdata"), llvm_tool("llvm-cov")
    raw, merged = OUT / "profiles", OUT / "sweep.profdata"
    shutil.rmtree(raw, ignore_errors=True)
    raw.mkdir()
    # The processes of a sweep have no environment, so each writes its profile into the working directory.
    sweep = subprocess.run([simulator, "sweep", "--seeds", seeds, "--twice-one-in", "0"], cwd=raw)
    output(profdata, "merge", "--sparse", "-o", merged, *raw.iterdir())
    arguments = [simulator, f"--instr-profile={merged}", *(ROOT / "crates" / crate for crate in CRATES)]
    output(cov, "show", "--format=html", "--show-instantiations=false", f"--output-dir={OUT / 'html'}", *arguments)
    return sweep.returncode == 0, parse_lcov(output(cov, "export", "--format=lcov", *arguments))


def parse_lcov(text):
    files = defaultdict(dict)
    for kind, _, value in (line.partition(":") for line in text.splitlines()):
        if kind == "SF":
            lines = files[str(Path(value).relative_to(ROOT / "crates"))]
        elif kind == "DA":
            line, count = map(int, value.split(","))
            lines[line] = count
    return files


def missed(lines):
    return sum(count == 0 for count in lines.values())


def unreached_functions(files):
    for file, lines in sorted(files.items()):
        for number, text in enumerate((ROOT / "crates" / file).read_text().splitlines(), 1):
            if lines.get(number) == 0 and (function := re.match(SIGNATURE, text)):
                yield f"{file}:{function[1]}"


def entries(name):
    """The words of each line of a file that is no comment."""
    return [line.split() for line in (HERE / name).read_text().splitlines() if line and not line.startswith("#")]


def new_functions(commit):
    """The functions that were added since the commit. One that is renamed or replaced in place, or whose file has moved, is not new."""
    diff = output("git", "-C", ROOT / "crates", "diff", "--relative", "--no-prefix", "--no-color", "--no-ext-diff", "--find-renames=30%",
                  "-l0", "--unified=0", commit, "--", "*.rs")
    untracked = output("git", "-C", ROOT / "crates", "ls-files", "--others", "--exclude-standard", "--", "*.rs").splitlines()
    new = {f"{file}:{name}" for file in untracked for name in signatures((ROOT / "crates" / file).read_text())}
    for file, changes in re.findall(r"^\+\+\+ (\S+)\n((?:[-+@\\].*\n)*)", diff, re.MULTILINE):
        removed_from_file = signatures(changes, "-")
        for hunk in re.split(r"^@@.*", changes, flags=re.MULTILINE):
            added = signatures(hunk, "+")
            is_rename = len(added) == len(signatures(hunk, "-"))
            if not is_rename:
                new |= {f"{file}:{name}" for name in added if name not in removed_from_file}
    return new


def signatures(text, prefix=""):
    """The names of the functions that are declared in the lines with this prefix."""
    return re.findall(f"^{re.escape(prefix)}{SIGNATURE}", text, re.MULTILINE)


def judge(files, since):
    """Prints the coverage, and returns what is wrong with it."""
    for crate in CRATES:
        own = [lines for file, lines in files.items() if file.startswith(crate)]
        print(f"{crate:8} {1 - sum(map(missed, own)) / sum(map(len, own)):.1%} of {sum(map(len, own))} lines")
    print(f"each line: {OUT / 'html/index.html'}")
    explained = [f"{file}:{function}" for file, *functions in entries("unreached.txt") for function in functions]
    unexplained = [function for function in unreached_functions(files)
                   if not any(fnmatch.fnmatch(function, pattern) for pattern in explained)]
    new = new_functions(since) if since else unexplained
    older = [function for function in unexplained if function not in new]
    for function in older:
        print(f"{function}: no seed reaches it, but it is not new")
    return [f"{function}: no seed reaches it; widen the worlds, or say why in unreached.txt" for function in unexplained
            if function not in older]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--simulator", type=Path, default=OUT / "release/norn-sim", help="the instrumented build")
    parser.add_argument("--seeds", metavar="A..B", default="1..201")
    parser.add_argument("--since", metavar="COMMIT", help="fail only for functions that were added since this commit")
    options = parser.parse_args()
    if options.since and subprocess.run(["git", "cat-file", "-e", f"{options.since}^{{commit}}"], cwd=ROOT).returncode != 0:
        sys.exit(f"this clone lacks the commit {options.since}: git fetch --unshallow")
    passed, files = measure(options.simulator.resolve(), options.seeds)
    wrong = judge(files, options.since)
    sys.exit("\n".join(wrong) or not passed)


if __name__ == "__main__":
    main()
