"""The records of mirrors: between two Norn clusters, and from a source that misbehaves."""

import shutil
import struct
import time
import zlib
from types import SimpleNamespace

import pytest
from acl_server import Connection, batch, codes
from broker import Broker
from commands import Commands, numbers
from false_source import FETCH, METADATA, FalseSource, fetch_response, framed
from group_wire import varint
from mirrored import records
from mirrored_records import (
    COMPACTED,
    offset,
    producer_of,
    wait_until_copied,
    write_batch,
    write_codecs,
    write_transactions,
    write_until_compacted,
)
from profiles import CLEANER
from sasl_clients import total
from tiered import EARLIEST, EARLIEST_LOCAL
from waiting import wait_for

POLICY_VIOLATION = 44
SMALL = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1, **CLEANER, "log.cleaner.backoff.ms": 100}
TARGET = {"mirror.sync.interval.ms": 200, "mirror.buffer.bytes": 1 << 20, "log.retention.check.interval.ms": 100,
          "remote.log.copy.interval.ms": 1000, "remote.log.manager.task.interval.ms": 1000}


@pytest.fixture
def clusters(tmp_path):
    source = Broker(tmp_path / "source", **SMALL, log__retention__check__interval__ms=3_600_000)
    with FalseSource(source.port) as relay:
        source.settings["advertised.listeners"] = f"PLAINTEXT://{relay.address}"
        with source, Broker(tmp_path / "target", **SMALL, **TARGET) as node:
            yield SimpleNamespace(source=Commands(relay.address), target=Commands(node.bootstrap), relay=relay, node=node)
            assert node.alive(), node.log()


@pytest.fixture
def it(clusters):
    """The clusters, with `mirror(topic)`, which creates a mirror of that name until the end of the test."""
    names = []

    def mirror(topic, *flags, address=clusters.relay.address):
        clusters.target.done("mirror", "create", topic, "--from", address, "--topics", topic, *flags)
        names.append(topic)

    yield SimpleNamespace(**vars(clusters), mirror=mirror)
    clusters.relay.lies.clear()
    for name in names:
        clusters.target.done("mirror", "promote", name, "--force")
        clusters.target.done("mirror", "delete", name)


def copied(it, topic, count=3, **config):
    it.source.create(topic, **config)
    write_batch(producer_of(it.source, topic, **{"enable.idempotence": False}), topic, numbers(count))
    it.mirror(topic)
    assert_equal(it, topic)


def assert_equal(it, topic):
    wait_until_copied(it.source, it.target, topic)
    assert records(it.target, topic, isolation="read_uncommitted") == records(it.source, topic) != []


def health(it):
    return it.node.get("/healthz")[1]


def delete_before(port, topic, end):
    with Connection(port) as connection:
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": end}]}]
        return codes(connection.ask("DeleteRecords", 1, topics=topics, timeout_ms=60_000))


def send_instead(it, topic, batches, end):
    with Connection(it.relay.broker_port) as connection:
        topic_id = connection.ask("Metadata", 10, topics=[{"name": topic}])["topics"][0]["topic_id"].bytes
    it.relay.lies[FETCH] = lambda correlation, _: framed(correlation + fetch_response(topic_id, batches, end))


def batch_at(base):
    return struct.pack(">q", base) + batch()[8:]


def test_each_compression_keeps_offsets_headers_and_the_append_times_of_the_source(it):
    copied(it, "codecs", message__timestamp__type="LogAppendTime")
    write_codecs(it.source, "codecs")
    assert_equal(it, "codecs")
    wait_for(lambda: total(it.node, "norn_mirror_copied_records_total", '"codecs"') == 18)


def test_only_committed_records_arrive_also_across_a_crash(it):
    it.source.create("ledger")
    producer = write_transactions(it.source, "ledger")
    producer.begin_transaction()
    write_batch(producer, "ledger", ["open"])
    it.mirror("ledger")
    wait_for(lambda: offset(it.target, "ledger"))
    wait_for(lambda: len(it.target.read("ledger", isolation="read_uncommitted")) == 4)
    it.node.kill()
    it.node.start()
    producer.commit_transaction(60)
    wait_for(lambda: len(it.source.read("ledger")) == 5)
    assert_equal(it, "ledger")


def test_a_compacted_topic_keeps_its_gaps_and_is_compacted_here_too(it):
    it.source.create("table", **COMPACTED)
    write_until_compacted(it.source, "table")
    it.mirror("table")
    wait_until_copied(it.source, it.target, "table")
    write_until_compacted(it.source, "table")

    def are_equal():
        it.source.write("table", ["v"], key="roll")
        here, there = ([record for record in records(side, "table") if record[3] != b"roll"] for side in (it.target, it.source))
        return here == there

    wait_for(are_equal)


def test_the_log_starts_where_that_of_the_source_does_and_expires_only_after_the_promotion(it):
    it.source.create("trimmed")
    it.source.write("trimmed", numbers(10), since_ms=1000, compression="gzip")
    assert not delete_before(it.relay.broker_port, "trimmed", 3)
    it.mirror("trimmed")
    for start in (3, 7):
        assert not delete_before(it.relay.broker_port, "trimmed", start)
        wait_for(lambda: offset(it.target, "trimmed", EARLIEST) == start)
        assert_equal(it, "trimmed")
    it.target.done("mirror", "promote", "trimmed", "--force")
    wait_for(lambda: offset(it.target, "trimmed", EARLIEST) == 10)


def test_a_tiered_copy_leaves_the_disk_and_still_follows_the_source(it):
    copied(it, "archive", segment__ms=1)
    write_transactions(it.source, "archive")
    it.target.done("topic", "config", "archive", "remote.storage.enable=true", "local.retention.ms=1")
    wait_for(lambda: (offset(it.target, "archive", EARLIEST_LOCAL) or 0) > 3)
    it.node.kill()
    it.node.start()
    it.source.write("archive", ["after"])
    assert not delete_before(it.relay.broker_port, "archive", 2)
    wait_for(lambda: offset(it.target, "archive", EARLIEST) == 2)
    assert_equal(it, "archive")


def test_records_that_the_source_deletes_too_early_are_counted(it):
    copied(it, "outrun")
    it.relay.lies[FETCH] = lambda correlation, _: framed(correlation)
    it.source.write("outrun", numbers(5))
    assert not delete_before(it.relay.broker_port, "outrun", 7)
    wait_for(lambda: offset(it.target, "outrun", EARLIEST) == 7)
    it.relay.lies.clear()
    assert_equal(it, "outrun")
    wait_for(lambda: total(it.node, "norn_mirror_skipped_offsets_total", '"outrun"') == 4)


def test_clients_cannot_write_until_the_promotion(it):
    copied(it, "readonly")
    assert "norn mirror promote" in it.target.failed("topic", "produce", "readonly", input="x\n")
    assert delete_before(it.node.port, "readonly", 1) == {POLICY_VIOLATION}
    assert "the topic is mirrored" in it.target.failed("topic", "trim", "readonly", "--before", 1, "--dry-run")
    with Connection(it.node.port) as connection:
        added = connection.ask("AddPartitionsToTxn", 3, v3_and_below_transactional_id="t", v3_and_below_producer_id=1,
                               v3_and_below_producer_epoch=0, v3_and_below_topics=[{"name": "readonly", "partitions": [0]}])
    assert codes(added) == {POLICY_VIOLATION}
    it.target.done("mirror", "promote", "readonly", "--force")
    it.source.write("readonly", ["late"])
    it.target.write("readonly", ["local"])
    assert it.target.values("readonly") == ["v", "v", "v", "local"]


def test_the_rate_is_kept_and_a_backlog_does_not_starve_another_partition(it):
    it.source.create("slow", 2)
    producer = producer_of(it.source, "slow", **{"batch.num.messages": 1, "enable.idempotence": False})
    write_batch(producer, "slow", numbers(200), "v" * 10_000)
    it.source.write("slow", ["v" * 10_000], partition=1)
    began = time.monotonic()
    it.mirror("slow", "--rate", 20_000)
    wait_for(lambda: offset(it.target, "slow", partition=1) == 1 and (offset(it.target, "slow") or 0) >= 3)
    assert len(it.target.read("slow")) <= 2 * (time.monotonic() - began) + 1
    it.target.done("mirror", "create", "slow", "--from", it.relay.address, "--topics", "slow", "--replace")
    assert_equal(it, "slow")


def test_a_batch_above_the_buffer_stops_only_its_partition(it):
    it.source.create("long", 4, max__message__bytes=4 << 20)
    write_batch(producer_of(it.source, "long", **{"message.max.bytes": 4 << 20}), "long", ["k"], "v" * (2 << 20))
    it.mirror("long")
    wait_for(lambda: "1 of its partitions, such as long-0" in health(it) and "raise mirror.buffer.bytes" in health(it))
    it.source.write("long", ["short"], partition=1)
    wait_for(lambda: offset(it.target, "long", partition=1) == 1)


def test_a_source_that_has_replaced_records_halts_the_topic(it, tmp_path):
    with Broker(tmp_path / "forked") as node:
        source = Commands(node.bootstrap)
        source.create("forked")
        source.write("forked", ["shared"])
        node.stop()
        shutil.copytree(node.directory / "data", tmp_path / "backup")
        node.start()
        source.write("forked", ["lost"])
        it.mirror("forked", address=node.bootstrap)
        wait_until_copied(source, it.target, "forked")
        # The source grows beyond the mirror's end unseen, so that only the epochs differ. Each start raises its epoch.
        it.node.kill()
        node.settings["log.dirs"] = str(tmp_path / "backup")
        for _ in range(2):
            node.stop()
            node.start()
            wait_for(lambda: offset(source, "forked") == 1)
        source.write("forked", ["other", "more"])
        it.node.start()
        wait_for(lambda: '"halted"' in it.target.run("mirror", "status", "forked", "--json").stdout)
        wait_for(lambda: "has lost or replaced offset 1" in health(it))
        assert it.target.values("forked") == ["shared", "lost"]


def test_no_response_ends_the_node_or_enters_the_log(it):
    copied(it, "lied")
    lies = {
        "raise mirror.buffer.bytes": lambda *_: struct.pack(">i", 1 << 30),
        "ends inside a field": lambda correlation, _: framed(correlation + bytes(11) + varint(1 << 31)),
        "too many elements": lambda correlation, _: framed(correlation + bytes(11) + varint(900_000) + bytes(900_000)),
        "instead of": lambda _, rest: framed(bytes(4) + rest),
    }
    for text, lie in lies.items():
        it.relay.lies[FETCH] = lie
        wait_for(lambda: text in health(it))
    for text, batches in {"corrupt batch": batch_at(3)[:-1] + b"x", "overlaps": batch_at(9) + batch_at(4), "2^46": batch_at(1 << 62)}.items():
        send_instead(it, "lied", batches, (1 << 63) - 1)
        wait_for(lambda: text in health(it))
    it.relay.lies[METADATA] = lambda correlation, _: framed(correlation + bytes(5) + varint(4_000_000) + bytes(4_000_000))
    wait_for(lambda: "malformed Metadata response" in health(it))
    it.relay.lies.clear()
    it.source.write("lied", ["after"])
    assert_equal(it, "lied")
    wait_for(lambda: "lied" not in health(it))


def test_a_gap_may_exceed_the_offsets_of_a_batch(it):
    copied(it, "sparse")
    far = 10 << 31
    it.relay.lies[METADATA] = lambda correlation, _: framed(correlation)
    send_instead(it, "sparse", batch_at(far), far + 1)
    wait_for(lambda: offset(it.target, "sparse") == far + 1)
    assert [record.offset() for record in it.target.read("sparse")] == [0, 1, 2, far]


def test_a_stored_format_before_batches_halts_the_topic(it):
    copied(it, "ancient")
    message = struct.pack(">bbqii", 1, 0, 0, -1, -1)
    send_instead(it, "ancient", struct.pack(">q", 3) + framed(struct.pack(">I", zlib.crc32(message)) + message), 4)
    wait_for(lambda: '"halted"' in it.target.run("mirror", "status", "ancient", "--json").stdout)
    wait_for(lambda: "before Kafka 0.11" in health(it))
