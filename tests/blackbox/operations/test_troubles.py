"""A frozen topic and a removal that cannot go on show in the log, in health and in a metric."""

from itertools import takewhile

import pytest
from broker import Broker, admin_of, running, start, wait_until_healthy
from confluent_kafka.admin import NewTopic
from health_reports import assert_ends, assert_told
from mover import configure
from node_commands import SECONDS, attempt, begun, fill, is_moving, listed, run, throttle
from voters import BOOTSTRAP_SERVERS, founders, node
from waiting import wait_for


def test_a_topic_is_reported_as_frozen_until_its_setting_is_corrected(tmp_path):
    lag = "min.compaction.lag.ms"
    with Broker(tmp_path) as broker:
        admin = admin_of(broker.bootstrap)
        for created in admin.create_topics([NewTopic("orders", 2, config={lag: "7200000"}), NewTopic("others", 1)]).values():
            created.result(SECONDS)
        assert broker.stop() == 0
        broker.settings["log.cleaner.max.compaction.lag.ms"] = "3600000"
        start(broker)
        assert_told(broker, "cannot honour the settings of orders, so", "norn_frozen_topics")
        configure(admin_of(broker.bootstrap), "topic", "orders", {lag: None})
        assert_ends(broker, "norn_frozen_topics")


def test_a_removal_is_reported_as_blocked_while_no_broker_can_take_the_replicas(tmp_path):
    """The controller is a dedicated one, which `norn cluster health` cannot ask."""
    (controller,), (peer,) = founders(tmp_path, 1, {"process.roles": "controller"})
    controller.settings["listeners"] = f"CONTROLLER://{peer}"
    settings = {BOOTSTRAP_SERVERS: peer, "process.roles": "broker", "offsets.topic.replication.factor": 4}
    first, second, leaving, spare = (node(tmp_path, each, settings) for each in (2, 3, 4, 5))
    with running(controller, first, second, leaving):
        wait_for(lambda: list(listed(first, "STATE").values()) == ["active"] * 4)
        fill(first, "ballast")
        with running(spare):
            wait_for(lambda: listed(first, "STATE").get(5) == "active")
            throttle(first, 1000, nodes=(2, 3, 4, 5))
            with begun(first, "node remove 4") as removal:
                warnings = "".join(takewhile(lambda line: " left;" not in line, removal.stdout))
                assert "with 3 broker(s) __consumer_offsets cannot be created" in warnings
                wait_for(lambda: is_moving(first, "ballast"))
        assert_told(first, "the removal of node 4 cannot go on", "norn_blocked_removals")
        for command in ("node remove 4 --cancel", "node remove 5"):
            run(first, command)
        assert_ends(first, "norn_blocked_removals")

        controller.kill()
        assert "reaches no controller" in attempt(first, "node list").stderr


@pytest.mark.timed
@pytest.mark.full
def test_the_troubles_with_a_dead_node_end_with_its_removal(tmp_path):
    """A script may ask at once. On a loaded machine, a node may learn of the removal later than that."""
    nodes, _ = founders(tmp_path, 3)
    with running(*nodes):
        first, _, last = nodes
        wait_until_healthy(first.bootstrap)
        last.kill()
        wait_for(lambda: "node 3 is unreachable for replication" in first.get("/healthz")[1])
        assert attempt(first, "node remove 3").returncode == 0
        assert first.get("/healthz") == (200, "ok\n")
