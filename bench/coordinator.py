#!/usr/bin/env python3
"""How soon a group's coordinator answers after its node is killed amid commits, with default settings. See BENCHMARKS.md."""

import argparse
import contextlib
import signal
import socket
import struct
import sys
import tempfile
import time
from pathlib import Path

import contenders
from beside_kafka import MB, STALLED_S
from broker import BINARY, ROOT
from confluent_kafka.admin import NewTopic
from contenders import Contender
from machine import print_machine

TOPIC, GROUP = "committed", "committer"
OFFSET_COMMIT, OFFSET_FETCH, FIND_COORDINATOR = 8, 9, 10
# Requests without an answer. Each commits all partitions.
WINDOW = 4
POLL_S = 0.005


class UnavailableError(Exception):
    """The broker has answered with an error."""


class Connection:
    """Speaks the protocol itself: a client library would add its own backoff to the measured time."""

    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), STALLED_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader = self.socket.makefile("rb")

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, key: int, version: int, body: bytes) -> None:
        self.socket.sendall(struct.pack(">ihhih", 10 + len(body), key, version, 0, -1) + body)

    def receive(self) -> bytes:
        length = self.reader.read(4)
        if len(length) < 4:
            raise ConnectionResetError
        return self.reader.read(int.from_bytes(length, "big"))[4:]

    def send_commit(self, partitions: int, offset: int) -> None:
        offsets = b"".join(struct.pack(">iqh", partition, offset, 0) for partition in range(partitions))
        self.send(OFFSET_COMMIT, 2, text(GROUP) + struct.pack(">ihq", -1, 0, -1) + one_topic(partitions) + offsets)

    def receive_commit(self, partitions: int) -> None:
        if any(error for _, error in struct.iter_unpack(">ih", self.receive()[len(one_topic(partitions)) :])):
            raise UnavailableError

    def lowest_offset(self, partitions: int) -> int:
        self.send(OFFSET_FETCH, 1, text(GROUP) + one_topic(partitions) + struct.pack(f">{partitions}i", *range(partitions)))
        found = list(struct.iter_unpack(">iqhh", self.receive()[len(one_topic(partitions)) :]))
        if any(error for *_, error in found):
            raise UnavailableError
        return int(min(offset for _, offset, _, _ in found))


def text(value: str) -> bytes:
    return struct.pack(">h", len(value)) + value.encode()


def one_topic(partitions: int) -> bytes:
    return struct.pack(">i", 1) + text(TOPIC) + struct.pack(">i", partitions)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kafka", type=Path, metavar="LIBS", help="the directory with Apache Kafka's jars, to measure it too")
    parser.add_argument("--commits", type=int, default=10_000_000, help="committed offsets before the kill")
    parser.add_argument("--partitions", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=3, help="each has a new cluster")
    parser.add_argument("--binary", type=Path, default=BINARY)
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the brokers keep their data")
    options = parser.parse_args()
    print_machine(options.data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    print("| | commits/s | `__consumer_offsets` of a node, MB | new coordinator named, s | offsets answered, s |\n" + "| --- " * 5 + "|")
    for name in ["kafka"] * bool(options.kafka) + ["sync"] * options.runs:
        with tempfile.TemporaryDirectory(dir=options.data) as folder:
            directory = Path(folder) / name
            norn = contenders.norn(name, 3, directory, binary=options.binary)
            with contenders.kafka(options.kafka, 3, directory) if name == "kafka" else norn as cluster:
                print(measure(cluster, directory, options.partitions, options.commits // options.partitions), flush=True)


def measure(cluster: Contender, directory: Path, partitions: int, requests: int) -> str:
    cluster.admin.create_topics([NewTopic(TOPIC, partitions, 3)])[TOPIC].result(STALLED_S)
    addresses = cluster.bootstrap.split(",")
    coordinator, _, _ = wait_for_offsets(addresses, partitions)
    with contextlib.closing(Connection(coordinator)) as connection:
        began = time.monotonic()
        for offset in range(1, requests + WINDOW):
            connection.send_commit(partitions, offset)
            if offset >= WINDOW:
                connection.receive_commit(partitions)
        killed_at = time.monotonic()
        node = addresses.index(coordinator)
        cluster.processes[node].kill()
    addresses.remove(coordinator)
    _, named_at, lowest = wait_for_offsets(addresses, partitions)
    answered_at = time.monotonic()
    if lowest < requests:
        raise SystemExit(f"{cluster.name}: offset {requests} was committed, and the new coordinator has {lowest}")
    size = sum(file.stat().st_size for file in (directory / str(node + 1)).glob("__consumer_offsets-*/*.log"))
    rate = requests * partitions / (killed_at - began)
    return f"| {cluster.name} | {rate:,.0f} | {size / MB:.1f} | {named_at - killed_at:.2f} | {answered_at - killed_at:.2f} |"


def wait_for_offsets(addresses: list[str], partitions: int) -> tuple[str, float, int]:
    """The coordinator among `addresses` once it answers, the time when it was first named, and the lowest offset of the group."""
    deadline, named_at = time.monotonic() + STALLED_S, None
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, UnavailableError):
            if (coordinator := find_coordinator(addresses[0])) in addresses:
                named_at = named_at or time.monotonic()
                with contextlib.closing(Connection(coordinator)) as connection:
                    return coordinator, named_at, connection.lowest_offset(partitions)
        time.sleep(POLL_S)
    raise SystemExit(f"no coordinator answers within {STALLED_S} s")


def find_coordinator(address: str) -> str:
    with contextlib.closing(Connection(address)) as connection:
        connection.send(FIND_COORDINATOR, 0, text(GROUP))
        answer = connection.receive()
    if answer[:2] != bytes(2):
        raise UnavailableError
    return f"{answer[8:-4].decode()}:{int.from_bytes(answer[-4:], 'big')}"


if __name__ == "__main__":
    main()
