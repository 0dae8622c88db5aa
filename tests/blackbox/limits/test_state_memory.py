"""The state that a node keeps for its clients stays within its limits, and the clients that it already has keep working."""

import re
import struct

import pytest
from broker import Broker, admin_of, norn
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewPartitions, NewTopic
from raw_requests import text
from sasl_clients import TIMEOUT, Bare
from waiting import wait_for

OFFSET_COMMIT, FIND_COORDINATOR, JOIN_GROUP, INIT_PRODUCER_ID, DELETE_GROUPS = 8, 10, 11, 22, 42
CONSUMER_GROUP_HEARTBEAT, SHARE_GROUP_HEARTBEAT = 68, 76
COORDINATOR_NOT_AVAILABLE, INVALID_COMMIT_OFFSET_SIZE, GROUP_MAX_SIZE_REACHED = 15, 28, 81
LIMIT = 400_000
ONE_PARTITION = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1, "group.initial.rebalance.delay.ms": 0}


def array(items):
    return struct.pack(">i", len(items)) + b"".join(items)


def compact(value):
    return bytes([len(value) + 1]) + value.encode()


def ask(node, key, version, body):
    with Bare(node.port) as client:
        return client.ask(key, version, body)


def error_at(response, position):
    return struct.unpack_from(">h", response, position)[0]


def commit(node, group, metadata=""):
    offsets = array([text("t") + array([struct.pack(">iq", 0, 1) + text(metadata)])])
    return error_at(ask(node, OFFSET_COMMIT, 2, text(group) + struct.pack(">ihq", -1, 0, -1) + offsets), -2)


def join(node, group, metadata):
    protocols = array([text("range") + struct.pack(">i", len(metadata)) + metadata])
    return error_at(ask(node, JOIN_GROUP, 1, text(group) + struct.pack(">ii", 60_000, 60_000) + text("") + text("consumer") + protocols), 0)


def init_producer(node, transactional_id):
    return error_at(ask(node, INIT_PRODUCER_ID, 1, text(transactional_id) + struct.pack(">i", 60_000)), 4)


def fill(node):
    """Commits offsets for new groups until not even the smallest fits, and returns the groups."""
    groups = []
    for metadata in ["m" * 4000, ""]:
        while (error := commit(node, f"filler-{len(groups)}", metadata)) == 0:
            groups.append(f"filler-{len(groups)}")
            assert len(groups) < 200
        assert error == INVALID_COMMIT_OFFSET_SIZE
    return groups


def create_topic(node):
    admin = admin_of(node.bootstrap)
    admin.create_topics([NewTopic("t", 2)])["t"].result(TIMEOUT)


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path, **ONE_PARTITION, **{"coordinator.state.max.bytes": LIMIT}) as node:
        create_topic(node)
        wait_for(lambda: ask(node, FIND_COORDINATOR, 0, text("g")) and commit(node, "first") == 0)
        yield node


def test_a_full_coordinator_rejects_new_state_until_groups_are_deleted(node):
    wait_for(lambda: ask(node, FIND_COORDINATOR, 1, text("x") + b"\1") and init_producer(node, "known") == 0)
    assert join(node, "large", bytes(900_000)) == GROUP_MAX_SIZE_REACHED
    groups = fill(node)

    member = compact("new") + compact("member") + struct.pack(">i", 0)
    topics = b"\2" + compact("t")
    consumer = b"\0" + member + b"\0\0" + struct.pack(">i", 60_000) + topics + b"\0\0\1\0"
    assert error_at(ask(node, CONSUMER_GROUP_HEARTBEAT, 1, consumer), 5) == GROUP_MAX_SIZE_REACHED
    assert error_at(ask(node, SHARE_GROUP_HEARTBEAT, 1, b"\0" + member + b"\0" + topics + b"\0"), 5) == GROUP_MAX_SIZE_REACHED
    assert join(node, "new", b"") == GROUP_MAX_SIZE_REACHED
    assert init_producer(node, "n" * 1000) == COORDINATOR_NOT_AVAILABLE
    assert (commit(node, "first"), init_producer(node, "known")) == (0, 0)

    assert LIMIT * 0.9 < node.metric("norn_coordinator_state_bytes") <= LIMIT
    assert node.metric("norn_coordinator_state_rejections_total") >= 6
    node.wait_for_log(f"coordinator.state.max.bytes={LIMIT}")
    wait_for(lambda: join(node, "new", b"") and "coordinator.state.max.bytes" in str(node.get("/healthz")))

    ask(node, DELETE_GROUPS, 0, array([text(group) for group in groups]))
    wait_for(lambda: node.metric("norn_coordinator_state_bytes") < 10_000)
    assert join(node, "new", b"") == 0


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_in_use_rebalances_and_commits_on_a_full_coordinator(node, protocol):
    settings = {"bootstrap.servers": node.bootstrap, "group.id": "app", "group.protocol": protocol, "enable.auto.commit": False}
    if protocol == "classic":
        settings["heartbeat.interval.ms"] = 100
    consumers = []

    def add_consumer():
        consumers.append(Consumer(settings))
        consumers[-1].subscribe(["t"])

    def assigned():
        assert [consumer.poll(0.05) for consumer in consumers] == [None] * len(consumers)
        return [len(consumer.assignment()) for consumer in consumers]

    try:
        add_consumer()
        wait_for(lambda: assigned() == [2])
        fill(node)
        add_consumer()
        wait_for(lambda: assigned() == [1, 1])
        for consumer in consumers:
            offset = TopicPartition("t", consumer.assignment()[0].partition, 0)
            assert consumer.commit(offsets=[offset], asynchronous=False)[0].error is None
    finally:
        for consumer in consumers:
            consumer.close()


def test_a_group_gets_new_topics_and_partitions_once_there_is_memory(tmp_path):
    heartbeats = {"group.consumer.min.heartbeat.interval.ms": 100, "group.consumer.heartbeat.interval.ms": 100}
    with Broker(tmp_path, **ONE_PARTITION, **heartbeats, **{"coordinator.state.max.bytes": 80_000}) as node:
        create_topic(node)
        admin = admin_of(node.bootstrap)
        consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": "app", "group.protocol": "consumer", "enable.auto.commit": False})

        def assigned():
            consumer.poll(0.05)
            return len(consumer.assignment())

        try:
            consumer.subscribe(["^t.*"])
            wait_for(lambda: assigned() == 2)
            groups = fill(node)
            rejections = node.metric("norn_coordinator_state_rejections_total")
            admin.create_partitions([NewPartitions("t", 50)])["t"].result(TIMEOUT)
            admin.create_topics([NewTopic("t2", 1)])["t2"].result(TIMEOUT)
            wait_for(lambda: node.metric("norn_coordinator_state_rejections_total") > rejections + 1)
            assert assigned() == 2
            assert node.metric("norn_coordinator_state_bytes") <= 85_000

            ask(node, DELETE_GROUPS, 0, array([text(group) for group in groups]))
            wait_for(lambda: assigned() == 51)
        finally:
            consumer.close()


def test_stored_state_loads_beyond_the_limit(node):
    groups = fill(node)
    node.stop()
    node.settings["coordinator.state.max.bytes"] = LIMIT // 4
    node.start()
    wait_for(lambda: commit(node, groups[0], "m" * 4000) == 0)
    assert node.metric("norn_coordinator_state_bytes") > LIMIT * 0.9
    assert commit(node, "first", "a little longer") == 0
    assert commit(node, "new") == INVALID_COMMIT_OFFSET_SIZE


def test_new_producers_wait_for_memory_and_known_ones_continue(tmp_path):
    # Each of two partitions has one producer, which takes 448 bytes.
    with Broker(tmp_path, **{"producer.state.max.bytes": 1000}) as node:
        create_topic(node)
        known, new = (Producer({"bootstrap.servers": node.bootstrap, "enable.idempotence": True}) for _ in range(2))
        delivered = []

        def send(producer, partition, value):
            producer.produce("t", value, partition=partition, on_delivery=lambda error, record: delivered.append((error, record.value(), record.offset())))

        send(known, 0, b"a")
        send(known, 1, b"a")
        assert known.flush(TIMEOUT) == 0
        wait_for(lambda: node.metric("norn_producer_state_bytes") == 896)
        delivered.clear()

        send(new, 0, b"c")
        wait_for(lambda: node.metric("norn_producer_state_rejections_total") > 0)
        send(new, 0, b"d")
        send(known, 0, b"b")
        assert known.flush(TIMEOUT) == 0
        node.wait_for_log("producer.state.max.bytes=1000")

        node.stop()
        node.settings["producer.state.max.bytes"] = 2000
        node.start()
        assert new.flush(TIMEOUT) == 0
        assert delivered == [(None, b"b", 1), (None, b"c", 2), (None, b"d", 3)]


def test_a_lower_expiration_makes_room_for_new_producers(tmp_path):
    with Broker(tmp_path, **{"producer.state.max.bytes": 500, "log.retention.check.interval.ms": 100}) as node:
        create_topic(node)
        idle, new = (Producer({"bootstrap.servers": node.bootstrap, "enable.idempotence": True}) for _ in range(2))
        idle.produce("t", b"a", partition=0)
        assert idle.flush(TIMEOUT) == 0
        wait_for(lambda: node.metric("norn_producer_state_bytes") == 448)
        errors = []
        new.produce("t", b"b", partition=1, on_delivery=lambda error, _: errors.append(error))
        node.wait_for_log("lower producer.id.expiration.ms")

        assert norn("cluster", "config", "producer.id.expiration.ms=1000", "-b", node.bootstrap).returncode == 0
        assert (new.flush(TIMEOUT), errors) == (0, [None])


def test_a_higher_limit_admits_new_groups(node):
    fill(node)
    node.wait_for_log("raise the setting")
    node.stop()
    node.settings["coordinator.state.max.bytes"] = 2 * LIMIT
    node.start()
    wait_for(lambda: commit(node, "new") == 0)


def test_a_request_limit_beyond_the_memory_is_lowered(tmp_path):
    with Broker(tmp_path, **{"queued.max.request.bytes": 1 << 50}) as node:
        node.wait_for_log("queued.max.request.bytes does not fit into this node's memory")
        (advised,) = re.findall(r"so queued\.max\.request\.bytes=(\d+) applies", node.log())
    with Broker(tmp_path / "advised", **{"queued.max.request.bytes": advised}) as node:
        assert "does not fit" not in node.log()
