"""The verdict of `make sim-coverage` on functions that no seed reaches."""

import importlib.util
import subprocess

from broker import ROOT


def test_only_a_new_unexplained_function_fails_the_report(tmp_path, capsys):
    spec = importlib.util.spec_from_file_location("report", ROOT / "sim/coverage/report.py")
    report = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(report)
    report.ROOT = report.HERE = tmp_path
    report.CRATES = ["log"]

    source = tmp_path / "crates/log/a.rs"
    source.parent.mkdir(parents=True)
    source.write_text("fn read_all() {}\n")
    for command in [["init"], ["add", "."], ["-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "-m", "a"]]:
        subprocess.run(["git", *command], cwd=tmp_path, check=True, capture_output=True)
    source.write_text("fn read_all() {}\nfn read() {}\nfn explained() {}\nfn reached() {}\n")
    (tmp_path / "unreached.txt").write_text("log/a.rs explained\n")

    def failures(since):
        return [line.split(": ")[0] for line in report.judge({"log/a.rs": {1: 0, 2: 0, 3: 0, 4: 1}}, since)]

    assert failures(None) == ["log/a.rs:read_all", "log/a.rs:read"]
    assert failures("HEAD") == ["log/a.rs:read"]
    assert "log/a.rs:read_all: no seed reaches it, but it is not new" in capsys.readouterr().out
