"""The fixture `norn_cluster` of the pytest plugin, and the check of each test that uses it.

Each hook returns at once for a test that does not use the fixture.
"""

import os
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, fields
from typing import Any, get_args

import pytest

from .cluster import CLIENT_FILE_VARIABLE, Cluster, FindingKind
from .errors import NornError
from .process import find_binary, run_cluster
from .summary import CAVEATS

CHECK = pytest.StashKey["Check"]()
UNREPEATABLE = """\
--norn-seeds cannot repeat this test: pytest does not parametrize the methods of unittest.TestCase, or a fixture from getfixturevalue().
Use a plain class and name norn_cluster as an argument, or pass one seed as --norn-seeds=SEED,
or repeat the whole run with `norn dev --nodes 3 --seeds FROM..TO -- pytest`."""


@dataclass(frozen=True)
class Options:
    """The arguments of `@pytest.mark.norn`."""

    # Flags of `norn dev`. They give the test its own cluster.
    flags: Sequence[str] = ()
    # Flags that apply only with `--norn-seeds`, such as `--crash`.
    seed_flags: Sequence[str] = ()
    # The kinds of finding that do not fail the test.
    allow: Sequence[FindingKind] = ()
    # Whether a report that is incomplete or has checked nothing fails the test.
    require_coverage: bool = True


@dataclass(frozen=True)
class Verdict:
    """The result of checking one test."""

    # The faults and the report.
    text: str
    # The reason why the report fails the test, if it does.
    failure: str | None
    # The reasons why a pass would prove less than it seems to.
    caveats: Sequence[str] = ()


@dataclass(frozen=True)
class Check:
    """The part of a cluster's history that belongs to one test."""

    cluster: Cluster
    options: Options
    checkpoint: int = 0
    # The number of faults that were armed before the test.
    earlier_faults: int = 0
    is_seeded: bool = False

    def end_faults(self) -> None:
        """Disarms the test's faults and heals all active ones, so that none reaches the next test."""
        # A fault that heals would let an armed one begin, so the armed ones come first.
        for fault in self.cluster.faults()[self.earlier_faults :]:
            if fault.state == "armed":
                fault.cancel()
        for fault in self.cluster.faults():
            if fault.state in ("striking", "struck"):
                fault.cancel()

    def run(self) -> Verdict:
        self.end_faults()
        report = self.cluster.report(self.checkpoint)
        faults = self.cluster.faults()[self.earlier_faults :]
        lines = [f"fault {fault.kind}: {fault.effect or fault.error}\n" for fault in faults if fault.effect or fault.error]
        text = "".join(lines) + report.text

        found = {finding["kind"] for finding in report.findings}
        if kinds := sorted(found - set(self.options.allow)):
            return Verdict(text, f"the report of norn dev has findings: {', '.join(kinds)}")
        if self.options.require_coverage and not report.covered:
            advice = "@pytest.mark.norn(require_coverage=False) accepts that"
            return Verdict(text, f"the report of norn dev is incomplete, or has checked nothing; {advice}")

        caveats = []
        if (self.is_seeded or faults) and not any(fault.effect for fault in faults):
            caveats.append("none of its faults struck")
        caveats += [f"{kind} (allowed)" for kind in sorted(found)]
        caveats += [f"possibly {kind}" for kind in sorted({doubt["kind"] for doubt in report.doubts})]
        if report.incomplete:
            caveats.append("the report is incomplete")
        return Verdict(text, None, caveats)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    seeds = metafunc.config.getoption("norn_seeds")
    if seeds and "norn_seed" in metafunc.fixturenames:
        metafunc.parametrize("norn_seed", seeds, ids=lambda seed: f"seed{seed}", indirect=True)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, Any]:
    """Checks the report within the call phase. In the fixture's teardown, a finding would be an error of a test that has passed."""
    outcome = yield
    check = item.stash.get(CHECK, None)
    if check is None or isinstance(outcome.exception, KeyboardInterrupt):
        return

    try:
        verdict = check.run()
    except NornError as error:
        verdict = Verdict(str(error), "norn dev could not check the test")

    item.add_report_section("call", "norn output", check.cluster.output())
    item.stash[CAVEATS] = ", ".join(verdict.caveats)
    if verdict.failure and outcome.exception is None:
        outcome.force_exception(pytest.fail.Exception(f"{verdict.failure}\n{verdict.text}", pytrace=False))
    else:
        item.add_report_section("call", "norn report", verdict.text)


@pytest.fixture
def norn_seed(request: pytest.FixtureRequest) -> int | None:
    """The seed of this test, or None without --norn-seeds."""
    seeds: list[int] | None = request.config.getoption("norn_seeds")
    if hasattr(request, "param"):
        seed: int | None = request.param
        return seed
    if seeds is None:
        return None
    if len(seeds) == 1:
        return seeds[0]
    pytest.fail(UNREPEATABLE, pytrace=False)


@pytest.fixture
def norn_cluster(request: pytest.FixtureRequest, norn_seed: int | None) -> Iterator[Cluster]:
    """A running Kafka cluster with fault injection. Findings in the traffic of the test fail the test."""
    options = _options(request.node)
    with ExitStack() as stack:
        if norn_seed is not None:
            # On its own cluster, a test gets the same faults whichever other tests are selected.
            flags = [*options.flags, *options.seed_flags, f"--seed={norn_seed}"]
            check = Check(stack.enter_context(_started(request.config, flags)), options, is_seeded=True)
        elif options.flags:
            check = Check(stack.enter_context(_started(request.config, options.flags)), options)
        else:
            shared: Cluster = request.getfixturevalue("_norn_shared_cluster")()
            check = Check(shared, options, shared.checkpoint(), len(shared.faults()))
            # A later fixture may fail, or arm a fault in its teardown.
            stack.callback(check.end_faults)

        # As inside `norn dev`, the test's `norn` commands must not use the address or the credentials of another cluster.
        environment = stack.enter_context(pytest.MonkeyPatch.context())
        environment.setenv("NORN_BOOTSTRAP_SERVER", check.cluster.bootstrap_servers)
        environment.delenv(CLIENT_FILE_VARIABLE, raising=False)

        request.node.stash[CHECK] = check
        yield check.cluster


@pytest.fixture(scope="session")
def _norn_shared_cluster(pytestconfig: pytest.Config) -> Iterator[Callable[[], Cluster]]:
    """A function that returns the cluster of an enclosing `norn dev`, or else one for the session."""
    url = os.environ.get("NORN_DEV_URL")
    # A checkpoint cannot tell the traffic of parallel pytest-xdist workers apart.
    if url and not hasattr(pytestconfig, "workerinput"):
        yield lambda: Cluster(url, lambda: find_binary(pytestconfig.getoption("norn_binary")))
        return

    with ExitStack() as stack:
        cluster = stack.enter_context(_started(pytestconfig, []))

        def usable_cluster() -> Cluster:
            nonlocal cluster
            # If even the report on no requests is incomplete, as with a full recording, all later ones are too.
            if cluster.report(cluster.checkpoint()).incomplete:
                stack.close()
                cluster = stack.enter_context(_started(pytestconfig, []))
            return cluster

        yield usable_cluster


@contextmanager
def _started(config: pytest.Config, own_flags: Sequence[str]) -> Iterator[Cluster]:
    flags = _with_last_nodes(["--nodes=3", *config.getoption("norn_flags"), *own_flags])
    with ExitStack() as stack:
        try:
            cluster = stack.enter_context(run_cluster(find_binary(config.getoption("norn_binary")), flags))
        except NornError as error:
            raise pytest.fail.Exception(str(error), pytrace=False) from None
        yield cluster


def _with_last_nodes(flags: Sequence[str]) -> list[str]:
    """Keeps only the last `--nodes`, since `norn dev` rejects a second one."""
    nodes: list[str] = []
    others: list[str] = []
    words = iter(flags)
    for word in words:
        if word == "--nodes":
            nodes = [f"--nodes={next(words, '')}"]
        elif word.startswith("--nodes="):
            nodes = [word]
        else:
            others.append(word)
    return [*nodes, *others]


def _options(item: pytest.Item) -> Options:
    """Merges the markers of a test, its class and its module. The closest one wins."""
    names = [field.name for field in fields(Options)]
    arguments: dict[str, Any] = {}
    for marker in item.iter_markers("norn"):
        if marker.args or marker.kwargs.keys() - names:
            pytest.fail(f"@pytest.mark.norn takes only these keyword arguments: {', '.join(names)}", pytrace=False)
        arguments = {**marker.kwargs, **arguments}

    for name in ("flags", "seed_flags", "allow"):
        value = arguments.get(name, ())
        if not isinstance(value, list | tuple) or not all(isinstance(word, str) for word in value):
            pytest.fail(f"@pytest.mark.norn: {name} must be a list of strings", pytrace=False)

    options = Options(**arguments)
    if not set(options.allow) <= set(get_args(FindingKind)):
        pytest.fail(f"@pytest.mark.norn: allow takes these kinds: {', '.join(get_args(FindingKind))}", pytrace=False)
    return options
