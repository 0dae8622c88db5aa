"""Tiered partitions stay with the nodes that reach the store."""

import contextlib

import kafka
from broker import Broker, partitions_of, wait_until_healthy
from commands import Commands, numbers
from kafka.errors import InvalidReplicationAssignmentError
from tiered import QUICK, TASK_INTERVAL, Directory, TieredCluster
from voters import BOOTSTRAP_SERVERS, name_peers
from waiting import wait_for

URL = "remote.log.storage.url"
HASTY = {TASK_INTERVAL: 200}
LACK = "this broker does not reach the remote storage"


def second_node(tmp_path, cluster, settings):
    return Broker(tmp_path / "2", **{"node.id": 2, BOOTSTRAP_SERVERS: cluster.peers[0], **QUICK, **settings})


def fill(cluster):
    cluster.create("t")
    cluster.cli.write("t", numbers(5))
    cluster.wait_until_only_tiered("t")


def move(node, replicas):
    """Asks to move the first partition, and returns the error."""
    partition = kafka.TopicPartition("t", 0)
    with contextlib.closing(kafka.KafkaAdminClient(bootstrap_servers=node.bootstrap)) as admin:
        return admin.alter_partition_reassignments({partition: replicas})[partition]


def test_nothing_tiered_moves_to_a_node_that_has_a_default_store_of_its_own(tmp_path, store):
    cluster = TieredCluster(1, tmp_path, store)
    (one,) = cluster.nodes
    del one.settings[URL]
    with cluster:
        name_peers(one, cluster.peers[0])
        fill(cluster)
        with second_node(tmp_path, cluster, {}):
            cluster.cli.done("node", "add", 2)
            refusal = cluster.cli.failed("node", "remove", 1)
            assert "tiered records of topic t would be left behind" in refusal and URL in refusal
            assert move(one, [2]) is InvalidReplicationAssignmentError

            cluster.cli.done("topic", "add-partitions", "t", "--total", 4)
            assert "has not been found by broker(s) 2" in cluster.cli.run("cluster", "balance", "--dry-run").stderr
            cluster.cli.done("cluster", "balance")
            partitions = wait_for(lambda: partitions_of(cluster.cli.admin, "t"), lambda known: len(known) == 4)
            assert [partition.replicas for partition in partitions.values()] == [[1]] * 4
            assert cluster.cli.values("t") == numbers(5)


def test_a_node_replaces_another_only_while_its_url_names_the_store(tmp_path, store):
    with TieredCluster(1, tmp_path, store) as cluster:
        name_peers(cluster.nodes[0], cluster.peers[0])
        fill(cluster)
        with second_node(tmp_path, cluster, store.settings) as two:
            assert move(cluster.nodes[0], [1, 2]) is None
            assert move(cluster.nodes[0], [1]) is None

            assert two.stop() == 0
            two.settings |= Directory(tmp_path / "other").settings
            two.start()
            assert URL in cluster.cli.failed("node", "remove", 1)

            assert two.stop() == 0
            two.settings |= store.settings
            two.start()
            cli = Commands(two.bootstrap)
            cli.done("node", "add", 2)
            cli.done("node", "remove", 1)
            assert Commands(two.bootstrap).values("t") == numbers(5)


def test_a_leader_hands_over_only_if_another_replica_reaches_the_store(tmp_path, store):
    cluster = TieredCluster(2, tmp_path, store, **HASTY, leader__imbalance__check__interval__seconds=1)
    mounts = {node: tmp_path / f"mount-{node.id}" for node in cluster.nodes}
    for node, mount in mounts.items():
        mount.symlink_to(store.path)
        node.settings[URL] = mount.as_uri()
    with cluster:
        fill(cluster)
        preferred = cluster.leader("t")
        with store.down():
            # With their pauses, these failures outlast the 3 s for which an outage is tolerated.
            errors = preferred.metric("norn_tier_errors_total")
            wait_for(lambda: preferred.metric("norn_tier_errors_total") >= errors + 40)
        wait_until_healthy(cluster.bootstrap)
        assert cluster.leader("t") is preferred and LACK not in cluster.logs()

        mount = mounts[preferred]
        mount.with_suffix(".broken").touch()
        mount.with_suffix(".broken").replace(mount)
        wait_for(lambda: cluster.leader("t") is not preferred)
        preferred.wait_for_log(LACK)
        cluster.cli.write("t", ["5"])
        cluster.wait_until_copied("t")
        assert cluster.cli.values("t") == numbers(6)

        mount.with_suffix(".mended").symlink_to(store.path)
        mount.with_suffix(".mended").replace(mount)
        wait_for(lambda: cluster.leader("t") is preferred)
