"""Runs the tests of the page "Test your application", and the README's example of `norn dev`."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from broker import JAVA_JAR, NORN, ROOT
from waiting import TIMEOUT_S


def run(command, directory):
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "PYTEST_ADDOPTS": "", "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1"}
    words = shlex.split(command)
    if words[0] == "pytest":
        # The plugin is not installed here.
        environment["PYTHONPATH"] = str(ROOT / "crates/norn/python")
        words += ["-p", "norn_broker.plugin", f"--norn-binary={NORN}"]
    else:
        words[0] = NORN
    return subprocess.run(words, cwd=directory, env=environment, capture_output=True, text=True, timeout=5 * TIMEOUT_S)


@pytest.mark.parametrize(("language", "on", "off"), [("python", "True", "False"), ("java", "true", "false")])
def test_the_example_passes_only_with_idempotence(tmp_path, language, on, off):
    page = (ROOT / "docs/testing.md").read_text()
    code, command = re.search(rf"(?s)```{language}\n(.*?)```\n\n```sh\n(.*?)```", page).groups()
    # Each program begins with a comment that names its file.
    program = tmp_path / code.split()[1]
    (tmp_path / "libs").symlink_to(JAVA_JAR.parent / "libs")

    program.write_text(code)
    passed = run(command, tmp_path)
    assert passed.returncode == 0, passed.stdout + passed.stderr

    program.write_text(code.replace(on, off))
    failed = run(command, tmp_path)
    assert failed.returncode == 1, failed.stdout + failed.stderr
    assert "[0, 2, 3]" in failed.stdout + failed.stderr
    assert "duplicated: 1 record of orders-0" in failed.stdout + failed.stderr


def test_the_seeds_of_the_readme_find_its_duplicate():
    command, shown = re.search(r"(?s)\$ (norn dev .*?)\n(.*?)\n\n", (ROOT / "README.md").read_text()).groups()
    failed = run(command, ROOT)
    assert failed.returncode == 1, failed.stderr
    assert "AssertionError: duplicated" in failed.stderr

    # Nodes, offsets and counts depend on the client's timing.
    cause, cure = re.findall(r"(?:cause|cure): .+", shown)
    assert cause in failed.stderr
    assert cure in failed.stderr
