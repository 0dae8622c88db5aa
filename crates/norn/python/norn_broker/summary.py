"""The section of pytest's summary that names the tests whose pass proves less than it seems to.

These are no Python warnings, since `-W error` would then fail a correct test.
"""

from collections.abc import Generator
from typing import Any

import pytest

# Each checked test has this text, which may be empty.
CAVEATS = pytest.StashKey[str]()
LINES_MAX = 20


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    """Copies the caveats to the report, since only reports reach the controller of pytest-xdist."""
    report = yield
    if CAVEATS in item.stash:
        report.norn_caveats = item.stash[CAVEATS]
    return report


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    passed: list[pytest.TestReport] = terminalreporter.stats.get("passed", [])
    checked = [report for report in passed if hasattr(report, "norn_caveats")]
    lines = [f"{report.nodeid}: {report.norn_caveats}" for report in checked if report.norn_caveats]
    if len(lines) > LINES_MAX:
        lines[LINES_MAX:] = [f"and {len(lines) - LINES_MAX} more"]
    if lines:
        lines.append("-rP shows the report of each passed test.")

    has_failures = "failed" in terminalreporter.stats or "error" in terminalreporter.stats
    if config.getoption("norn_seeds") and passed and not checked and not has_failures:
        lines.append("--norn-seeds injected no fault, since no passed test used norn_cluster.")

    if lines:
        terminalreporter.section("norn dev: passed with caveats", yellow=True)
    for line in lines:
        terminalreporter.line(line)
