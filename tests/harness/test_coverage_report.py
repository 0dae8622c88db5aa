"""The verdict of `make sim-coverage` on functions that no seed reaches."""

import importlib.util
import subprocess

from broker import ROOT


def report_for(root):
    spec = importlib.util.spec_from_file_location("report", ROOT / "sim/coverage/report.py")
    report = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(report)
    report.ROOT = report.HERE = root
    report.CRATES = ["log"]
    return report


def commit(root):
    for command in [["init"], ["add", "."], ["-c", "user.name=a", "-c", "user.email=a@example.org", "commit", "-m", "a"]]:
        subprocess.run(["git", *command], cwd=root, check=True, capture_output=True)


def test_only_a_new_unexplained_function_fails_the_report(tmp_path, capsys):
    report = report_for(tmp_path)
    source = tmp_path / "crates/log/a.rs"
    source.parent.mkdir(parents=True)
    source.write_text("fn read_all() {}\n")
    commit(tmp_path)
    source.write_text("fn read_all() {}\nfn read() {}\nfn explained() {}\nfn reached() {}\n")
    (tmp_path / "unreached.txt").write_text("log/a.rs explained\n")

    def failures(since):
        return [line.split(": ")[0] for line in report.judge({"log/a.rs": {1: 0, 2: 0, 3: 0, 4: 1}}, since)]

    assert failures(None) == ["log/a.rs:read_all", "log/a.rs:read"]
    assert failures("HEAD") == ["log/a.rs:read"]
    assert "log/a.rs:read_all: no seed reaches it, but it is not new" in capsys.readouterr().out


def test_a_moved_or_renamed_function_is_not_new(tmp_path):
    def functions(*names):
        return "".join(f"fn {name}() {{\n    step({number});\n    finish({number});\n}}\n" for number, name in enumerate(names))

    crate = tmp_path / "crates/log"
    (crate / "folder").mkdir(parents=True)
    (crate / "a.rs").write_text(functions("old_name", "kept"))
    commit(tmp_path)
    (crate / "a.rs").unlink()
    (crate / "folder/b.rs").write_text(functions("new_name", "kept", "added"))
    commit(tmp_path)
    (crate / "c.rs").write_text(functions("untracked"))

    assert report_for(tmp_path).new_functions("HEAD~") == {"log/folder/b.rs:added", "log/c.rs:untracked"}
