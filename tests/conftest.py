"""Selects tests by their marks. In CI, a skipped test counts as failed."""

import os

import pytest
import waiting

# Tests with one of these marks are selected only with its variable.
OPTIONAL = {"full": os.environ.get("NORN_TEST_FULL") == "1", "kafka_tools": "KAFKA_LIBS" in os.environ, "prometheus": "PROMETHEUS" in os.environ}
OPTIONAL["old_kafka"] = "OLD_KAFKA_LIBS" in os.environ
OPTIONAL["s3"] = "MINIO" in os.environ
OPTIONAL["engine"] = "NORN_TEST_BASE_IMAGE" in os.environ
# Only root can give files to another user.
OPTIONAL["root"] = os.geteuid() == 0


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
    outcome = yield
    fail_if_skipped_in_ci(outcome.get_result())


@pytest.hookimpl(hookwrapper=True)
def pytest_make_collect_report(collector):
    outcome = yield
    fail_if_skipped_in_ci(outcome.get_result())


def fail_if_skipped_in_ci(report):
    if report.skipped and os.environ.get("CI"):
        report.outcome = "failed"
        report.longrepr = f"skipped in CI: {report.longrepr}"
