"""Partitions move between brokers: under load, under throttles, and back after a cancellation."""

import time

import kafka
import pytest
from broker import FULL, norn, wait_until_healthy
from confluent_kafka import Consumer, TopicPartition
from load import PARTITIONS, Reader, TimedLoad, commit
from mover import OFFSETS, Mover, configure
from voters import three_voters
from waiting import wait_for

LEADER_RATE, FOLLOWER_RATE = "leader.replication.throttled.rate", "follower.replication.throttled.rate"


@pytest.fixture
def cluster(tmp_path):
    def prepare(_, node):
        node.settings["offsets.topic.num.partitions"] = "1"

    with three_voters(tmp_path / "cluster", prepare) as nodes:
        yield Mover(nodes)


@pytest.mark.timed
def test_partitions_move_under_load_and_lose_nothing(cluster):
    cluster.create("all", [[1, 2]] * PARTITIONS)
    cluster.create("one", [[1]] * PARTITIONS, **{"flush.mode": "async"})
    pause = 0.01
    loads = [
        TimedLoad(cluster.servers, "all", pause=pause, **{"enable.idempotence": True}),
        TimedLoad(cluster.servers, "one", pause=pause, acks=1),
    ]
    # Another leader, another follower, and other replication factors.
    for targets in ([[3, 2], [1, 3], [2]], [[1], [2, 3, 1], [3, 1]]):
        for load in loads:
            load.await_ack()
            cluster.move(load.topic, targets)
            cluster.wait_for_logs(load.topic, targets)
    for load in loads:
        load.await_ack()
        load.stop()
        reader = Reader(cluster.servers, load.topic)
        reader.catch_up()
        assert (load.failed, reader.missing(load.acked)) == (0, [])
        if load.topic == "all":
            reader.assert_each_once_in_order()
        assert max(load.take_gaps().values()) < (0.5 if FULL else 3)


def test_committed_offsets_move_with_their_coordinator(cluster):
    cluster.create("read", [[1]])
    consumer = Consumer({"bootstrap.servers": cluster.servers, "group.id": "moved", "log_level": 0})
    commit(consumer, TopicPartition("read", 0, 7))
    consumer.close()
    for target in ([1], [2], [3, 1, 2]):
        cluster.move(OFFSETS, [target])
        cluster.wait_for_logs(OFFSETS, [target])
    consumer = Consumer({"bootstrap.servers": cluster.servers, "group.id": "moved", "log_level": 0})
    assert consumer.committed([TopicPartition("read", 0)], 30)[0].offset == 7
    consumer.close()


@pytest.mark.timed
@pytest.mark.parametrize("rate", [LEADER_RATE, FOLLOWER_RATE, "reassignment.rate"])
def test_a_rate_holds(cluster, rate):
    """Two leaders copy to one follower, or one leader to two."""
    seconds = 10 if FULL else 2
    replicas, targets = ([[1], [1]], [[2], [3]]) if rate == LEADER_RATE else ([[1], [2]], [[3], [3]])
    lists = {"leader.replication.throttled.replicas": "0:1,1:1", "follower.replication.throttled.replicas": "*"}
    cluster.create(rate, replicas, megabytes=seconds, **lists)
    cluster.set_rates({rate: 2_000_000})
    try:
        took = cluster.move(rate, targets)
    finally:
        cluster.set_rates({rate: None})
    assert 0.85 * seconds < took < (1.15 if FULL else 1.75) * seconds


def test_a_throttled_move_is_no_trouble_spares_replicas_in_sync_and_can_be_cancelled(cluster):
    lists = {"leader.replication.throttled.replicas": "*", "follower.replication.throttled.replicas": "*"}
    cluster.set_rates({LEADER_RATE: 10, FOLLOWER_RATE: 10})
    # Its records are acknowledged only if the follower in sync gets them.
    cluster.create("slow", [[1, 2]], megabytes=1, **lists)
    cluster.begin("slow", [[3, 2]])
    cluster.wait_for_logs("slow", [[1, 2, 3]])
    listed = {"replicas": [3, 2, 1], "adding_replicas": [3], "removing_replicas": [1]}
    assert cluster.moving() == {kafka.TopicPartition("slow", 0): listed}
    wait_for(lambda: cluster.metric(1, "kafka_server_replicamanager_reassigningpartitions") == 1)
    if FULL:
        # Longer than a follower may go without progress.
        time.sleep(12)
        assert norn("cluster", "health", "-b", cluster.servers).returncode == 0
    wait_until_healthy(cluster.servers)
    wait_for(lambda: cluster.metric(1, "kafka_server_replicamanager_underreplicatedpartitions") == 0)
    cluster.begin("slow", [None])
    cluster.wait_for_moves()
    cluster.wait_for_logs("slow", [[1, 2]])
    # Without the throttle, a move that has begun goes on at once.
    cluster.begin("slow", [[3, 2]])
    cluster.wait_for_logs("slow", [[1, 2, 3]])
    cluster.set_rates({LEADER_RATE: None, FOLLOWER_RATE: None})
    cluster.wait_for_moves()
    cluster.wait_for_logs("slow", [[3, 2]])


def test_a_replica_that_left_a_stopped_broker_is_deleted_at_its_start(cluster):
    cluster.create("away", [[1, 3], [1, 3]], megabytes=1)
    assert cluster.nodes[3].stop() == 0
    cluster.move("away", [[1, 2], [1, 2]])
    # The second partition returns to the broker, whose old log is of use.
    cluster.begin("away", [[1, 2], [1, 3]])
    cluster.nodes[3].start()
    cluster.wait_for_moves()
    cluster.wait_for_logs("away", [[1, 2], [1, 3]])
    wait_until_healthy(cluster.servers)
    assert "lost records" not in cluster.nodes[3].log()


def test_a_move_does_not_copy_records_that_are_deleted_meanwhile(cluster):
    cluster.create("emptied", [[1]], megabytes=5)
    # At this rate the records take over eight minutes.
    configure(cluster.admin, "broker", 1, {"reassignment.rate": 10_000})
    try:
        cluster.begin("emptied", [[2]])
        wait_for(lambda: any(log.stat().st_size for log in cluster.nodes[2].directory.glob("data/emptied-0/*.log")))
        (deleted,) = cluster.admin.delete_records([TopicPartition("emptied", 0, -1)]).values()
        deleted.result(60)
        cluster.wait_for_moves()
    finally:
        configure(cluster.admin, "broker", 1, {"reassignment.rate": None})
