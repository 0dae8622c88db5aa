"""Moves from a real Apache Kafka 2.8 with ZooKeeper. `make mirror-test` runs them."""

import os
import subprocess
import time
from contextlib import ExitStack, closing

import pytest
from broker import Broker
from cluster import free_port
from commands import Commands, numbers
from confluent_kafka import TIMESTAMP_LOG_APPEND_TIME, Consumer, KafkaError, Producer, TopicPartition
from logins import write_properties
from mirrored import QUICK, Mirror, records
from mirrored_records import COMPACTED, write_codecs, write_transactions, write_until_compacted
from waiting import wait_for

pytestmark = pytest.mark.old_kafka

DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def source(module_path):
    address, zookeeper_port = f"127.0.0.1:{free_port()}", free_port()
    zookeeper = write_properties(module_path / "zookeeper.properties", {
        "dataDir": str(module_path / "zookeeper"),
        "clientPortAddress": "127.0.0.1",
        "clientPort": str(zookeeper_port),
        "admin.enableServer": "false",
    })
    kafka = write_properties(module_path / "kafka.properties", {
        "zookeeper.connect": f"127.0.0.1:{zookeeper_port}",
        "zookeeper.connection.timeout.ms": "120000",
        "listeners": f"PLAINTEXT://{address}",
        "log.dirs": str(module_path / "kafka"),
        "log.cleaner.backoff.ms": "100",
        "log.cleaner.dedupe.buffer.size": "2000000",
        "group.initial.rebalance.delay.ms": "0",
        "transaction.state.log.min.isr": "1",
        **{f"{topic}.{name}": "1" for topic in ("offsets.topic", "transaction.state.log") for name in ("num.partitions", "replication.factor")},
    })
    java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp", f"{os.environ['OLD_KAFKA_LIBS']}/*"]
    with ExitStack() as stack:
        for program in (["org.apache.zookeeper.server.ZooKeeperServerMain", zookeeper], ["kafka.Kafka", kafka]):
            process = stack.enter_context(subprocess.Popen([*java, *program]))
            stack.callback(process.kill)
        commands = Commands(address)
        wait_for(lambda: commands.admin.list_topics(timeout=120).brokers)
        yield commands


@pytest.fixture
def target(tmp_path):
    with Broker(tmp_path / "norn", **QUICK) as node:
        yield Commands(node.bootstrap)


def consume(cluster, count):
    """A member of the group reads this number of values, commits and leaves."""
    settings = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(cluster.settings | settings)) as consumer:
        consumer.subscribe(["orders"])
        values = [wait_for(lambda: consumer.consume(1, 0.2))[0].value().decode() for _ in range(count)]
        consumer.commit(asynchronous=False)
        return values


def end(cluster, topic):
    with closing(Consumer(cluster.settings | {"group.id": "reader"})) as consumer:
        return consumer.get_watermark_offsets(TopicPartition(topic, 0), 60)[1]


def accepted_days(cluster, topic):
    """The distances from now, in days, at which the topic accepts a timestamp."""
    producer, errors = Producer(cluster.settings), {}
    for days in (-3, -1, 1, 3):
        timestamp = int(time.time() * 1000) + days * DAY_MS
        producer.produce(topic, "v", timestamp=timestamp, on_delivery=lambda error, _: errors.update({days: error}))
        assert producer.flush(60) == 0
    assert all(error.code() == KafkaError.INVALID_TIMESTAMP for error in errors.values() if error), errors
    return [days for days, error in errors.items() if not error]


def test_a_move_keeps_compacted_records_transactions_and_the_offsets_of_groups(source, target):
    source.create("orders", 2)
    source.create("ledger")
    source.create("table", **COMPACTED)
    source.write("orders", numbers(20))
    write_codecs(source, "ledger")
    write_transactions(source, "table")
    write_until_compacted(source, "table")
    read = consume(source, 5)

    mirror = Mirror("old", source, target).create("orders|ledger|table", "--wait")
    write_transactions(source, "ledger")
    source.write("orders", numbers(20, 40), 1)
    read += consume(source, 20)
    mirror.promote()

    for topic in ("orders", "ledger", "table"):
        # Either cleaner may be ahead with the records that only roll segments.
        here, there = ([record for record in records(side, topic) if record[3] != b"roll"] for side in (target, source))
        assert here == there != [] and end(target, topic) == end(source, topic), topic
    target.write("orders", numbers(40, 45))
    assert sorted(read + consume(target, 20), key=int) == numbers(45)


def test_a_promoted_topic_treats_timestamps_as_its_source_did(source, target):
    source.create("time-any")
    source.create("time-near", message__timestamp__difference__max__ms=2 * DAY_MS)
    source.create("time-appended", message__timestamp__type="LogAppendTime")
    expected = {"time-any": [-3, -1, 1, 3], "time-near": [-1, 1], "time-appended": [-3, -1, 1, 3]}
    assert {topic: accepted_days(source, topic) for topic in expected} == expected

    Mirror("old", source, target).create("time-.*", "--wait").promote()
    for topic in expected:
        assert records(target, topic) == records(source, topic), topic
    accepted = {topic: accepted_days(target, topic) for topic in expected}
    assert {record.timestamp()[0] for record in target.read("time-appended")} == {TIMESTAMP_LOG_APPEND_TIME}
    assert accepted == expected


def test_a_topic_in_an_old_format_is_named_and_prevents_a_planned_promotion(source, target):
    source.create("ancient", message__format__version="0.10.2")
    source.write("ancient", numbers(5))
    mirror = Mirror("old", source, target)
    checked = target.run(*mirror.creation("ancient", "--dry-run"))
    assert checked.returncode == 1 and "format:ancient" in checked.stdout + checked.stderr, checked

    mirror.create("ancient")
    wait_for(lambda: target.run("mirror", "status", "old").stdout, lambda status: "format" in status)
    assert "format" in target.failed("mirror", "promote", "old")
