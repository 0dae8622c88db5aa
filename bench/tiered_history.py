#!/usr/bin/env python3
"""The requests to the object store with which a consumer reads the history of a slow partition, for one or more binaries.

The partition has a record for each 15 minutes, and each record gets an object, as with the default copy interval. The broker then
restarts with the default size of objects, so that it may merge them. The store is the default directory of a single node.
"""

import argparse
import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import contenders
from broker import BINARY, ROOT
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from contenders import Contender

TOPIC = "slow"
TOPIC_SETTINGS = {"remote.storage.enable": "true", "local.retention.ms": "1", "retention.ms": "-1"}
SETTINGS = {
    "flush.mode": "async",
    "log.retention.check.interval.ms": "500",
    "offsets.topic.num.partitions": "1",
    "remote.log.copy.interval.ms": "500",
    "remote.log.manager.task.interval.ms": "500",
}
INTERVAL_MS = 900_000
RECORDS_PER_DAY = 96
STALLED_S = 120
# Merging counts as complete once the number of objects has not changed for this long.
QUIET_S = 10


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, nargs="*", default=[BINARY], metavar="BINARY", help="the first is the baseline")
    parser.add_argument("--days", type=int, default=365)
    parser.add_argument("--record-bytes", type=int, default=100)
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the broker keeps its data; a tmpfs is quickest")
    options = parser.parse_args()
    if options.days < 1:
        parser.error("--days must be at least 1")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    values = [str(number).encode().ljust(options.record_bytes) for number in range(options.days * RECORDS_PER_DAY)]

    print("| binary | objects uploaded | objects read | seconds | requests | of the baseline |\n| --- | --- | --- | --- | --- | --- |")
    baseline = 0
    for binary in options.binaries:
        with tempfile.TemporaryDirectory(dir=options.data) as folder:
            node = Node(binary.resolve(), Path(folder).resolve() / "node")
            with node.running("--set", "internal.remote.log.object.bytes=1") as cluster:
                write(cluster, values)
                if last_value(node.local_start, STALLED_S, goal=len(values)) != len(values):
                    raise SystemExit(f"{binary} has stopped uploading")
                uploaded = node.objects()
            with node.running():
                merged = last_value(node.objects, QUIET_S)
                seconds = read(node.bootstrap, values)
                requests = node.requests()
        baseline = baseline or requests
        print(f"| {binary} | {uploaded} | {merged} | {seconds:.1f} | {requests} | {requests / baseline:.4f} |", flush=True)


class Node:
    """A broker that keeps its data and its ports across restarts."""

    def __init__(self, binary: Path, directory: Path) -> None:
        self.binary = binary
        self.directory = directory
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.http_port = probe.getsockname()[1]
            self.bootstrap, [self.file] = contenders.write_settings(1, directory, {**SETTINGS, "http.port": str(self.http_port)})

    @contextlib.contextmanager
    def running(self, *arguments: str) -> Iterator[Contender]:
        command = [str(self.binary), "serve", "--config", str(self.file), *arguments]
        with contenders.running(str(self.binary), self.bootstrap, {self.file: command}) as cluster:
            yield cluster
            # A clean stop releases the store, so the next start need not wait for a lease.
            cluster.processes[0].terminate()
            cluster.processes[0].wait(STALLED_S)

    def objects(self) -> int:
        return sum(name.endswith(".records") for _, _, names in os.walk(self.directory / "1/.remote") for name in names)

    def local_start(self) -> int:
        command = [str(self.binary), "tier", "status", TOPIC, "--json", "-b", self.bootstrap]
        status = subprocess.run(command, stdout=subprocess.PIPE, timeout=STALLED_S)
        return json.loads(status.stdout)[0]["localStart"] or 0

    def requests(self) -> int:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://127.0.0.1:{self.http_port}/metrics", timeout=STALLED_S) as response:
            return int(re.findall(r"^norn_tier_read_requests_total (\d+)", response.read().decode(), re.MULTILINE)[0])


def write(cluster: Contender, values: list[bytes]) -> None:
    """Sends each value in a batch of its own. The last one has the present time."""
    cluster.admin.create_topics([NewTopic(TOPIC, 1, 1, config=TOPIC_SETTINGS)])[TOPIC].result(STALLED_S)
    limits = {"batch.num.messages": 1, "queue.buffering.max.messages": len(values)}
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, **limits})
    first_ms = int(time.time() * 1000) - (len(values) - 1) * INTERVAL_MS
    for number, value in enumerate(values):
        producer.produce(TOPIC, value, timestamp=first_ms + number * INTERVAL_MS)
    if last_value(lambda: producer.flush(1), STALLED_S, goal=0):
        raise SystemExit("the broker has stopped accepting records")


def read(bootstrap: str, values: list[bytes]) -> float:
    """Checks each record. Returns the seconds."""
    with contextlib.closing(Consumer({"bootstrap.servers": bootstrap, "group.id": TOPIC, "enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition(TOPIC, 0, 0)])
        began = time.monotonic()
        for offset, value in enumerate(values):
            message = consumer.poll(STALLED_S)
            if message is None or message.error() or message.value() != value:
                raise SystemExit(f"the record at offset {offset} is missing or wrong")
        return time.monotonic() - began


def last_value(measure: Callable[[], int], quiet_s: float, goal: int | None = None) -> int:
    """Measures until the value has reached the goal, or has not changed for `quiet_s`."""
    value = measure()
    changed = time.monotonic()
    while value != goal and time.monotonic() < changed + quiet_s:
        time.sleep(1)
        if (latest := measure()) != value:
            value = latest
            changed = time.monotonic()
    return value


if __name__ == "__main__":
    main()
