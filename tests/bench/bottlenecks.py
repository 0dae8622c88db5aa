#!/usr/bin/env python3
"""Measures what limits the loads in which Kafka is ahead: Norn, or the disk or the client. See BENCHMARKS.md."""

import argparse
import contextlib
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from threading import Event
from typing import Any

import contenders
import load
from beside_kafka import MB, PACE, STALLED_S, throughput, topic_of, write_records
from broker import BINARY, ROOT
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType
from machine import print_machine

sys.path.append(str(ROOT / "tests/cluster"))
from volume import Limits, mounted  # noqa: E402

PAGE = 4096
SECONDS = 4
# Java's default batch has two of the 8 KB records. A producer has five requests in flight, each with one batch per partition.
BATCH_BYTES = 16_100
IN_FLIGHT = 5
METADATA_WRITES = 300


def spread(times_ms: list[float]) -> str:
    percentiles = statistics.quantiles(times_ms, n=100)
    return f"p50 {percentiles[49]:.2f} ms, p99 {percentiles[98]:.1f} ms"


@contextlib.contextmanager
def plain_fsyncs(folder: Path) -> Iterator[list[float]]:
    """Overwrites and syncs one page at the pace of a light producer, as a journal does. The list gets each delay since it was due."""
    times_ms: list[float] = []
    stop = Event()

    def run(file: int) -> None:
        due = time.monotonic()
        while not stop.wait(max(0, due - time.monotonic())):
            os.pwrite(file, bytes(PAGE), 0)
            os.fdatasync(file)
            now = time.monotonic()
            # Each record that has become due meanwhile has waited too.
            while due <= now:
                times_ms.append((now - due) * 1000)
                due += 1 / PACE

    with tempfile.TemporaryFile(dir=folder) as file, ThreadPoolExecutor(1) as thread:
        running = thread.submit(run, file.fileno())
        try:
            yield times_ms
        finally:
            stop.set()
        running.result()


def latency(options: argparse.Namespace, folder: Path) -> None:
    """Single records on three replicas: on a quiet disk, and while the kernel writes back what another process has written."""
    with contenders.norn("sync", 3, folder / "nodes", binary=options.norn) as cluster:
        for neighbour_mb in (0, 1500):
            with topic_of(cluster) as topic, open(folder / "neighbour", "wb") as neighbour:
                os.sync()
                neighbour.writelines(bytes(MB) for _ in range(neighbour_mb))
                with plain_fsyncs(folder) as plain, subprocess.Popen(["sh", "-c", "sleep 2; sync"]):
                    _, seen = load.trickle(cluster.bootstrap, topic, 1024, PACE, SECONDS)
            print(f"beside the write-back of {neighbour_mb} MB: Norn {spread(seen)}; a plain fsync {spread(plain)}")


def small_records(options: argparse.Namespace, folder: Path) -> None:
    """The CPU time that kcat and the broker need for records of 100 B."""
    path = write_records(folder / "records.txt", 100, 100)
    for mode in ("async", "sync"):
        with contenders.norn(mode, 1, folder / mode, binary=options.norn) as cluster:
            for _ in range(3):
                with topic_of(cluster) as topic:
                    client_s, broker_s = children_cpu_s(), cluster.cpu_s()
                    for row, figure in throughput(cluster, topic, 100, path):
                        used = f"kcat {children_cpu_s() - client_s:.2f} s, Norn {cluster.cpu_s() - broker_s:.2f} s"
                        print(f"{mode}: {row}: {figure:.0f}; CPU time: {used}")
                        client_s, broker_s = children_cpu_s(), cluster.cpu_s()


def children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def metadata(options: argparse.Namespace, folder: Path) -> None:
    """A request that only reads the metadata, one that only commits a change, and one that also creates logs."""
    with contenders.norn("sync", 3, folder / "nodes", binary=options.norn) as cluster, topic_of(cluster) as topic:
        admin = cluster.admin

        def with_retention(number: int) -> list[ConfigResource]:
            entry = ConfigEntry("retention.ms", str(10**9 + number), incremental_operation=AlterConfigOpType.SET)
            return [ConfigResource(ResourceType.TOPIC, topic, incremental_configs=[entry])]

        requests: dict[str, Callable[[int], dict[Any, Future[Any]]]] = {
            "a change that is only validated": lambda number: admin.incremental_alter_configs(with_retention(number), validate_only=True),
            "a committed change": lambda number: admin.incremental_alter_configs(with_retention(number)),
            "CreateTopics": lambda number: admin.create_topics([NewTopic(f"t{number}", 1, 3)]),
        }
        for name, request in requests.items():
            times_ms = []
            for number in range(METADATA_WRITES):
                began = time.monotonic()
                for response in request(number).values():
                    response.result(STALLED_S)
                times_ms.append((time.monotonic() - began) * 1000)
            print(f"{name}: {spread(times_ms)}")
    with plain_fsyncs(folder) as plain:
        time.sleep(1)
    print(f"a plain fsync: {spread(plain)}")


def volume(_options: argparse.Namespace, folder: Path) -> None:
    """An emulated cloud volume without any broker. Needs root."""
    with mounted(folder / "volume", "xfs", 2, Limits()) as device:
        for batches in (1, 3, IN_FLIGHT):
            print(f"six files, with an fsync of each after {batches} batches: {append_and_sync(device.path, batches):.0f} MB/s")

        history = [device.path / f"history-{number}" for number in range(24)]
        for path in history:
            path.write_bytes(bytes(16 * MB))
        device.remount()
        with plain_fsyncs(device.path) as plain, ThreadPoolExecutor(len(history)) as threads:
            read = sum(map(len, threads.map(Path.read_bytes, history)))
        print(f"a plain fsync beside a cold read of {read // MB} MB: {spread(plain)}")


def append_and_sync(folder: Path, batches: int) -> float:
    """MB/s of six files whose next appends wait for the fsyncs of the last ones."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(6) as threads:
        files = [stack.enter_context(tempfile.TemporaryFile(dir=folder)).fileno() for _ in range(6)]
        began = time.monotonic()
        written = 0
        while time.monotonic() < began + SECONDS:
            written += sum(os.write(file, bytes(batches * BATCH_BYTES)) for file in files)
            list(threads.map(os.fdatasync, files))
        return written / MB / (time.monotonic() - began)


LOADS = {"latency": latency, "small-records": small_records, "metadata": metadata, "volume": volume}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--norn", type=Path, default=BINARY, metavar="PROGRAM")
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the brokers keep their data")
    options = parser.parse_args()
    print_machine(options.data)
    options.data.mkdir(parents=True, exist_ok=True)
    for name in options.loads:
        with tempfile.TemporaryDirectory(dir=options.data) as folder:
            LOADS[name](options, Path(folder))


if __name__ == "__main__":
    main()
