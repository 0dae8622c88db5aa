#!/usr/bin/env python3
"""What partitions and connections cost one node that may open only a few files. See docs/operating/sizing.md.

The requests are encoded here: with tens of thousands of partitions, a client library would be slower than the broker.
"""

import argparse
import json
import os
import resource
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from machine import print_machine

ROOT = Path(__file__).resolve().parents[2]
PARTITIONS_PER_TOPIC = 100
TOPICS_PER_CREATION = 50
SECONDS = 600
IDLE_SECONDS = 5
CONNECTIONS = 500
VALUE = b"x" * 50
PRODUCE, FETCH, API_VERSIONS, CREATE_TOPICS = 0, 1, 18, 19
# UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE and NOT_LEADER_OR_FOLLOWER: the log is not open yet.
NOT_YET = {3, 5, 6}
# The goal: this much memory for the largest size, and a start that grows at most this much faster than the partitions.
MEMORY_MB_MAX = 1000
START_GROWTH_MAX = 1.2


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=lambda text: [int(n) for n in text.split(",")], default=[5000, 50_000])
    parser.add_argument("--open-files", type=int, default=4096, help="the broker's limit")
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/norn")
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the broker keeps its data")
    parser.add_argument("--json", type=Path, default=ROOT / "target/bench.jsonl", help="results are added to this file")
    options = parser.parse_args()
    print_machine(options.data)
    if not options.binary.exists():
        raise SystemExit(f"{options.binary} is missing: make build")
    if any(count <= 0 or count % PARTITIONS_PER_TOPIC for count in options.partitions):
        raise SystemExit(f"--partitions takes multiples of {PARTITIONS_PER_TOPIC}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    columns = []
    for partitions in sorted(options.partitions):
        with tempfile.TemporaryDirectory(prefix="norn-", dir=options.data) as data:
            columns.append(measure(options.binary, Path(data), options.open_files, partitions))
        with open(options.json, "a") as out:
            print(json.dumps({"what": "partitions", "binary": str(options.binary), **columns[-1]}), file=out)
    for name in columns[0]:
        print(f"{name:<28}" + "".join(f"{column[name]:>12g}" for column in columns))
    small, large = columns[0], columns[-1]
    allowed = START_GROWTH_MAX * large["partitions"] / small["partitions"]
    print(f"most memory: {large['peak_mb']:.0f} MB (goal: {MEMORY_MB_MAX})")
    print(f"start: {large['clean_start_s'] / small['clean_start_s']:.1f} times as long (goal: {allowed:g})")


def measure(binary: Path, data: Path, open_files: int, partitions: int) -> dict[str, float]:
    """All figures of one size. A start counts until the last topic serves its records."""
    topics = [f"topic-{number:05}" for number in range(partitions // PARTITIONS_PER_TOPIC)]
    figures: dict[str, float] = {"partitions": partitions, "peak_mb": 0}

    @contextmanager
    def timed(name: str) -> Iterator[None]:
        began = time.perf_counter()
        yield
        figures[f"{name}_s"] = time.perf_counter() - began
        print(f"{partitions} partitions, {name}: {time.perf_counter() - began:.2f} s", file=sys.stderr)

    def note_peak(node: Node) -> None:
        figures["peak_mb"] = max(figures["peak_mb"], node.memory_kb("VmHWM") / 1000)
        print(f"{partitions} partitions, most memory of this process: {node.memory_kb('VmHWM') / 1000:.0f} MB", file=sys.stderr)

    def stop(node: Node, name: str) -> None:
        note_peak(node)
        with timed(name):
            node.stop()

    with Node(binary, data, open_files) as node:
        empty_kb = node.memory_kb("VmRSS")
        figures["kb_per_connection"] = connection_kb(node)
        with timed("create"):
            create(node.client, topics)
            each_topic(topics, lambda topic: fetch(node.client, topic, 0))
        with timed("first_write"):
            each_topic(topics, lambda topic: produce(node.client, topic))
        with timed("read"):
            each_topic(topics, lambda topic: fetch(node.client, topic, 1))
        figures["kb_per_partition"] = (node.memory_kb("VmRSS") - empty_kb) / partitions
        figures["open_files"] = len(os.listdir(f"/proc/{node.process.pid}/fd"))
        stop(node, "stop_written")
    with ExitStack() as stack:
        with timed("clean_start"):
            node = stack.enter_context(Node(binary, data, open_files))
            each_topic(topics[-1:], lambda topic: fetch(node.client, topic, 1))
        each_topic(topics, lambda topic: fetch(node.client, topic, 1))
        busy = node.cpu_s()
        time.sleep(IDLE_SECONDS)
        figures["idle_percent_of_a_core"] = (node.cpu_s() - busy) / IDLE_SECONDS * 100
        each_topic(topics, lambda topic: produce(node.client, topic))
        note_peak(node)
    with ExitStack() as stack:
        with timed("start_after_kill"):
            node = stack.enter_context(Node(binary, data, open_files))
            each_topic(topics[-1:], lambda topic: fetch(node.client, topic, 2))
        each_topic(topics, lambda topic: fetch(node.client, topic, 2))
        stop(node, "stop_recovered")
    return {name: round(value, 2) for name, value in figures.items()}


class Node:
    """A broker with a connection to it. Leaving the context kills it."""

    def __init__(self, binary: Path, data: Path, open_files: int):
        settings = {"listeners": "PLAINTEXT://127.0.0.1:0", "http.port": "-1", "log.dirs": f"{data}/data"}
        arguments = [argument for setting in settings.items() for argument in ("--set", "=".join(setting))]
        self.log = data / "log"
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(
                [binary, "serve", *arguments],
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files)),
            )
        address = next((line.split()[1] for line in self.process.stdout or [] if line.startswith("kafka ")), None)
        if address is None:
            raise SystemExit(f"{binary} did not start:\n{self.log.read_text()[-2000:]}")
        self.port = int(address.rpartition(":")[2])
        self.client = Client(self.port)

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *_: object) -> None:
        self.client.socket.close()
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        if self.process.wait(SECONDS) != 0 or "clean shutdown" not in self.log.read_text():
            raise SystemExit(f"the stop was not clean:\n{self.log.read_text()[-2000:]}")

    def memory_kb(self, field: str) -> int:
        status = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in status if line.startswith(f"{field}:"))

    def cpu_s(self) -> float:
        fields = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Client:
    """One connection, with one request at a time."""

    def __init__(self, port: int):
        self.socket = socket.create_connection(("127.0.0.1", port), SECONDS)

    def ask(self, api: int, version: int, body: bytes) -> bytes:
        frame = struct.pack(">hhih", api, version, 0, -1) + body
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)
        with self.socket.makefile("rb") as answer:
            return answer.read(struct.unpack(">i", answer.read(4))[0])[4:]


def connection_kb(node: Node) -> float:
    """The memory of an idle connection that has had one request."""
    before = node.memory_kb("VmRSS")
    clients = [Client(node.port) for _ in range(CONNECTIONS)]
    for client in clients:
        client.ask(API_VERSIONS, 0, b"")
    each = (node.memory_kb("VmRSS") - before) / CONNECTIONS
    for client in clients:
        client.socket.close()
    return each


def each_topic(topics: list[str], ask: Callable[[str], set[int]]) -> None:
    """Repeats the request for each topic until none of its partitions gives an error."""
    deadline = time.monotonic() + SECONDS
    for topic in topics:
        while errors := ask(topic) - {0}:
            if errors - NOT_YET or time.monotonic() > deadline:
                raise SystemExit(f"{topic}: error codes {errors}")
            time.sleep(0.02)


def create(client: Client, topics: list[str]) -> None:
    for first in range(0, len(topics), TOPICS_PER_CREATION):
        names = topics[first : first + TOPICS_PER_CREATION]
        asked = [string(name) + struct.pack(">ihii", PARTITIONS_PER_TOPIC, 1, 0, 0) for name in names]
        answer = client.ask(CREATE_TOPICS, 2, array(asked) + struct.pack(">i?", SECONDS * 1000, False))
        if answer[4:] != array([string(name) + struct.pack(">hh", 0, -1) for name in names]):
            raise SystemExit(f"the creation failed: {answer[:400]!r}")


def produce(client: Client, topic: str) -> set[int]:
    """Appends one record to each partition. Returns the error codes."""
    records = batch()
    partitions = [struct.pack(">ii", index, len(records)) + records for index in range(PARTITIONS_PER_TOPIC)]
    body = struct.pack(">hhi", -1, -1, SECONDS * 1000) + array([string(topic) + array(partitions)])
    answer = client.ask(PRODUCE, 3, body)[4 + len(string(topic)) + 4 : -4]
    return {error for _, error, _, _ in struct.iter_unpack(">ihqq", answer)}


def fetch(client: Client, topic: str, records: int) -> set[int]:
    """Reads each partition, which must have so many records. Returns the error codes."""
    partitions = [struct.pack(">iqi", index, 0, 1 << 20) for index in range(PARTITIONS_PER_TOPIC)]
    answer = client.ask(FETCH, 4, struct.pack(">iiiib", -1, 0, 0, 50 << 20, 0) + array([string(topic) + array(partitions)]))
    at, errors = 8 + len(string(topic)) + 4, set()
    for _ in range(PARTITIONS_PER_TOPIC):
        index, error, _, _, _, length = struct.unpack_from(">ihqqii", answer, at)
        start, at = at + 30, at + 30 + max(length, 0)
        if error == 0 and answer[start:at].count(VALUE) != records:
            raise SystemExit(f"{topic}-{index} has {answer[start:at].count(VALUE)} records, not {records}")
        errors.add(error)
    return errors


def batch() -> bytes:
    """A record batch with one record. Lengths in a record are zigzag varints, and below 64 here."""
    record = bytes([0, 0, 0, 1, 2 * len(VALUE)]) + VALUE + b"\0"
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + bytes([2 * len(record)]) + record
    return struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c(checked)) + checked


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 * (crc & 1))
    return crc ^ 0xFFFFFFFF


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def array(items: list[bytes]) -> bytes:
    return struct.pack(">i", len(items)) + b"".join(items)


if __name__ == "__main__":
    main()
