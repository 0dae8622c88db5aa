"""Warnings and metrics name what needs the operator's attention, and leave out what does not."""

import shutil

from acl_server import Connection
from broker import Broker, running
from cluster import free_port
from commands import Commands
from voters import BOOTSTRAP_SERVERS, founders
from waiting import wait_for

NOT_JOINED = "not in the metadata quorum yet"


def lines_with(node, text):
    return wait_for(lambda: [line for line in node.log().split("\n")[:-1] if text in line])


def test_a_node_that_finds_only_itself_warns_and_names_the_setting_that_starts_it(tmp_path, preload):
    port = free_port()
    node = Broker(tmp_path, env=preload, **{BOOTSTRAP_SERVERS: f"service.test:{port}"})
    node.settings["listeners"] += f",CONTROLLER://127.0.0.1:{port}"
    node.launch()
    line = lines_with(node, "is this node")[0]
    node.kill()
    assert "WARN" in line and f"controller.quorum.voters=1@service.test:{port}" in line

    node.settings["controller.quorum.voters"] = f"1@service.test:{port}"
    with node:
        assert node.answers()


def test_each_node_names_the_recovery_after_the_loss_of_two_of_three_disks(tmp_path):
    (survivor, *emptied), _ = founders(tmp_path, 3)
    with running(survivor, *emptied):
        for node in emptied:
            node.kill()
            shutil.rmtree(node.data)
        for node in emptied:
            node.launch()
        for node in emptied:
            assert "WARN" in lines_with(node, NOT_JOINED)[0]
        for node in (survivor, *emptied):
            assert "WARN" in lines_with(node, "norn metadata recover")[0]


def test_coordinators_that_move_in_a_clean_stop_cause_no_warning(tmp_path):
    nodes, _ = founders(tmp_path, 3, {"offsets.topic.num.partitions": 6})
    with running(*nodes):
        with Connection(nodes[0].port) as client:
            wait_for(lambda: client.ask("FindCoordinator", 1, key="g", key_type=0)["error_code"] == 0)
        stopped = wait_for(lambda: [node for node in nodes if "coordinator loaded" in node.log()])[0]
        assert stopped.stop() == 0
        assert [line for line in lines_with(stopped, "coordinator") if "WARN" in line] == []


def test_a_busy_topic_takes_the_series_of_an_idle_one(tmp_path):
    with Broker(tmp_path, metrics__series__max=2) as node:
        cli = Commands(node.bootstrap)
        for topic in ("a", "b", "c"):
            cli.create(topic)
            cli.write(topic, ["x"])
            assert node.metric(f'norn_topic_records_in_total{{topic="{topic}"}}') == 1
        assert 'norn_topic_records_in_total{topic="a"}' not in node.metrics_page()
        assert node.metric('norn_topic_records_in_total{topic="(other)"}') == 0
