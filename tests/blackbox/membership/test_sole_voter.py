"""A sole voter that has lost its data leads neither a second cluster nor an old one, and the advice of its refusal works."""

import re
import shutil
import signal
from contextlib import ExitStack

import pytest
from broker import freeze, norn, start, wait_until_healthy
from cluster import free_port
from commands import Commands
from voters import BOOTSTRAP_SERVERS, VOTERS, founders, node
from waiting import wait_for

SECOND_CLUSTER = "would bootstrap a second cluster"
OLD_COPY = "has an old copy of the metadata log"
SPLIT = "node 1 has bootstrapped a second cluster"


@pytest.fixture
def pair(tmp_path):
    """A dedicated controller and its broker, which has a record. Both state their cluster id, as with Kafka's images."""
    (controller,), (peer,) = founders(tmp_path, 1, {"process.roles": "controller", "cluster.id": "production"})
    controller.settings["listeners"] = f"CONTROLLER://{peer}"
    broker = node(tmp_path, 2, {"process.roles": "broker", BOOTSTRAP_SERVERS: peer, "cluster.id": "production"})
    broker.settings["listeners"] += f",CONTROLLER://127.0.0.1:{free_port()}"
    with ExitStack() as stack:
        start(stack.push(controller), stack.push(broker))
        create(broker, "t")
        produce(broker, "first")
        yield controller, broker


def create(through, topic):
    Commands(through.bootstrap).done("topic", "create", topic)


def produce(through, value):
    Commands(through.bootstrap).done("topic", "produce", "t", input=f"{value}\n")


def refusal(of):
    """Waits until a launched node has exited with a refusal, and returns its log."""
    assert of.process.wait(60) == 2, of.log()
    return of.log()


def recover(of):
    recovered = norn("metadata", "recover", *of.flags())
    assert recovered.returncode == 0, recovered.stderr


def follow(advice, controller):
    """Applies the setting and the command that a refusal names."""
    controller.settings |= {VOTERS: "", BOOTSTRAP_SERVERS: re.search(rf"{BOOTSTRAP_SERVERS}=(\S+)", advice)[1]}
    assert "is cleared" in norn(*re.search(r"`norn (node clear-refusal .*?)`", advice)[1].split()).stdout


def assert_works(broker, records):
    # With the id of an earlier producer, this record would be dropped as a duplicate.
    produce(broker, "last")
    assert Commands(broker.bootstrap).consumed("t") == [*records, "last"]
    wait_until_healthy(broker.bootstrap)


@pytest.mark.timed
@pytest.mark.parametrize("is_lost", [False, True], ids=["unmounted", "lost"])
def test_an_empty_sole_voter_whose_broker_runs_is_refused_until_the_advice_is_followed(pair, tmp_path, is_lost):
    controller, broker = pair
    controller.kill()
    controller.data.rename(tmp_path / "disk")
    controller.launch()
    assert SECOND_CLUSTER in refusal(controller)
    broker.wait_for_log(SECOND_CLUSTER)

    broker.kill()
    controller.launch()
    advice = refusal(controller)
    assert SECOND_CLUSTER in advice, "the refusal outlasts its evidence"

    if is_lost:
        recover(broker)
        follow(advice, controller)
    else:
        shutil.rmtree(controller.data)
        (tmp_path / "disk").rename(controller.data)
    start(controller, broker)
    assert_works(broker, ["first"])


def test_a_broker_of_the_first_cluster_reports_a_second_one_and_does_not_stop_it(pair):
    controller, broker = pair
    assert broker.stop() == 0
    controller.kill()
    shutil.rmtree(controller.data)
    controller.start()

    broker.launch()
    wait_for(lambda: SPLIT in controller.get("/healthz")[1] and controller.metric("norn_conflicting_peers") == 1)
    for each in pair:
        each.wait_for_log(SPLIT)
        assert each.alive()
        each.kill()

    recover(broker)
    shutil.rmtree(controller.data)
    controller.settings |= {VOTERS: "", BOOTSTRAP_SERVERS: broker.settings["listeners"].split("CONTROLLER://")[1]}
    start(controller, broker)
    assert_works(broker, ["first"])


def test_a_running_broker_reports_a_second_cluster_that_began_while_it_was_frozen(pair):
    controller, broker = pair
    freeze(broker.process)
    controller.kill()
    shutil.rmtree(controller.data)
    controller.start()
    broker.process.send_signal(signal.SIGCONT)
    wait_for(lambda: SPLIT in broker.get("/healthz")[1] and broker.metric("norn_conflicting_peers") == 1)


def test_a_broker_that_is_pointed_at_another_cluster_does_not_disturb_it(pair, tmp_path):
    controller, broker = pair
    (other,), (peer,) = founders(tmp_path / "other", 1, {"cluster.id": "production"})
    with other:
        for each in pair:
            each.kill()
        broker.settings[BOOTSTRAP_SERVERS] = peer
        broker.launch()
        broker.wait_for_log("bootstrapped separately")
        assert other.get("/healthz") == (200, "ok\n")


@pytest.mark.parametrize("is_late", [pytest.param(False, marks=pytest.mark.timed), True], ids=["running", "late"])
def test_a_sole_voter_from_an_old_snapshot_is_refused_until_the_advice_is_followed(pair, tmp_path, is_late):
    controller, broker = pair
    assert controller.stop() == 0
    shutil.copytree(controller.data, tmp_path / "snapshot")
    controller.start()
    produce(broker, "second")
    create(broker, "newer")
    if is_late:
        assert broker.stop() == 0
    controller.kill()
    shutil.rmtree(controller.data)
    (tmp_path / "snapshot").rename(controller.data)

    if is_late:
        controller.start()
        broker.launch()
    else:
        controller.launch()
    assert OLD_COPY in refusal(controller)
    assert is_late or "broker started" not in controller.log()
    broker.wait_for_log(OLD_COPY)

    broker.kill()
    controller.launch()
    advice = refusal(controller)
    recover(broker)
    broker.start()
    follow(advice, controller)
    recover(controller)
    controller.start()
    assert_works(broker, ["first", "second"])
    assert Commands(broker.bootstrap).consumed("newer") == []
