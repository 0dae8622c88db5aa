"""Selects tests by their marks, and reports their failures. In CI, a skipped test counts as failed."""

import gc
import os
import shutil
import tempfile

import pytest
import waiting
from cpu_times import CpuTimes

# Tests with one of these marks are selected only with its variable.
OPTIONAL = {"full": os.environ.get("NORN_TEST_FULL") == "1", "kafka_tools": "KAFKA_LIBS" in os.environ, "prometheus": "PROMETHEUS" in os.environ}
OPTIONAL["old_kafka"] = "OLD_KAFKA_LIBS" in os.environ
OPTIONAL["s3"] = "MINIO" in os.environ
OPTIONAL["recipes"] = "RECIPE_LIBS" in os.environ
OPTIONAL["engine"] = "NORN_TEST_BASE_IMAGE" in os.environ
# Only root can give files to another user.
OPTIONAL["root"] = os.geteuid() == 0

# Nodes reject records with less than 256 MiB free, and those of one test take as much again.
FREE_MIB_MIN = 512


@pytest.fixture(scope="module")
def module_path(request, tmp_path_factory):
    """A directory for a fixture that a module's tests share. Like `tmp_path`, it stays only after a failure."""
    path = tmp_path_factory.mktemp(request.path.stem)
    earlier_failures = request.session.testsfailed
    yield path
    if request.session.testsfailed == earlier_failures:
        shutil.rmtree(path, ignore_errors=True)


def pytest_addoption(parser):
    parser.addoption("--cpu-times", type=int, metavar="N", help="show the N tests that use the most CPU time, with their nodes (0: all)")


def pytest_configure(config):
    if config.option.cpu_times is not None:
        config.pluginmanager.register(CpuTimes(config.option.cpu_times))


def pytest_collection_modifyitems(config, items):
    for item in items:
        if item.get_closest_marker("skip") or item.get_closest_marker("skipif"):
            raise pytest.UsageError(f"{item.nodeid} would fail in CI when skipped. Give it one of the marks {', '.join(OPTIONAL)}.")
    left_out = [item for item in items if any(item.get_closest_marker(mark) and not wanted for mark, wanted in OPTIONAL.items())]
    config.hook.pytest_deselected(items=left_out)
    items[:] = [item for item in items if item not in left_out]


def pytest_runtest_logstart():
    waiting.forget_ended_processes()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item, call):
    # pytest parses the source of a failed test. In Python 3.11, that crashes if a collection meanwhile finalizes a client that raises,
    # and the run ends without naming any failure.
    gc.disable()
    outcome = yield
    gc.enable()

    report = outcome.get_result()
    fail_if_skipped_in_ci(report)
    if report.failed:
        stop_if_volume_is_full(item)


@pytest.hookimpl(hookwrapper=True)
def pytest_make_collect_report(collector):
    outcome = yield
    fail_if_skipped_in_ci(outcome.get_result())


def fail_if_skipped_in_ci(report):
    if report.skipped and os.environ.get("CI"):
        report.outcome = "failed"
        report.longrepr = f"skipped in CI: {report.longrepr}"


def stop_if_volume_is_full(item):
    """Each later test would fail too, with a client's timeout that does not name the cause."""
    directory = item.config.option.basetemp
    if not directory or not os.path.exists(directory):
        directory = tempfile.gettempdir()
    free_mib = shutil.disk_usage(directory).free >> 20
    if free_mib < FREE_MIB_MIN:
        item.session.shouldfail = f"{directory} has only {free_mib} MiB free, so nodes reject records. Free some space, or set TMPDIR."
