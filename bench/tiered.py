#!/usr/bin/env python3
"""What tiered storage costs and saves, as ratios within one run of three nodes and a MinIO server. See BENCHMARKS.md.

MinIO runs at the lowest priority, and rounds of the baseline and of tiering alternate. For memory, 100 readers each fetch another
hundredth of the tiered records, and the baseline is the cache, the copy buffer and 50 MB. A cold read fetches all tiered records, 1
MiB at a time, without decoding them. Its baseline is curl, which downloads one object after the other. Uploads yield to producers, so
a further row shows how long they need to catch up.
"""

import argparse
import contextlib
import json
import os
import re
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import contenders
import kafka
from beside_kafka import MB, STALLED_S, cell, write_records
from broker import BINARY, ROOT
from confluent_kafka.admin import NewTopic
from contenders import Contender
from machine import print_machine
from replication import CLIENT, RECORD_BYTES, SETTLE_S

sys.path.append(str(ROOT / "cluster"))
from s3_server import BUCKET, KEY_ID, REGION, SECRET, S3Server  # noqa: E402

READERS = 100
# Far below the size of the topic, so that each read is cold.
CACHE_BYTES, COPY_BUFFER_BYTES = 128 << 20, 64 << 20
SETTINGS = {
    "remote.log.cache.bytes": str(CACHE_BYTES),
    "remote.log.copy.buffer.bytes": str(COPY_BUFFER_BYTES),
    "remote.log.copy.interval.ms": "2000",
    # Each round waits until the objects of the one before have left the store.
    "remote.log.delete.delay.ms": "0",
    "follower.fetch.last.tiered.offset.enable": "true",
    "min.insync.replicas": "1",
}


def main() -> None:
    options = arguments()
    print_machine(options.data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.data)))
        objects = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.store_data or options.data)))
        store = stack.enter_context(S3Server(options.minio, objects))
        # A real store has processors of its own.
        for thread in Path(f"/proc/{store.process.pid}/task").iterdir():
            os.setpriority(os.PRIO_PROCESS, int(thread.name), 19)
        cluster = stack.enter_context(contenders.norn("sync", 3, directory / "nodes", {**store.settings, **SETTINGS}, options.norn))
        run = Run(options, cluster, store, write_records(directory / "records.txt", RECORD_BYTES, options.mb // 4))
        print("| | baseline | tiered | ratio |\n| --- | --- | --- | --- |")
        run.reads_and_moves()
        run.producers()


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minio", required=True, metavar="PROGRAM", help="`tests/scripts/minio.sh target/minio` prints one")
    parser.add_argument("--norn", type=Path, default=BINARY, metavar="PROGRAM")
    parser.add_argument("--mb", type=int, default=1200, help="the size of the partition; a round of producing has a quarter of it")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the brokers keep their data")
    parser.add_argument("--store-data", type=Path, help="the same for MinIO, at best on another disk")
    return parser.parse_args()


@dataclass
class Run:
    options: argparse.Namespace
    cluster: Contender
    store: S3Server
    records: Path

    def reads_and_moves(self) -> None:
        before = self.memory_mb("VmRSS")
        end = self.fill("tiered")
        leader, starts = self.cluster.bootstrap.split(",")[0], [end * reader // READERS for reader in range(READERS + 1)]
        Path(f"/proc/{self.cluster.processes[0].pid}/clear_refs").write_text("5")
        with ThreadPoolExecutor(READERS) as pool:
            list(pool.map(fetch, [leader] * READERS, starts, starts[1:]))
        print_row(f"growth of memory with {READERS} readers, MB", [((CACHE_BYTES + COPY_BUFFER_BYTES) / MB + 50, self.memory_mb("VmHWM") - before)])

        # It displaces what the readers have left in the cache.
        fetch(leader, 0, end)
        rounds = range(self.options.rounds)
        print_row("cold read, MB/s", [(rate(self.download), rate(lambda: fetch(leader, 0, end))) for _ in rounds])
        self.fill("plain")
        print_row("move, s", [(self.move("plain", 2 + number % 2), self.move("tiered", 2 + number % 2)) for number in rounds])
        for topic in ("plain", "tiered"):
            self.delete(topic)

    def producers(self) -> None:
        def one_round(topic: str) -> tuple[float, float]:
            self.create(topic, [1, 2, 3])
            os.sync()
            began, mb = time.monotonic(), self.produce(topic) / MB
            acknowledged = time.monotonic()
            self.await_copy(topic)
            copied = time.monotonic()
            self.delete(topic)
            return mb / (acknowledged - began), copied - acknowledged

        rounds = [(one_round(f"plain-{number}"), one_round(f"tiered-{number}")) for number in range(self.options.rounds)]
        print_row("produce, MB/s", [(plain[0], tiered[0]) for plain, tiered in rounds])
        print(f"| from the last acknowledgement to the last copy, s | | {cell([tiered[1] for _, tiered in rounds])} | |")

    def create(self, topic: str, replicas: list[int]) -> None:
        config = {"segment.bytes": str(max(1 << 20, self.options.mb * MB // 40))}
        if topic.startswith("tiered"):
            config |= {"remote.storage.enable": "true", "local.retention.bytes": str(self.options.mb * MB // 20)}
        self.cluster.admin.create_topics([NewTopic(topic, 1, replica_assignment=[replicas], config=config)])[topic].result(STALLED_S)

    def delete(self, topic: str) -> None:
        self.cluster.admin.delete_topics([topic])[topic].result(STALLED_S)
        if topic.startswith("tiered"):
            wait_until("the deletion", lambda: not self.store.records())
        # The brokers remove their files after they have responded, which must not fall into the next round.
        time.sleep(SETTLE_S)

    def produce(self, topic: str) -> int:
        """Returns the bytes. kcat fails if a record is not acknowledged."""
        kcat = ["kcat", "-q", "-P", "-b", self.cluster.bootstrap, "-t", topic, *(f"-X{setting}" for setting in CLIENT)]
        subprocess.run([*kcat, "-l", str(self.records)], check=True, timeout=STALLED_S)
        return self.records.stat().st_size

    def fill(self, topic: str) -> int:
        """Writes the partition to node 1. Returns the offset below which only the store has records."""
        self.create(topic, [1])
        for _ in range(4):
            self.produce(topic)
        return self.await_copy(topic)

    def await_copy(self, topic: str) -> int:
        """Returns the local start."""
        def status() -> dict[str, int]:
            command = [self.options.norn, "tier", "status", topic, "--json", "-b", self.cluster.bootstrap]
            return json.loads(subprocess.check_output(command, timeout=STALLED_S))[0]

        if not topic.startswith("tiered"):
            return 0
        wait_until("the copy", lambda: (now := status())["lag"] == 0 and now["localStart"] > now["end"] // 2, pause_s=0.2)
        return status()["localStart"]

    def download(self) -> int:
        """Lets curl get one object after the other on one connection. Returns the bytes."""
        curl = ["curl", "-sSf", "--noproxy", "*", "--aws-sigv4", f"aws:amz:{REGION}:s3", "-u", f"{KEY_ID}:{SECRET}",
                "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-w", "%{size_download}\n"]
        for name in self.store.records():
            curl += ["-o", os.devnull, f"http://{self.store.address}/{BUCKET}/{name}"]
        return sum(map(int, subprocess.check_output(curl, timeout=STALLED_S).split()))

    def move(self, topic: str, target: int) -> float:
        """The seconds until `target` has the only replica."""
        os.sync()
        with contextlib.closing(kafka.KafkaAdminClient(bootstrap_servers=self.cluster.bootstrap.split(","))) as admin:
            began = time.monotonic()
            if any((errors := admin.alter_partition_reassignments({kafka.TopicPartition(topic, 0): [target]})).values()):
                raise SystemExit(f"the move was refused: {errors}")
            wait_until("the move", lambda: self.cluster.admin.list_topics(topic, STALLED_S).topics[topic].partitions[0].replicas == [target])
            return time.monotonic() - began

    def memory_mb(self, field: str) -> float:
        status = Path(f"/proc/{self.cluster.processes[0].pid}/status").read_text()
        return int(re.findall(rf"{field}:\s+(\d+) kB", status)[0]) * 1024 / MB


def fetch(address: str, offset: int, end: int) -> int:
    """Reads the topic `tiered` with Fetch 4 and a consumer's default sizes. Like curl, it decodes no record. Returns the bytes."""
    host, port = address.split(":")
    partition = struct.pack(">ih6sii", 1, 6, b"tiered", 1, 0)
    total, buffer, progressed = 0, memoryview(bytearray(2 << 20)), time.monotonic()
    with socket.create_connection((host, int(port)), STALLED_S) as connection, connection.makefile("rb") as responses:
        while offset < end:
            request = struct.pack(">hhihiiiib", 1, 4, 0, -1, -1, 500, 1, 50 << 20, 0) + partition + struct.pack(">qi", offset, 1 << 20)
            connection.sendall(struct.pack(">i", len(request)) + request)
            error, size = struct.unpack(f">{12 + len(partition)}xh20xi", responses.read(38 + len(partition)))
            if error or time.monotonic() > progressed + STALLED_S:
                raise SystemExit(f"no records from offset {offset}; the error code is {error}")
            batches = buffer[:responses.readinto(buffer[:max(size, 0)])]
            while len(batches) >= 27:
                base, length, last_delta = struct.unpack_from(">qi11xi", batches)
                if 12 + length <= len(batches):
                    offset, total, progressed = base + last_delta + 1, total + 12 + length, time.monotonic()
                batches = batches[12 + length:]
    return total


def rate(transfer: Callable[[], int]) -> float:
    began = time.monotonic()
    return transfer() / MB / (time.monotonic() - began)


def wait_until(what: str, condition: Callable[[], bool], pause_s: float = 0.02) -> None:
    deadline = time.monotonic() + STALLED_S
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"{what} takes more than {STALLED_S} s")
        time.sleep(pause_s)


def print_row(name: str, rounds: list[tuple[float, float]]) -> None:
    """The ratio is that of the medians."""
    baseline, tiered = ([figures[at] for figures in rounds] for at in (0, 1))
    print(f"| {name} | {cell(baseline)} | {cell(tiered)} | {statistics.median(tiered) / statistics.median(baseline):.2f} |", flush=True)


if __name__ == "__main__":
    main()
