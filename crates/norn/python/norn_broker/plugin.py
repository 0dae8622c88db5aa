"""The entry point of the pytest plugin: the options `--norn-*`, and the marker `norn`.

pytest loads this module in every run of an environment, so it must work with any version of pytest.
"""

# pytest inspects the signatures of hooks, and its older versions lack the types in them.
from __future__ import annotations

import argparse
import re
import shlex

import pytest

# The extra `pytest` in pyproject.toml names the same version.
PYTEST_MAJOR_MIN = 8
# Each seed adds a test case for each test, which pytest keeps in memory.
SEEDS_MAX = 10_000

if int(pytest.__version__.split(".")[0]) >= PYTEST_MAJOR_MIN:
    # pytest warns if a plugin was imported before its turn, and `fixtures` imports `summary`.
    pytest_plugins = ["norn_broker.summary", "norn_broker.fixtures"]
else:

    @pytest.fixture
    def norn_cluster() -> None:
        pytest.fail(f"norn_cluster needs pytest {PYTEST_MAJOR_MIN} or later, not {pytest.__version__}: pip install --upgrade pytest", pytrace=False)


def seed_range(text: str) -> list[int]:
    """Returns a list, since older versions of pytest-xdist send all options to their workers, and cannot send a range."""
    match = re.fullmatch(r"([0-9]{1,19})(?:\.\.([0-9]{1,19}))?", text)
    if not match:
        raise argparse.ArgumentTypeError("expected SEED or FROM..TO, such as 1..21 for twenty seeds")
    first = int(match[1])
    end = int(match[2] or first + 1)
    if not 0 < end - first <= SEEDS_MAX:
        raise argparse.ArgumentTypeError(f"expected 1 to {SEEDS_MAX} seeds; the end of the range is excluded")
    return list(range(first, end))


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("norn", "tests against norn dev")
    group.addoption("--norn-seeds", type=seed_range, metavar="FROM..TO", help="run each test of norn_cluster with these seeds, without TO")
    group.addoption("--norn-flags", type=shlex.split, default=[], metavar="FLAGS", help="flags of norn dev, as in --norn-flags='--nodes 1'")
    group.addoption("--norn-binary", metavar="PATH", help="the norn program, as in --norn-binary=./norn (default: beside the interpreter, or on PATH)")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "norn(flags=[], seed_flags=[], allow=[], require_coverage=True): options of norn_cluster")
