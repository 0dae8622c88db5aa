"""The support code itself: the reports of failures, temporary data, the selection of tests, and the rules for imports."""

import ast
import os
import re
import shutil
import subprocess
import sys

import pytest
from broker import ROOT, Broker
from cluster import PORTS_PER_PROCESS
from waiting import wait_for

TESTS = ROOT / "tests"
WITH_BUSY_CHILDREN = """
import subprocess, sys, time

BUSY = [sys.executable, "-uc", "import sys, time\\nwhile time.process_time() < 0.5: pass\\nprint(); sys.stdin.read()"]
running = []

def test_ended():
    subprocess.run(BUSY, input="", text=True)

def test_running():
    running.append(subprocess.Popen(BUSY, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    running[0].stdout.readline()

def test_idle():
    running[0].communicate()
    time.sleep(0.5)
"""
MARKED = """
import pytest

def test_plain(): pass

@pytest.mark.timed
def test_timed(): pass

@pytest.mark.full
def test_full(): pass

@pytest.mark.full
@pytest.mark.timed
def test_full_and_timed(): pass
"""
SKIPS = {
    "test": "import pytest\ndef test_skips(): pytest.skip('no tool')",
    "module": "import pytest\npytest.skip('no tool', allow_module_level=True)",
}
# The client becomes garbage as the test fails, and pytest's parser allocates enough to start a collection.
WITH_FAILING_FINALIZER = """
import ast, gc

class Client:
    def __del__(self):
        raise TimeoutError("could not flush")

def parse(*args, parse=ast.parse, **options):
    ast.parse = parse
    gc.collect()
    client = Client()
    client.cycle = client
    del client
    return parse(*args, **options)

def test_fails():
    ast.parse = parse
    assert False, "the real cause"
""" + "value = [1, 2, 3]\n" * 1000
ON_VOLUME = """
import os, shutil, types

shutil.disk_usage = lambda _: types.SimpleNamespace(free=int(os.environ["FREE_MIB"]) << 20)

def test_first(): assert False
def test_second(): pass
"""
WITH_MODULE_PATH = """
import os

def test_writes(module_path):
    (module_path / "data").touch()
    assert os.environ["OUTCOME"] == "passed"
"""


def test_a_failed_wait_reports_its_condition_what_it_last_saw_and_the_end_of_each_log(tmp_path):
    with Broker(tmp_path / "stopped") as stopped, Broker(tmp_path / "running") as node:
        stopped.stop()
        expected = 418
        with pytest.raises(AssertionError) as failed:
            wait_for(lambda: node.get("/readyz")[0] == expected, timeout=0.1)

    report = str(failed.value)
    assert 'lambda: node.get("/readyz")[0] == expected' in report
    assert "where expected = 418" in report
    assert "last value: False\n  get() returned (200, 'ready\\n')" in report
    assert f"{stopped.log_path} (ended)" in report
    assert f"{stopped.log().splitlines()[-1]}\n--- end of {node.log_path} (running)" in report


def test_a_wait_returns_the_first_value_that_holds_and_ignores_only_the_named_errors():
    texts = iter(["none", "1", "0", "2"])
    assert wait_for(lambda: int(next(texts)), lambda number: number % 2 == 0, ignoring=(ValueError,)) == 0
    with pytest.raises(ValueError):
        wait_for(lambda: int("none"), ignoring=(OSError,))
    with pytest.raises(AssertionError, match="last value: ValueError"):
        wait_for(lambda: int("none"), ignoring=(ValueError,), timeout=0)


def run_pytest(directory, source, *flags, **variables):
    """Runs one test file with this suite's settings and hooks."""
    for name in ("conftest.py", "pytest.ini", "blackbox/support/waiting.py", "blackbox/support/cpu_times.py"):
        shutil.copy(TESTS / name, directory)
    (directory / "test_sample.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "-q", *flags]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120)


@pytest.mark.parametrize(("skipped", "ci", "status", "summary"), [
    ("test", "", 0, "1 skipped"),
    ("test", "1", 1, "skipped in CI"),
    ("test", "true", 1, "skipped in CI"),
    ("module", "1", 2, "skipped in CI"),
])
def test_a_skip_fails_with_any_value_of_ci(tmp_path, skipped, ci, status, summary):
    ran = run_pytest(tmp_path, SKIPS[skipped], CI=ci)
    assert ran.returncode == status and summary in ran.stdout, ran.stdout + ran.stderr


@pytest.mark.parametrize(("marks", "full", "selected"), [
    ("not timed", "", ["test_plain"]),
    ("timed", "", ["test_timed"]),
    ("timed", "1", ["test_timed", "test_full_and_timed"]),
])
def test_a_selection_by_marks_adds_no_optional_test(tmp_path, marks, full, selected):
    ran = run_pytest(tmp_path, MARKED, "--collect-only", "-m", marks, NORN_TEST_FULL=full)
    assert [line.partition("::")[2] for line in ran.stdout.splitlines() if "::" in line] == selected


def test_a_failure_is_reported_although_the_finalizer_of_a_client_raises(tmp_path):
    ran = run_pytest(tmp_path, WITH_FAILING_FINALIZER)
    assert "1 failed" in ran.stdout and "AssertionError: the real cause" in ran.stdout, ran.stdout + ran.stderr


def test_a_failure_ends_the_run_only_if_the_volume_is_nearly_full(tmp_path):
    full = run_pytest(tmp_path, ON_VOLUME, FREE_MIB="200").stdout
    assert "has only 200 MiB free" in full and "1 failed in" in full, full
    assert "1 failed, 1 passed" in run_pytest(tmp_path, ON_VOLUME, FREE_MIB="5000").stdout


@pytest.mark.parametrize(("outcome", "kept"), [("passed", 0), ("failed", 1)])
def test_the_directory_of_a_module_stays_only_after_a_failure(tmp_path, outcome, kept):
    base = tmp_path / "base"
    assert f"1 {outcome}" in run_pytest(tmp_path, WITH_MODULE_PATH, f"--basetemp={base}", OUTCOME=outcome).stdout
    assert len(list(base.glob("*0/data"))) == kept


def test_the_cpu_time_of_a_test_includes_its_running_and_ended_processes(tmp_path):
    output = run_pytest(tmp_path, WITH_BUSY_CHILDREN, "--cpu-times=0").stdout
    seconds = {name: float(time) for time, name in re.findall(r"^ *(\S+) s .*::(\w+)$", output, re.MULTILINE)}
    assert min(seconds["test_ended"], seconds["test_running"]) >= 0.4 > seconds["test_idle"], output


def imported_names(path):
    for statement in ast.walk(ast.parse(path.read_text())):
        if isinstance(statement, ast.Import):
            yield from (alias.name for alias in statement.names)
        elif isinstance(statement, ast.ImportFrom):
            yield from (f"{statement.module}.{alias.name}" for alias in statement.names)


def test_no_module_imports_a_test_file_or_the_harness_of_the_demonstrations():
    forbidden = ("test_", "conftest", "cluster.Cluster", "cluster.Node", "cluster.wait_for", "secured.Secured")
    modules = [path for path in TESTS.rglob("*.py") if path.parent not in (TESTS / "bench", TESTS / "cluster")]
    found = [f"{path.name}: {name}" for path in modules for name in imported_names(path) if name.startswith(forbidden)]
    assert found == [], "tests share code only through tests/blackbox/support"


def test_a_port_is_given_out_again_only_after_all_others():
    # Another process keeps this one's order of ports as it is.
    program = f"import cluster; print(*(cluster.free_port() for _ in range({PORTS_PER_PROCESS + 1})))"
    environment = {**os.environ, "PYTEST_XDIST_WORKER": "gw8"}
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT / "tests/cluster", env=environment, capture_output=True, text=True, timeout=60)
    ports = done.stdout.split()
    assert len(ports) == PORTS_PER_PROCESS + 1, done.stderr
    first_half = ports[: PORTS_PER_PROCESS // 2]
    assert len(set(first_half)) == len(first_half)
