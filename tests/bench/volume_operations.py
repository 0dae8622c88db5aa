"""The operations that `volumes.py` measures: a cold read, and the restart of a node that has to catch up. Each has a probe beside it."""

import contextlib
import multiprocessing
import os
import sys
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from typing import Any

from broker import ROOT
from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from contenders import Contender

sys.path.append(str(ROOT / "tests/cluster"))
from volume import Volume  # noqa: E402

Figures = dict[str, float]

TIMEOUT_S = 600
PROBE_PARTITIONS = 6
PROBE_PERIOD_S = 0.01
HISTORY_PARTITIONS = 24
HISTORY_RECORD_BYTES = 100_000
# Any broker keeps up with this rate on the default volume.
HISTORY_BYTES_PER_S = 50e6


def cold_read(cluster: Contender, volumes: list[Volume], mb: int) -> Figures:
    """A consumer reads records that are not in the page cache."""
    create(cluster, "probe", PROBE_PARTITIONS)
    create(cluster, "history", HISTORY_PARTITIONS)
    records = write_history(cluster, mb)

    os.sync()
    for volume in volumes:
        for segment in volume.path.glob("data/history-*/*.log"):
            with open(segment) as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    with probed(cluster) as figures:
        read_history(cluster, records)
    return {"mb_s": mb / figures.pop("seconds"), **figures}


def start_after_kill(cluster: Contender, volumes: list[Volume], mb: int, partitions: int) -> Figures:
    """A node with many partitions is killed, misses `mb` of records, and restarts with an empty page cache.

    The measurement ends when the node is in all ISRs again, and each partition has accepted a record.
    """
    create(cluster, "probe", PROBE_PARTITIONS)
    create(cluster, "history", HISTORY_PARTITIONS)
    create(cluster, "wide", partitions)
    write_to_each(cluster, "wide", partitions)

    node = len(cluster.processes)
    cluster.kill(node)
    write_history(cluster, mb)
    # Until the node is fenced, the ISRs are complete although it has not caught up.
    await_isr_size(cluster, node - 1)
    volumes[node - 1].remount()

    with probed(cluster) as figures:
        cluster.start(node)
        await_isr_size(cluster, node)
        write_to_each(cluster, "wide", partitions)
    return figures


@contextlib.contextmanager
def probed(cluster: Contender) -> Iterator[Figures]:
    """Times the block, and measures the latency of a small producer during it. The figures are filled in at the end of the block."""
    # In a thread, the probe would wait for the interpreter's lock.
    context = multiprocessing.get_context("spawn")
    pipe, probe_pipe = context.Pipe()
    process = context.Process(target=probe, args=[cluster.bootstrap, probe_pipe], daemon=True)
    process.start()
    probe_pipe.close()
    try:
        pipe.recv()
        figures: Figures = {}
        began = time.monotonic()
        yield figures
        figures["seconds"] = time.monotonic() - began

        pipe.send("stop")
        latencies_ms = sorted(pipe.recv())
        figures["probe_p50_ms"] = latencies_ms[len(latencies_ms) // 2]
        figures["probe_p99_ms"] = latencies_ms[len(latencies_ms) * 99 // 100]
    finally:
        process.kill()
        process.join()


def probe(bootstrap: str, pipe: Connection) -> None:
    """Reports that it is ready, sends records until it gets a message, and responds with their latencies."""
    sender = Sender(bootstrap, {"linger.ms": 0, "socket.nagle.disable": True})
    for partition in range(PROBE_PARTITIONS):
        sender.send("probe", partition, b"ready")
    sender.finish()
    sender.latencies_ms.clear()
    pipe.send("ready")

    count = 0
    while count == 0 or not pipe.poll():
        sender.send("probe", count % PROBE_PARTITIONS, bytes(300))
        sender.poll_until(time.monotonic() + PROBE_PERIOD_S)
        count += 1
    sender.finish()
    pipe.send(sender.latencies_ms)


class Sender:
    """A producer with `acks=all` whose records must all be acknowledged."""

    def __init__(self, bootstrap: str, config: dict[str, Any] | None = None) -> None:
        limits = {"queue.buffering.max.kbytes": 2 << 20, "message.timeout.ms": TIMEOUT_S * 1000}
        self.producer = Producer(client_config(bootstrap) | limits | (config or {}))
        self.latencies_ms: list[float] = []

    def send(self, topic: str, partition: int, value: bytes) -> None:
        self.producer.produce(topic, value, partition=partition, on_delivery=self.delivered)

    def delivered(self, error: KafkaError | None, message: Message) -> None:
        if error:
            raise SystemExit(f"a record for {message.topic()} was not acknowledged: {error}")
        self.latencies_ms.append((message.latency() or 0) * 1000)

    def poll_until(self, deadline: float) -> None:
        # librdkafka rounds a timeout down to milliseconds, so a shorter one would spin.
        while (left_s := deadline - time.monotonic()) > 0:
            self.producer.poll(max(left_s, 0.001))

    def finish(self) -> None:
        if unacknowledged := self.producer.flush(TIMEOUT_S):
            raise SystemExit(f"{unacknowledged} records were not acknowledged in {TIMEOUT_S} s")


def client_config(bootstrap: str) -> dict[str, Any]:
    # With the default backoffs, a client's pauses would outlast the restart of a node.
    return {"bootstrap.servers": bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 200, "retry.backoff.max.ms": 200}


def create(cluster: Contender, topic: str, partitions: int) -> None:
    new_topic = NewTopic(topic, partitions, len(cluster.processes))
    cluster.admin.create_topics([new_topic], operation_timeout=TIMEOUT_S, request_timeout=TIMEOUT_S)[topic].result()


def write_to_each(cluster: Contender, topic: str, partitions: int) -> None:
    sender = Sender(cluster.bootstrap)
    for partition in range(partitions):
        sender.send(topic, partition, bytes(100))
    sender.finish()


def write_history(cluster: Contender, mb: int) -> int:
    """Returns the number of records."""
    sender = Sender(cluster.bootstrap)
    value = os.urandom(HISTORY_RECORD_BYTES)
    records = mb * 1_000_000 // HISTORY_RECORD_BYTES
    began = time.monotonic()
    for count in range(records):
        sender.poll_until(began + count * HISTORY_RECORD_BYTES / HISTORY_BYTES_PER_S)
        sender.send("history", count % HISTORY_PARTITIONS, value)
    sender.finish()
    return records


def read_history(cluster: Contender, records: int) -> None:
    config = client_config(cluster.bootstrap) | {"group.id": "none", "enable.auto.commit": False, "fetch.queue.backoff.ms": 1}
    deadline = time.monotonic() + TIMEOUT_S
    with contextlib.closing(Consumer(config)) as consumer:
        consumer.assign([TopicPartition("history", partition, 0) for partition in range(HISTORY_PARTITIONS)])
        while records > 0:
            if time.monotonic() > deadline:
                raise SystemExit(f"{cluster.name}: {records} records are missing")
            records -= sum(not message.error() for message in consumer.consume(100, 0.1))


def await_isr_size(cluster: Contender, size: int) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        topics = cluster.admin.list_topics(timeout=TIMEOUT_S).topics.values()
        if all(len(partition.isrs) == size for topic in topics for partition in topic.partitions.values()):
            return
        if time.monotonic() > deadline:
            raise SystemExit(f"{cluster.name}: the ISRs do not reach {size} replicas")
        time.sleep(0.3)
