"""A node creates the topics of `create.topics` before it is ready."""

from broker import Broker, Cluster, admin_of, norn, partitions_of
from commands import Commands


def test_each_start_creates_the_missing_topics_and_keeps_the_others(tmp_path):
    node = Broker(tmp_path, env={"KAFKA_CREATE_TOPICS": "orders:2:1,wide:1:3,prices:1:1:compact"})
    commands = Commands(node.bootstrap)
    with node:
        assert commands.done("topic", "list") == "orders\nprices\n"
        assert "compact" in commands.done("topic", "describe", "prices")
        node.wait_for_log("starts without wide")

    node.env = {"KAFKA_CREATE_TOPICS": "orders:5,refunds"}
    with node:
        assert commands.done("topic", "list") == "orders\nprices\nrefunds\n"
        assert len(partitions_of(admin_of(node.bootstrap), "orders")) == 2


def test_nodes_that_start_together_wait_for_enough_brokers(tmp_path):
    with Cluster(3, tmp_path, create__topics="orders:1:3") as cluster:
        assert len(partitions_of(admin_of(cluster.bootstrap), "orders")[0].replicas) == 3


def test_a_wrong_value_prevents_the_start_unless_it_is_a_variable_for_kafka(tmp_path):
    node = Broker(tmp_path, env={"KAFKA_CREATE_TOPICS": "orders:many"})
    refused = norn("serve", *node.flags(), "--set=create.topics=orders:many")
    assert refused.returncode == 2 and "PARTITIONS must be" in refused.stderr
    with node:
        node.wait_for_log("KAFKA_CREATE_TOPICS creates no topics")
