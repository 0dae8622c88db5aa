"""Both packages carry the licences and notices of the code in the binary."""

import re
import subprocess

from packaged import built_packages

FILE = "share/doc/norn/THIRD-PARTY-LICENSES"


def test_each_package_has_the_licences_of_the_dependencies(tmp_path, tmp_path_factory):
    packages = built_packages(tmp_path_factory)
    (tarball,) = packages.glob("*.tar.gz")
    (deb,) = packages.glob("*.deb")
    subprocess.run(["tar", "--extract", "--strip-components", "1", "--file", tarball, "--directory", tmp_path], check=True, timeout=120)
    subprocess.run(["dpkg-deb", "--extract", deb, tmp_path / "deb"], check=True, timeout=120)
    text = (tmp_path / FILE).read_text()
    assert (tmp_path / "deb/usr" / FILE).read_text() == text

    listed = set(re.findall(r"(?m)^(\S+) \S+ \(.*\) https://crates.io/", text))
    files = set(re.findall(r"(?m)^(\S+) \d\S+: (\S+)$", text))
    assert {"raft", "ring", "tokio"} <= listed <= {crate for crate, _ in files}
    assert "proptest" not in listed

    assert ("object_store", "NOTICE.txt") in files
    assert ("openssl-src", "openssl/LICENSE.txt") in files
    assert {("lz4-sys", "liblz4/lib/LICENSE"), ("zstd-sys", "zstd/LICENSE")} <= files
    for holder in ["Apache Software Foundation", "Daan Leijen", "Meta Platforms", "The Rust Project Developers", "Yann Collet"]:
        assert holder in text
