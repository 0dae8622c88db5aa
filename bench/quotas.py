#!/usr/bin/env python3
"""The rates that clients get under a byte quota, as a share of that quota. See docs/security/quotas.md."""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import contenders
from broker import BINARY, ROOT
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from contenders import Contender
from machine import print_machine

RECORD = 1000
TIMEOUT_S = 120
# The acks and the connections of each run of producers, and the connections of each run of consumers.
PRODUCERS = (("all", 1), ("all", 8), ("0", 1), ("0", 8))
CONSUMERS = (1, 8)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=2_000_000, help="the quota, in bytes a second")
    parser.add_argument("--seconds", type=float, default=20, help="the length of each run, from the start of its clients")
    parser.add_argument("--kafka", type=Path, metavar="LIBS", help="measure Apache Kafka, whose jars are in this directory, instead")
    parser.add_argument("--norn", type=Path, default=BINARY, metavar="PROGRAM")
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the broker keeps its data")
    options = parser.parse_args()
    print_machine(options.data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.data) as folder:
        directory = Path(folder) / "broker"
        starting = contenders.kafka(options.kafka, 1, directory) if options.kafka else contenders.norn("sync", 1, directory, None, options.norn)
        with starting as cluster:
            measure(cluster, options)


def measure(cluster: Contender, options: argparse.Namespace) -> None:
    quotas = [f"{kind}_byte_rate={options.rate}" for kind in ("producer", "consumer")]
    subprocess.run([options.norn, "quota", "set", "--default-client-id", *quotas, "-b", cluster.bootstrap], check=True, stdout=sys.stderr)
    print("| clients | connections | share of the quota |\n| --- | --- | --- |")
    cluster.admin.create_topics([NewTopic("limited", 1)])["limited"].result(TIMEOUT_S)
    # The consumers read what all runs of producers have written, so that they never reach the end.
    for acks, connections in PRODUCERS:
        rate = produce(cluster, acks, connections, options.seconds)
        print(f"| producers, `acks={acks}` | {connections} | {rate / options.rate:.2f} |", flush=True)
    for connections in CONSUMERS:
        rate = consume(cluster, connections, options.seconds)
        print(f"| consumers | {connections} | {rate / options.rate:.2f} |", flush=True)


def produce(cluster: Contender, acks: str, connections: int, seconds: float) -> float:
    """The bytes of values that reach the log in a second. With acks=0 only the broker knows them."""
    settings = {"bootstrap.servers": cluster.bootstrap, "client.id": f"{acks}-{connections}", "acks": acks, "batch.size": 100_000}
    value, first, began = os.urandom(RECORD), log_end(cluster), time.monotonic()
    producers = [Producer({**settings, "queue.buffering.max.messages": 2000, "log_level": 0}) for _ in range(connections)]
    while time.monotonic() < began + seconds:
        for producer in producers:
            producer.poll(0)
            with contextlib.suppress(BufferError):
                while time.monotonic() < began + seconds:
                    producer.produce("limited", value)
        time.sleep(0.02)
    rate = (log_end(cluster) - first) * RECORD / (time.monotonic() - began)
    for producer in producers:
        producer.purge()
    drain(cluster)
    return rate


def drain(cluster: Contender) -> None:
    """Waits until the broker has appended what was still in its sockets."""
    before = -1
    while (end := log_end(cluster)) != before:
        before = end
        time.sleep(2)


def log_end(cluster: Contender) -> int:
    with contextlib.closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "none"})) as consumer:
        return int(consumer.get_watermark_offsets(TopicPartition("limited", 0), TIMEOUT_S)[1])


def consume(cluster: Contender, connections: int, seconds: float) -> float:
    """The bytes of values that the consumers get in a second."""
    settings = {"bootstrap.servers": cluster.bootstrap, "client.id": f"read-{connections}", "group.id": "none", "enable.auto.commit": False}
    with contextlib.ExitStack() as stack:
        consumers = [stack.enter_context(contextlib.closing(Consumer(settings))) for _ in range(connections)]
        for consumer in consumers:
            consumer.assign([TopicPartition("limited", 0, 0)])
        records, began = 0, time.monotonic()
        while time.monotonic() < began + seconds:
            records += sum(len(consumer.consume(10_000, 0.01)) for consumer in consumers)
        return records * RECORD / (time.monotonic() - began)


if __name__ == "__main__":
    main()
