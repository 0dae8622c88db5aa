#!/usr/bin/env python3
"""Acknowledgements of single records: to one partition, to 128 at once, and while 1,000 topics are created. See BENCHMARKS.md.

All requests are encoded before the clock starts. A client library needs more CPU time for them than the broker does, on the same cores.
"""

import argparse
import select
import socket
import struct
import time
from pathlib import Path

from kafka.record.default_records import DefaultRecordBatchBuilder

from broker import BINARY, ROOT, Broker
from machine import print_machine

PRODUCE, CREATE_TOPICS = 0, 19
PARTITIONS = 128
TOPICS, PARTITIONS_PER_TOPIC = 1000, 3
PAUSE_S = 0.005
TIMEOUT_MS = 60_000


def string(text):
    return struct.pack(">h", len(text)) + text.encode()


def request(key, version, body):
    return struct.pack(">ihhih", 10 + len(body), key, version, 0, -1) + body


def produce(topic, partition):
    builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1 << 20)
    builder.append(0, None, None, bytes(1024), [])
    batch = builder.build()
    return request(PRODUCE, 3, struct.pack(">hhii", -1, -1, TIMEOUT_MS, 1) + string(topic) + struct.pack(">iii", 1, partition, len(batch)) + batch)


def create(topics, partitions):
    each = (string(topic) + struct.pack(">ihii", partitions, 1, 0, 0) for topic in topics)
    return request(CREATE_TOPICS, 4, struct.pack(">i", len(topics)) + b"".join(each) + struct.pack(">i?", TIMEOUT_MS, False))


def connect(broker):
    connection = socket.create_connection(broker.bootstrap.rsplit(":", 1), TIMEOUT_MS / 1000)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def acknowledged(connection, requests):
    """Sends Produce requests for one topic at once, after a pause. Returns the time until each acknowledgement, in ms."""
    sent, received, times = b"".join(requests), b"", []
    time.sleep(PAUSE_S)
    began = time.perf_counter()
    connection.sendall(sent)
    while len(times) < len(requests):
        received += connection.recv(1 << 16) or exit("the broker has closed the connection")
        size = 4 + int.from_bytes(received[:4].ljust(4, b"\xff"), "big")
        times += [(time.perf_counter() - began) * 1000] * (len(received) // size - len(times))
    # Offset, append time and throttle time follow the error code.
    if any(received[end - 22:end - 20] != b"\0\0" for end in range(size, len(received) + 1, size)):
        exit("a record was rejected")
    return times


def measure(broker, samples):
    """The times of each kind, and how long the creation took."""
    admin, producer = connect(broker), connect(broker)
    admin.sendall(create(["load"], PARTITIONS))
    admin.recv(1 << 16)
    to_each = [produce("load", partition) for partition in range(PARTITIONS)]
    for _ in range(50):
        acknowledged(producer, to_each)
    one, each, beside = [], [], []
    for _ in range(samples):
        one += acknowledged(producer, to_each[:1])
    for _ in range(samples):
        each += acknowledged(producer, to_each)
    time.sleep(1)
    began = time.perf_counter()
    admin.sendall(create([f"t{number}" for number in range(TOPICS)], PARTITIONS_PER_TOPIC))
    # The response to a large creation does not wait for the logs. Each is a directory, which adds a link to its parent.
    while broker.log_dir.stat().st_nlink < PARTITIONS + TOPICS * PARTITIONS_PER_TOPIC or not select.select([admin], [], [], 0)[0]:
        beside += acknowledged(producer, to_each[:1])
        if time.perf_counter() - began > TIMEOUT_MS / 1000:
            exit("the logs were not created, or this file system does not count the links of a directory")
    return [one, each, beside], time.perf_counter() - began


def row(kinds):
    percentile = lambda times, share: sorted(times)[int(len(times) * share)]
    return "".join(f"{percentile(times, 0.5):10.2f} /{percentile(times, 0.99):6.2f} ({percentile(times, 0.99) / percentile(kinds[0], 0.99):4.1f})"
                   for times in kinds)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="each with a new broker")
    parser.add_argument("--samples", type=int, default=500)
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where brokers keep their data")
    parser.add_argument("--binary", type=Path, default=BINARY)
    options = parser.parse_args()
    print_machine(options.data)
    print("p50 / p99 in ms (p99 as a multiple of the first)\n     " + "".join(f"{name:>25}" for name in ["one partition", "one to each", "during creation"]))
    together = [[], [], []]
    for number in range(options.rounds):
        broker = Broker.start("sync", options.data, options.binary)
        try:
            kinds, created_s = measure(broker, options.samples)
        finally:
            broker.stop()
        print(f"{number + 1:5}{row(kinds)}   logs after {created_s:.1f} s", flush=True)
        together = [before + times for before, times in zip(together, kinds)]
    print(f"  all{row(together)}")


if __name__ == "__main__":
    main()
