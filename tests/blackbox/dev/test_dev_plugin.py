"""The pytest plugin in crates/norn/python, and the report since a checkpoint that it reads from the control port."""

import json
import os
import re
import subprocess
import sys
from xml.etree import ElementTree

import pytest
from broker import NORN, ROOT, norn
from dev_cluster import DevCluster
from waiting import TIMEOUT_S, wait_for

HELPERS = """
import os, pytest, subprocess
from confluent_kafka import Producer
from norn_broker import NornError

def write(cluster, topic):
    producer = Producer({"bootstrap.servers": cluster.bootstrap_servers, "enable.idempotence": False})
    producer.produce(topic, "record")
    producer.flush()

def duplicate(cluster, topic):
    cluster.create_topic(topic)
    fault = cluster.lose_response(request="Produce")
    write(cluster, topic)
    assert "was lost" in fault.wait().effect
"""


@pytest.fixture(autouse=True)
def scratch(tmp_path):
    """The directory for the clusters' data. Each run must remove its own."""
    directory = tmp_path / "scratch"
    directory.mkdir()
    yield directory
    wait_for(lambda: list(directory.iterdir()), lambda left: not left)


def run_python(directory, *args, **variables):
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "crates/norn/python"), "PYTEST_ADDOPTS": "", "TMPDIR": str(directory / "scratch"), **variables}
    command = [sys.executable, *args]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=5 * TIMEOUT_S)


def run_pytest(directory, source, *args, **variables):
    (directory / "test_it.py").write_text(HELPERS + source)
    plugin = ["-p", "norn_broker.plugin", f"--norn-binary={NORN}", "--norn-flags=--nodes 1"]
    return run_python(directory, "-m", "pytest", "--junit-xml=out.xml", *plugin, *args, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", **variables)


def results_in(directory):
    """For each test, "passed", or the kind and the text of its failure."""
    cases = ElementTree.parse(directory / "out.xml").iter("testcase")
    return {case.get("name"): "".join(f"{problem.tag}: {problem.text}" for problem in case) or "passed" for case in cases}


def test_a_finding_fails_only_the_test_that_caused_it(tmp_path):
    done = run_pytest(tmp_path, """
def test_duplicate(norn_cluster):
    duplicate(norn_cluster, "a")

def test_leaves_faults(norn_cluster):
    write(norn_cluster, "a")
    norn_cluster.lose_response()
    norn_cluster.too_few_replicas(duration_ms=600_000).wait()

def test_after_them(norn_cluster):
    write(norn_cluster, "a")

@pytest.mark.norn(allow=["duplicated"])
def test_allowed(norn_cluster):
    duplicate(norn_cluster, "b")

def test_settings(norn_cluster):
    norn_cluster.create_topic("s", replication_factor=1, config={"cleanup.policy": "compact,delete", "unclean.leader.election.enable": True})
    described = subprocess.check_output([os.environ["PROGRAM"], "topic", "config", "s"], text=True)
    assert "compact,delete" in described
    with pytest.raises(NornError, match="retention.mss"):
        norn_cluster.create_topic("u", config={"retention.mss": 1})
    write(norn_cluster, "a")

def test_own_failure(norn_cluster):
    duplicate(norn_cluster, "c")
    assert False, "its own message"

def test_empty(norn_cluster):
    pass

@pytest.mark.norn(require_coverage=False)
def test_refusals(norn_cluster):
    with pytest.raises(NornError, match="--app"):
        norn_cluster.crash()
    with pytest.raises(NornError, match="state is armed"):
        norn_cluster.rebalance().wait(timeout_s=0)
    with pytest.raises(NornError, match="already exists"):
        norn_cluster.create_topic("a")
    for query in ["since=x", "since=-1", f"since={2**63}", "from=0"]:
        with pytest.raises(NornError, match="since=CHECKPOINT"):
            norn_cluster.request("GET", f"/report?{query}")
    assert len(norn_cluster.report().findings) == 3

@pytest.mark.norn(allow=["duplicates"])
def test_wrong_marker(norn_cluster):
    pass

@pytest.mark.norn(flags=["--topic=t:0"])
def test_wrong_flag(norn_cluster):
    pass
""", PROGRAM=str(NORN), NORN_COMMAND_CONFIG="missing")
    expected = {
        "test_duplicate": "failure: the report of norn dev has findings: duplicated\nfault lose-response.*1 record of a-0",
        "test_own_failure": "failure: .*its own message",
        "test_empty": "failure: .*has checked nothing",
        "test_wrong_marker": "error: .*allow takes these kinds",
        "test_wrong_flag": "error: norn dev exited with status 2.*PARTITIONS must be",
    }
    results = results_in(tmp_path)
    assert len(results) == 10
    for name, result in results.items():
        assert re.match(expected.get(name, "passed"), result, re.DOTALL), done.stdout
    assert re.search("(?s)Captured norn report call.*1 record of c-0", done.stdout)
    caveats = re.findall(r"(?m)^test_it.py::(.*)", done.stdout.partition("passed with caveats")[2])
    assert caveats == ["test_allowed: duplicated (allowed)", "test_refusals: none of its faults struck"]


def test_the_nodes_of_a_marker_override_those_of_the_option(tmp_path):
    done = run_pytest(tmp_path, """
@pytest.mark.norn(flags=["--nodes=1"], require_coverage=False)
def test_nodes(norn_cluster):
    assert "," not in norn_cluster.bootstrap_servers
""", "--norn-flags=--nodes 2")
    assert results_in(tmp_path) == {"test_nodes": "passed"}, done.stdout


def test_a_shared_cluster_with_a_full_recording_is_replaced(tmp_path):
    done = run_pytest(tmp_path, """
import socket, struct
from kafka.record.util import calc_crc32c

def test_fill(norn_cluster):
    norn_cluster.create_topic("old")
    # The recording believes the count in a batch's header, which saves sending five million records.
    count = 5_000_000
    checked = struct.pack(">hiqqqhii", 0, count - 1, 0, 0, -1, -1, -1, count) + bytes(8)
    batch = struct.pack(">qiibI", 0, len(checked) + 9, 0, 2, calc_crc32c(checked)) + checked
    request = struct.pack(">hhihhhiih3siii", 0, 3, 1, -1, -1, 1, 30_000, 1, 3, b"old", 1, 0, len(batch)) + batch
    host, port = norn_cluster.bootstrap_servers.split(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        assert connection.recv(1)

def test_next(norn_cluster):
    write(norn_cluster, norn_cluster.create_topic("old"))
    assert len(os.listdir("scratch")) == 1
""")
    full, following = results_in(tmp_path).values()
    assert "reached its memory limit" in full, done.stdout
    assert following == "passed", done.stdout


def test_seeds_repeat_only_the_tests_of_the_fixture_each_on_a_new_cluster(tmp_path):
    done = run_pytest(tmp_path, """
def test_other():
    assert "NORN_DEV_URL" not in os.environ

@pytest.mark.norn(flags=["--topic=t"], seed_flags=["--exclude-fault=kill-node"])
def test_write(norn_cluster):
    write(norn_cluster, "t")
""", "--norn-seeds=0..2")
    results = results_in(tmp_path)
    assert list(results) == ["test_other", "test_write[seed0]", "test_write[seed1]"]
    # Seed 1 loses the first response of a producer without idempotence.
    assert [result.split("\n")[0][-10:] for result in results.values()] == ["passed", "passed", "duplicated"], done.stdout


UNPARAMETRIZED = """
import unittest

@pytest.mark.norn(require_coverage=False)
class TestOrders(unittest.TestCase):
    @pytest.fixture(autouse=True)
    def cluster(self, norn_cluster):
        self.norn = norn_cluster

    def test_method(self):
        assert self.norn.faults()

def test_dynamic(request):
    request.getfixturevalue("norn_cluster")

def test_other():
    pass
"""


def test_seeds_that_reach_no_test_or_inject_no_fault_are_no_plain_pass(tmp_path):
    done = run_pytest(tmp_path, UNPARAMETRIZED, "--norn-seeds=1..4")
    assert ["cannot repeat this test" in result for result in results_in(tmp_path).values()] == [True, True, False], done.stdout

    done = run_pytest(tmp_path, UNPARAMETRIZED, "--norn-seeds=1", "-k", "test_method")
    assert (done.returncode, "test_method: none of its faults struck" in done.stdout) == (0, True), done.stdout

    done = run_pytest(tmp_path, UNPARAMETRIZED, "--norn-seeds=1..4", "-k", "test_other")
    assert (done.returncode, "--norn-seeds injected no fault" in done.stdout) == (0, True), done.stdout


def test_an_older_pytest_fails_only_the_tests_of_the_fixture(tmp_path):
    (tmp_path / "older.py").write_text('import pytest\npytest.__version__ = "6.2.5"\ndel pytest.StashKey, pytest.Config, pytest.Parser\n')
    (tmp_path / "test_it.py").write_text("def test_other(): pass\ndef test_cluster(norn_cluster): pass\n")
    arguments = ["-p", "older", "-p", "norn_broker.plugin", "--junit-xml=out.xml"]
    done = run_python(tmp_path, "-m", "pytest", *arguments, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    other, cluster = results_in(tmp_path).values()
    assert (other, "needs pytest 8 or later, not 6.2.5" in cluster) == ("passed", True), done.stdout


def test_a_test_uses_the_enclosing_cluster_and_only_the_fixture_needs_the_binary(tmp_path):
    source = """
def test_other():
    assert not os.listdir("scratch")

def test_enclosed(norn_cluster):
    assert norn_cluster.url == os.environ["NORN_DEV_URL"]
    write(norn_cluster, "t")

@pytest.mark.norn(flags=["--topic=t"])
def test_own_cluster(norn_cluster):
    pass
"""
    with DevCluster(tmp_path / "outer", "--topic=t") as dev:
        done = run_pytest(tmp_path, source, "--norn-binary=./missing", NORN_DEV_URL=dev.url)
        dev.stop()
    other, enclosed, own = results_in(tmp_path).values()
    assert (other, enclosed) == ("passed", "passed"), done.stdout
    assert "./missing is not an executable file" in own


def test_a_killed_process_leaves_no_cluster_and_the_binary_is_found_on_the_path(tmp_path):
    (tmp_path / "norn").symlink_to(NORN)
    program = """
import os, norn_broker
with norn_broker.run_cluster(norn_broker.find_binary()):
    assert os.listdir("scratch")
    os.kill(os.getpid(), 9)
"""
    done = run_python(tmp_path, "-c", program, PATH=f"{tmp_path}:{os.environ['PATH']}")
    assert done.returncode == -9, done.stderr


def test_the_types_and_methods_name_the_kinds_of_the_binary(tmp_path):
    program = """
import json, typing
from norn_broker import cluster
faults = typing.get_args(cluster.FaultKind)
assert all(hasattr(cluster.Cluster, kind.replace("-", "_")) for kind in faults)
print(json.dumps({"--exclude-fault": faults, "--allow-finding": typing.get_args(cluster.FindingKind)}))
"""
    done = run_python(tmp_path, "-c", program)
    assert done.returncode == 0, done.stderr
    kinds = json.loads(done.stdout)
    findings = re.search(r"possible values: (.*)\]", norn("dev", "--allow-finding=?").stderr)[1]
    assert sorted(findings.split(", ")) == sorted(kinds["--allow-finding"])
    assert re.findall(r"(?m)^ +- ([a-z-]+):", norn("dev", "fault", "--help").stdout.split("Options:")[0]) == kinds["--exclude-fault"]
