"""A pytest plugin that reports the CPU time of each test, with that of its nodes and clients.

On a small machine CPU time decides how long the checks take, whereas `--durations` mostly shows which tests wait.
"""

import contextlib
import os
from collections import defaultdict
from pathlib import Path

import pytest

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


def seconds_with_descendants() -> float:
    """The CPU time of this process and all of its descendants. The kernel adds that of an ended child to its parent's."""
    ticks = {}
    children = defaultdict(list)
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            fields = Path(f"/proc/{pid}/stat").read_text(errors="replace").rpartition(")")[2].split()
            # ppid, and then utime, stime, cutime and cstime; see proc_pid_stat(5).
            children[int(fields[1])].append(int(pid))
            ticks[int(pid)] = sum(map(int, fields[11:15]))

    def ticks_of_tree(pid: int) -> int:
        return ticks[pid] + sum(map(ticks_of_tree, children[pid]))

    return ticks_of_tree(os.getpid()) / TICKS_PER_SECOND


class CpuTimes:
    """A worker measures its tests, and sends each time in the report of the teardown. A shared fixture counts for its first test."""

    def __init__(self, shown: int) -> None:
        self.shown = shown
        self.at_setup = (0.0, 0.0)
        self.tests: list[tuple[float, float, str]] = []

    @staticmethod
    def now() -> tuple[float, float]:
        times = os.times()
        return seconds_with_descendants(), times.user + times.system

    def pytest_runtest_logstart(self) -> None:
        self.at_setup = self.now()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if call.when == "teardown":
            report.cpu_seconds = [after - before for before, after in zip(self.at_setup, self.now())]
        return report

    def pytest_runtest_logreport(self, report) -> None:
        if hasattr(report, "cpu_seconds"):
            total, in_python = report.cpu_seconds
            self.tests.append((total, in_python, report.nodeid))

    def pytest_terminal_summary(self, terminalreporter) -> None:
        total = sum(seconds for seconds, _, _ in self.tests)
        terminalreporter.section(f"CPU time: {total:.0f} s in {len(self.tests)} tests")
        for seconds, in_python, name in sorted(self.tests, reverse=True)[: self.shown or None]:
            terminalreporter.line(f"{seconds:6.1f} s ({in_python:4.1f} s in the test itself)  {name}")
