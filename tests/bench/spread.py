#!/usr/bin/env python3
"""Batches of one size, spread over more and more partitions of three nodes. See BENCHMARKS.md.

A client library makes its batches smaller as partitions grow, which hides how the brokers scale. So this sends prepared requests.
"""

import argparse
import itertools
import os
import signal
import socket
import struct
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from io import BufferedReader
from pathlib import Path

import contenders
from beside_kafka import STALLED_S, cell
from broker import BINARY, ROOT
from confluent_kafka.admin import NewTopic
from contenders import Contender
from everyday import NODES, slow_syncs
from kafka.record.default_records import DefaultRecordBatchBuilder
from latency import PRODUCE, TIMEOUT_MS, request, string
from machine import print_machine

TOPIC = "spread"
NOT_LEADER_OR_FOLLOWER = 6
# The defaults of Java's producer.
IN_FLIGHT, REQUEST_BYTES = 5, 1 << 20


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--norn", type=Path, default=BINARY, metavar="PROGRAM")
    parser.add_argument("--partitions", type=int, nargs="+", default=[100, 1000, 10_000])
    parser.add_argument("--bytes", type=int, nargs="+", default=[300, 8000], help="of the one record in a batch")
    parser.add_argument("--slow-syncs", type=int, default=2, metavar="MS", help="how much longer a sync takes for the last column")
    parser.add_argument("--seconds", type=float, default=2, help="length of a round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the brokers keep their data")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    print_machine(options.data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    print("| partitions | bytes | batches a second | CPU for a batch, µs | batches a second with slow syncs |\n| --- | --- | --- | --- | --- |")
    for partitions in options.partitions:
        with (
            tempfile.TemporaryDirectory(dir=options.data) as folder,
            slow_syncs(options.slow_syncs, Path(folder)) as set_slow,
            contenders.norn("sync", NODES, Path(folder) / "nodes", binary=options.norn) as cluster,
        ):
            set_slow(False)
            led = create_topic(cluster, partitions)
            for size in options.bytes:
                requests = {address: encode(own, size) for address, own in led.items()}
                # The first write to each log waits for its creation.
                one_round(cluster, requests, 0)
                rates, costs = zip(*(one_round(cluster, requests, options.seconds) for _ in range(options.rounds)), strict=True)
                set_slow(True)
                slow = [one_round(cluster, requests, options.seconds)[0] for _ in range(options.rounds)]
                set_slow(False)
                print(f"| {partitions:,} | {size:,} | {cell(list(rates))} | {cell(list(costs))} | {cell(slow)} |", flush=True)
        os.sync()


def create_topic(cluster: Contender, partitions: int) -> dict[str, list[int]]:
    """Returns the partitions that each address leads."""
    cluster.admin.create_topics([NewTopic(TOPIC, partitions, NODES)])[TOPIC].result(STALLED_S)
    addresses = cluster.bootstrap.split(",")
    led: dict[str, list[int]] = {}
    for partition in cluster.admin.list_topics(TOPIC, STALLED_S).topics[TOPIC].partitions.values():
        led.setdefault(addresses[partition.leader - 1], []).append(partition.id)
    return led


def encode(partitions: list[int], size: int) -> list[bytes]:
    """Produce requests with `acks=all`, which together have one batch for each partition."""
    builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, REQUEST_BYTES)
    builder.append(0, None, None, os.urandom(size), [])
    batch = builder.build()
    entries, width = [struct.pack(">ii", partition, len(batch)) + batch for partition in partitions], max(1, REQUEST_BYTES // len(batch))
    head = struct.pack(">hhii", -1, -1, TIMEOUT_MS, 1) + string(TOPIC)
    groups = (entries[at:at + width] for at in range(0, len(entries), width))
    return [request(PRODUCE, 3, head + struct.pack(">i", len(group)) + b"".join(group)) for group in groups]


def one_round(cluster: Contender, requests: dict[str, list[bytes]], seconds: float) -> tuple[float, float]:
    """Batches a second, and the microseconds of CPU time that one takes on all nodes."""
    began, cpu_s = time.monotonic(), cluster.cpu_s()
    with ThreadPoolExecutor(NODES) as pool:
        batches = sum(pool.map(flood, requests, requests.values(), itertools.repeat(began + seconds)))
    return batches / (time.monotonic() - began), (cluster.cpu_s() - cpu_s) * 1e6 / batches


def flood(address: str, requests: list[bytes], until: float) -> int:
    """Sends the requests in turn, each at least once. Returns the number of acknowledged batches."""
    host, port = address.split(":")
    sent = batches = 0
    with socket.create_connection((host, int(port)), STALLED_S) as connection, connection.makefile("rb") as responses:
        while sent < len(requests) or time.monotonic() < until:
            if sent >= IN_FLIGHT:
                batches += read_response(responses)
            connection.sendall(requests[sent % len(requests)])
            sent += 1
        return batches + sum(read_response(responses) for _ in range(min(sent, IN_FLIGHT)))


def read_response(responses: BufferedReader) -> int:
    """Returns the number of its acknowledged batches. An overloaded node may have handed over some partitions."""
    body = responses.read(int.from_bytes(responses.read(4), "big"))
    errors = [error for (error,) in struct.iter_unpack(">4xh16x", body[12 + len(string(TOPIC)):-4])]
    if not errors or set(errors) - {0, NOT_LEADER_OR_FOLLOWER}:
        raise SystemExit(f"a request has failed, with the error codes {sorted(set(errors))}")
    return errors.count(0)


if __name__ == "__main__":
    main()
