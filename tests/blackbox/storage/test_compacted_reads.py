"""Readers of compacted logs reach their ends, and slow ones take a bounded amount of memory."""

import socket
import struct
from contextlib import ExitStack, contextmanager

import confluent_kafka
import pytest
from batches import append
from broker import Broker, admin_of
from compaction import QUICK_CLEANER, alter, create, metric, produce, read
from confluent_kafka.admin import NewTopic
from kafka.record.memory_records import MemoryRecords
from load import QUICK
from stored_data import call, text
from waiting import wait_for

FETCH, GZIP = 1, 1
RESPONSE_BYTES = 'norn_budget_used_bytes{class="responses",log_directory=""}'
NEVER = str(2**63 - 1)


@pytest.fixture
def node(tmp_path):
    settings = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1, "queued.max.request.bytes": 16 << 20}
    with Broker(tmp_path / "reads", **settings, **QUICK_CLEANER) as running:
        yield running


def fetch_body(topic, offset, partitions=1, max_bytes=1 << 20):
    """Of Fetch v4, without a wait."""
    asked = b"".join(struct.pack(">iqi", partition, offset, max_bytes) for partition in range(partitions))
    return struct.pack(">iiiibi", -1, 0, 1, 1 << 30, 0, 1) + text(topic) + struct.pack(">i", partitions) + asked


def fetched(node, topic, offset, max_bytes=1 << 20):
    """The offsets of all records in one response."""
    response = call(("127.0.0.1", node.port), FETCH, 4, fetch_body(topic, offset, max_bytes=max_bytes))
    batches, offsets = MemoryRecords(response[42 + len(text(topic)) :]), []
    while batches.has_next():
        offsets += [record.offset for record in batches.next_batch()]
    return offsets


def assert_position_reaches(node, topic, end):
    """librdkafka's position, which it also commits, moves only by records and markers."""
    consumer = confluent_kafka.Consumer({"bootstrap.servers": node.bootstrap, "group.id": topic, "fetch.wait.max.ms": 20, **QUICK})
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    try:
        wait_for(lambda: consumer.poll(0.1) is None and consumer.position([confluent_kafka.TopicPartition(topic, 0)])[0].offset == end)
    finally:
        consumer.close()


def test_the_last_tombstone_stays_until_a_record_follows_it(node):
    create(node.bootstrap, "idle")
    append(node, "idle", [(b"stays", b"x"), (b"a", b"x"), (b"b", b"x")])
    append(node, "idle", [(b"a", None), (b"b", None)])
    # A response ends with its segment, so a Fetch from the start may not reach the tombstones.
    wait_for(lambda: fetched(node, "idle", 3) == [4])
    assert read(node.bootstrap, "idle") == [(0, "stays", "x"), (4, "b", None)]
    assert_position_reaches(node, "idle", 5)
    append(node, "idle", [(b"c", b"x")])
    wait_for(lambda: read(node.bootstrap, "idle") == [(0, "stays", "x"), (5, "c", "x")])


def test_a_position_reaches_the_end_behind_an_aborted_transaction(node):
    create(node.bootstrap, "aborted")
    produce(node.bootstrap, "aborted", [("stays", "x")])
    producer = confluent_kafka.Producer({"bootstrap.servers": node.bootstrap, "transactional.id": "aborts", **QUICK})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("aborted", "x", "gone")
    assert producer.flush(60) == 0
    producer.abort_transaction(60)
    wait_for(lambda: fetched(node, "aborted", 1) == [2])
    assert_position_reaches(node, "aborted", 3)


@pytest.mark.parametrize("shape", ["gap", "cut"])
def test_a_position_reaches_the_end_of_a_log_whose_last_record_is_gone(node, shape):
    create(node.bootstrap, shape, **{"cleanup.policy": "delete"})
    stays, keyless = [(b"stays", b"x")], [(None, b"x")] * 2
    for batch in [stays, keyless] if shape == "gap" else [stays + keyless]:
        append(node, shape, batch)
    alter(node.bootstrap, shape, "cleanup.policy", "compact")
    wait_for(lambda: read(node.bootstrap, shape) == [(0, "stays", "x")])
    assert_position_reaches(node, shape, 3)
    # A client of this version might take a marker for a record.
    assert (fetched(node, shape, 0), fetched(node, shape, 1)) == ([0], [])


@pytest.mark.parametrize("value", [None, b"new"], ids=["tombstones", "values"])
def test_a_fetch_behind_the_last_record_of_a_batch_gets_the_next_record(node, value):
    topic = "replaced" if value else "deleted"
    create(node.bootstrap, topic)
    append(node, topic, [(key, b"x" * 99) for key in (b"a", b"b", b"c")], codec=GZIP)
    append(node, topic, [(b"b", value), (b"c", value)])
    append(node, topic, [(b"d", b"new")])
    left = [0, 3, 4, 5] if value else [0, 5]
    wait_for(lambda: [record[0] for record in read(node.bootstrap, topic)] == left)
    for offset in (1, 2):
        for max_bytes in (1, 1 << 20):
            assert fetched(node, topic, offset, max_bytes)[0] == left[1]


def test_both_lags_of_records_without_a_timestamp_count_from_their_arrival(node):
    lags = {
        "young": {"min.compaction.lag.ms": "3600000", "max.compaction.lag.ms": NEVER},
        "mixed": {"min.compaction.lag.ms": "3600000", "max.compaction.lag.ms": NEVER, "segment.ms": NEVER},
        "not-overdue": {"max.compaction.lag.ms": "3600000", "internal.segment.bytes": "1000000"},
        "overdue": {"min.compaction.lag.ms": "500", "max.compaction.lag.ms": "1000"},
    }
    for topic, config in lags.items():
        create(node.bootstrap, topic, **config)
        for number in range(12):
            append(node, topic, [(b"key", b"x" * 900)], timestamp=1000 if topic == "mixed" and number % 2 else -1)
    wait_for(lambda: len(read(node.bootstrap, "overdue")) == 1)
    assert {topic: len(read(node.bootstrap, topic)) for topic in lags} == {"young": 12, "mixed": 12, "not-overdue": 12, "overdue": 1}


@contextmanager
def slow_consumers(node, count, version, body):
    """Each sends a Fetch, and reads one byte of the response."""
    request = struct.pack(">hhih", FETCH, version, 1, -1) + body
    with ExitStack() as stack:
        consumers = [stack.enter_context(socket.socket()) for _ in range(count)]
        for consumer in consumers:
            consumer.settimeout(60)
            # Loopback would otherwise take megabytes into its buffers.
            consumer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            consumer.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
            consumer.connect(("127.0.0.1", node.port))
            consumer.sendall(struct.pack(">i", len(request)) + request)
        assert all(consumer.recv(1) for consumer in consumers)
        yield


def test_slow_consumers_of_compacted_logs_hold_little_memory_and_others_are_served(node):
    partitions, consumers, value = 4, 30, b"x" * 20_000
    admin = admin_of(node.bootstrap)
    config = {"cleanup.policy": "delete", "max.compaction.lag.ms": "200"}
    admin.create_topics([NewTopic("slow", partitions, 1, config=config)])["slow"].result(60)
    for partition in range(partitions):
        # Each second batch becomes a gap.
        for number in range(80):
            append(node, "slow", [(b"%d" % (number // 2), value if number % 2 else b"old")], partition=partition)
    removed = metric(node, "norn_cleaner_removed_records_total")
    alter(node.bootstrap, "slow", "cleanup.policy", "compact")
    wait_for(lambda: metric(node, "norn_cleaner_removed_records_total") >= removed + 40 * partitions)
    with slow_consumers(node, consumers, 4, fetch_body("slow", 0, partitions)):
        assert metric(node, RESPONSE_BYTES) < (4 << 20) + consumers * (128 << 10)
        assert [record[0] for record in read(node.bootstrap, "slow")] == list(range(1, 80, 2))


def test_slow_old_consumers_of_large_messages_hold_a_bounded_amount_of_memory(node):
    create(node.bootstrap, "large", **{"cleanup.policy": "delete", "internal.segment.bytes": "10000000"})
    append(node, "large", [(b"key", b"x" * 900_000)])
    body = struct.pack(">iiiii", -1, 0, 1, 1 << 30, 1) + text("large") + struct.pack(">iiqi", 1, 0, 0, 1 << 20)
    with slow_consumers(node, 60, 3, body):
        # Three times the memory for responses, and the messages that were admitted last.
        assert metric(node, RESPONSE_BYTES) < 32 << 20
        assert fetched(node, "large", 0) == [0]
