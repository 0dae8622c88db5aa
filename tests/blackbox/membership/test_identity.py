"""A node belongs to one cluster, a refusal outlasts a restart, and a sole voter assigns no ids from old metadata."""

import base64
import re
import shutil
import signal
import struct
from contextlib import ExitStack

import pytest
from broker import Broker, Cluster, freeze, norn, running, start, wait_until_healthy
from cluster import free_port
from commands import Commands
from health_reports import assert_ends, assert_told
from node_commands import attempt, exchange, listed, run
from voters import BOOTSTRAP_SERVERS, VOTERS, directory_id, founders, name_peers, node, quorum
from waiting import wait_for

ADD_RAFT_VOTER, POLICY_VIOLATION = 80, 44


def refusal(of, status=2):
    """Starts a node that must not start, and returns its log."""
    assert of.launch().wait(60) == status, of.log()
    return of.log()


def at_new_address(directory, original):
    """A node with the id and the voters of `original`, on other ports."""
    other = Broker(directory, **{name: original.settings[name] for name in ("node.id", VOTERS)})
    listeners = f"{other.settings['listeners']},CONTROLLER://127.0.0.1:{free_port()}"
    other.settings |= {"listeners": listeners, "advertised.listeners": listeners, "controller.listener.names": "CONTROLLER"}
    return other


def produce(to, value):
    Commands(to.bootstrap).done("topic", "produce", "t", input=f"{value}\n")


def consumed(through):
    return Commands(through.bootstrap).consumed("t")


@pytest.fixture
def cloned(tmp_path):
    """Two nodes of a running cluster, and a clone of the first that has not started."""
    with Cluster(3, tmp_path) as cluster, ExitStack() as stack:
        original, other, _ = cluster.nodes
        wait_until_healthy(other.bootstrap)
        Commands(other.bootstrap).done("topic", "create", "t")
        produce(original, "first")
        wait_for(lambda: quorum(original)[3].get(1) == cluster.peers[0])
        clone = stack.push(at_new_address(tmp_path / "clone", original))
        freeze(original.process)
        shutil.copytree(original.data, clone.data)
        original.process.send_signal(signal.SIGCONT)
        yield original, other, clone


@pytest.mark.parametrize("has_log", [True, False])
def test_a_refused_clone_stays_refused_while_its_original_is_down_until_it_is_cleared(cloned, has_log):
    original, other, clone = cloned
    if not has_log:
        shutil.rmtree(clone.data / "__cluster_metadata")
    assert "has a copy of its data directory" in refusal(clone)

    assert original.stop() == 0
    command = re.search(r"`norn (node clear-refusal .*?)`", refusal(clone))[1].split()
    start(original)

    original.kill()
    assert "is not a data directory" in norn(*command[:2], clone.directory).stderr
    assert "is cleared" in norn(*command).stdout
    start(clone)
    wait_until_healthy(other.bootstrap)
    assert consumed(clone) == ["first"]


def test_a_clone_does_not_exit_before_it_has_stored_its_refusal(cloned):
    _, _, clone = cloned
    obstacle = clone.data / ".norn-refused.tmp"
    obstacle.mkdir()
    clone.launch()
    clone.wait_for_log("keeps running until it can store that refusal")
    assert clone.alive() and clone.get("/readyz")[0] == 503

    obstacle.rmdir()
    assert clone.process.wait(60) == 2
    assert (clone.data / ".norn-refused").exists()


def test_an_original_whose_place_a_clone_has_taken_returns_without_a_command(cloned):
    original, other, clone = cloned
    assert original.stop() == 0
    start(clone)
    assert "may be the original" in refusal(original, status=1)

    assert clone.stop() == 0
    start(original)
    wait_until_healthy(other.bootstrap)
    assert consumed(original) == ["first"]


def test_a_new_node_with_the_id_of_a_running_one_does_not_replace_it_during_its_restart(cloned):
    original, _, duplicate = cloned
    shutil.rmtree(duplicate.data)
    assert "node.id" in refusal(duplicate)
    assert original.stop() == 0
    assert "clear-refusal" in refusal(duplicate)
    start(original)


def test_a_node_joins_only_the_cluster_that_its_cluster_id_names(tmp_path):
    (one,), (peer,) = founders(tmp_path, 1, {"cluster.id": "production"})
    two = node(tmp_path, 2, {BOOTSTRAP_SERVERS: peer, "cluster.id": "staging"})
    with running(one):
        assert "set cluster.id=production" in refusal(two)
        assert quorum(one)[1:3] == ({1}, set()), "it has not even become a learner"

        two.settings["cluster.id"] = "production"
        with two:
            assert two.stop() == 0
    two.settings["cluster.id"] = "staging"
    assert "set cluster.id=production" in refusal(two)


def test_a_cluster_gains_no_voter_and_is_not_healthy_while_its_first_node_names_only_itself(tmp_path):
    (one,), (peer,) = founders(tmp_path, 1)
    two = node(tmp_path, 2, {BOOTSTRAP_SERVERS: peer})
    alone = dict(one.settings)
    with running(one, two):
        wait_until_healthy(one.bootstrap)
        advice = f"{BOOTSTRAP_SERVERS}={wait_for(lambda: quorum(one)[3].get(2))}"
        for through in (one, two):
            refused = attempt(through, "node add 2")
            assert refused.returncode == 1 and advice in refused.stderr and f"CONTROLLER://{peer}" in refused.stderr, refused
        body = b"\0" + struct.pack(">ii", 25_000, 2) + base64.urlsafe_b64decode(directory_id(two) + "==") + b"\1\0"
        response = exchange(one, struct.pack(">hhihb", ADD_RAFT_VOTER, 0, 1, -1, 0) + body)
        assert int.from_bytes(response[5:7], "big") == POLICY_VIOLATION, response
        assert listed(one, "QUORUM")[2] != "voter"

        name_peers(one, peer, advice.split("=")[1])
        run(one, "node add 2")
        grown = one.settings

        assert one.stop() == 0
        one.settings = alone
        start(one)
        assert_told(one, advice, "norn_bootstraps_alone")

        assert one.stop() == 0
        one.settings = grown
        start(one)
        assert_ends(one, "norn_bootstraps_alone")

        one.kill()
        shutil.rmtree(one.data)
        one.launch()
        one.wait_for_log("is not in the metadata quorum yet")


@pytest.mark.parametrize("restored", [["__cluster_metadata"], ["__cluster_metadata", ".metadata-log-end"]], ids=["log", "log-and-marker"])
def test_a_sole_voter_starts_from_older_metadata_only_after_a_recovery(tmp_path, restored):
    with Broker(tmp_path) as broker:
        Commands(broker.bootstrap).done("topic", "create", "t")
        produce(broker, "early")
        assert broker.stop() == 0
        shutil.copytree(broker.data, tmp_path / "backup", ignore=lambda at, names: set(names) - set(restored) if at == str(broker.data) else ())
        produce(broker.start(), "late")
        assert broker.stop() == 0

        shutil.rmtree(broker.data / "__cluster_metadata")
        shutil.copytree(tmp_path / "backup", broker.data, dirs_exist_ok=True)
        for _ in range(2):
            assert "norn metadata recover --force" in refusal(broker)
        recovered = norn("metadata", "recover", "--force", *broker.flags())
        assert recovered.returncode == 0, recovered.stderr
        # With the id of the last producer, this record would be dropped as a duplicate.
        produce(broker.start(), "restored")
        assert consumed(broker) == ["early", "late", "restored"]


def test_metadata_log_dir_is_the_directory_of_a_controller_that_has_no_data_elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (controller,), (peer,) = founders(tmp_path, 1, {"process.roles": "controller"})
    del controller.settings["log.dirs"]
    controller.settings["listeners"] = f"CONTROLLER://{peer}"
    with controller:
        assert controller.stop() == 0
    identity = (tmp_path / "norn-data/meta.properties").read_text()

    controller.settings["metadata.log.dir"] = str(controller.data)
    assert "its data is in ./norn-data" in refusal(controller)
    (tmp_path / "norn-data").rename(controller.data)
    with controller:
        assert (controller.data / "meta.properties").read_text() == identity and not (tmp_path / "norn-data").exists()
