"""A move from a real Apache Kafka to three nodes, which are killed meanwhile. `make mirror-test` runs it.

With NORN_TEST_RECORD=crates/core/src/mirror/kafka_logs.jsonl it also records Kafka's logs for the tests of the conversion.
"""

import base64
import json
import os
import struct
import subprocess
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest
from acl_server import Connection
from broker import Broker, Cluster, partitions_of
from cluster import free_port
from commands import Commands, numbers
from confluent_kafka import Consumer, Producer
from logins import write_properties
from mirrored import QUICK, Mirror, records
from mirrored_records import COMPACTED, offset, write_codecs, write_transactions, write_until_compacted
from profiles import CLEANER
from share_members import Librdkafka
from waiting import wait_for

pytestmark = pytest.mark.kafka_tools

PARTITIONS = 3
RECORDS_MAX = 100_000
CONTROL = 0x20


@pytest.fixture
def kafka_port(tmp_path):
    port, controller = free_port(), f"127.0.0.1:{free_port()}"
    file = write_properties(tmp_path / "kafka.properties", {
        "process.roles": "broker,controller",
        "node.id": "1",
        "controller.quorum.voters": f"1@{controller}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://{controller}",
        "log.dirs": str(tmp_path / "kafka"),
        "log.cleaner.backoff.ms": "100",
        "log.cleaner.dedupe.buffer.size": "2000000",
        "group.initial.rebalance.delay.ms": "0",
        "transaction.state.log.min.isr": "1",
        **{f"share.coordinator.state.topic.{name}": "1" for name in ("num.partitions", "replication.factor", "min.isr")},
        **{f"{topic}.{name}": "1" for topic in ("offsets.topic", "transaction.state.log") for name in ("num.partitions", "replication.factor")},
    })
    java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp", f"{os.environ['KAFKA_LIBS']}/*"]
    subprocess.run([*java, "kafka.tools.StorageTool", "format", "-t", "bm9ybm1pcnJvcm5vcm5taQ", "-c", file], check=True, timeout=120)
    with subprocess.Popen([*java, "kafka.Kafka", file]) as process:
        try:
            Commands(f"127.0.0.1:{port}").admin.list_topics(timeout=120)
            yield port
        finally:
            process.kill()


@contextmanager
def producing(source):
    """Writes numbers to `orders` beside the test."""
    producer, stopped = Producer({**source.settings, "enable.idempotence": True}), threading.Event()

    def run():
        for number in range(RECORDS_MAX):
            producer.produce("orders", str(number), partition=number % PARTITIONS)
            if number % 10 == 0 and stopped.wait(0.1):
                return

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()
    assert producer.flush(60) == 0


def consume(commands, count):
    """A member of the group reads so many records, commits and leaves."""
    consumer = Consumer({**commands.settings, "group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe(["orders"])
    read = []

    def has_all():
        read.extend((it.partition(), it.offset()) for it in consumer.consume(count - len(read), 0.2) if not it.error())
        return len(read) == count

    wait_for(has_all)
    consumer.commit(asynchronous=False)
    consumer.close()
    return read


def recorded(port, source, topic):
    """A log as Kafka sends it, with the producer, first offset and marker of each aborted transaction."""
    batches, aborted, markers, position = b"", set(), [], 0
    with Connection(port) as connection:
        while position < offset(source, topic):
            asked = [{"topic": topic, "partitions": [{"partition": 0, "fetch_offset": position, "partition_max_bytes": 1 << 20}]}]
            answer = connection.ask("Fetch", 11, replica_id=-1, isolation_level=1, topics=asked)["responses"][0]["partitions"][0]
            aborted |= {(it["producer_id"], it["first_offset"]) for it in answer["aborted_transactions"] or []}
            at, batches = len(batches), batches + bytes(answer["records"])
            while at < len(batches):
                base, length, attributes, delta, producer = struct.unpack_from(">qi9xhi16xq", batches, at)
                markers += [(producer, base)] if attributes & CONTROL else []
                at, position = at + 12 + length, base + delta + 1
    return {
        "batches": base64.b64encode(batches).decode(),
        "aborted": [(*begun, min(marker for marker in markers if marker > begun)[1]) for begun in sorted(aborted)],
        "records": [(at, time, key.decode(), value and value.decode()) for _, at, (_, time), key, value, _ in records(source, topic)],
    }


def test_a_move_from_kafka_keeps_each_offset_while_leaders_are_killed(kafka_port, tmp_path):
    source = Commands(f"127.0.0.1:{kafka_port}")
    source.create("orders", PARTITIONS)
    source.create("ledger")
    source.create("table", **COMPACTED)
    write_codecs(source, "ledger")
    write_transactions(source, "table")
    write_until_compacted(source, "table")
    write_transactions(source, "ledger")
    if path := os.environ.get("NORN_TEST_RECORD"):
        Path(path).write_text("".join(json.dumps(recorded(kafka_port, source, topic)) + "\n" for topic in ("table", "ledger")))

    with Cluster(3, tmp_path / "norn", mirror__sync__interval__ms=1000, **CLEANER) as cluster:
        target, read = Commands(cluster.bootstrap), []

        def catch_up():
            for index in range(PARTITIONS):
                end = offset(source, "orders", partition=index)
                wait_for(lambda: (offset(target, "orders", partition=index) or 0) > end)

        def partitions():
            return partitions_of(target.admin, "orders")

        with producing(source):
            target.done("mirror", "create", "old", "--from", f"127.0.0.1:{kafka_port}", "--topics", ".*")
            for index in range(PARTITIONS):
                catch_up()
                leader = cluster.nodes[partitions()[index].leader - 1]
                leader.kill()
                read += consume(source, 50)
                write_transactions(source, "ledger")
                catch_up()
                leader.start()
                wait_for(lambda: all(len(partition.isrs) == 3 for partition in partitions().values()))
        target.done("mirror", "promote", "old")

        for topic in ("orders", "ledger", "table"):
            # Either cleaner may be ahead with the records that only roll segments.
            here, there = ([record for record in records(side, topic) if record[3] != b"roll"] for side in (target, source))
            assert here == there != [] and offset(target, topic) == offset(source, topic), topic
        target.write("orders", ["after the move"])
        everything = [record[:2] for record in records(target, "orders")]
        assert sorted(read + consume(target, len(everything) - len(read))) == everything


def test_a_share_group_of_kafka_gets_the_rest_of_its_queue_here(kafka_port, tmp_path):
    source = Commands(f"127.0.0.1:{kafka_port}")
    source.create("jobs")
    source.write("jobs", numbers(10))
    # Kafka creates its internal topics at the first request.
    wait_for(lambda: source.run("group", "reset-offsets", "workers", "--share", "--topic", "jobs", "--to", 4), lambda it: it.returncode == 0)

    with Broker(tmp_path / "norn", share__coordinator__state__topic__num__partitions=1, **QUICK) as here:
        mirror = Mirror("old", source, Commands(here.bootstrap)).create("jobs", "--wait")
        with Librdkafka().members(1, f"127.0.0.1:{kafka_port}", "workers", "jobs") as before:
            wait_for(lambda: before.confirmed() == set(numbers(4, 10)))
            wait_for(lambda: mirror.waits("--dry-run"), lambda text: "group workers has members at the source" in text)
        source.write("jobs", numbers(10, 15))
        mirror.promote()
        with Librdkafka().members(1, here.bootstrap, "workers", "jobs") as after:
            wait_for(lambda: "14" in after.confirmed())
    # Kafka's stored start offset may lie before the last acknowledged records.
    assert set(numbers(10, 15)) <= after.values() <= set(numbers(4, 15))
