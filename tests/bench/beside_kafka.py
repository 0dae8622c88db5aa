#!/usr/bin/env python3
"""Norn beside a warm Apache Kafka: the same clients against each in turn, in one run. See BENCHMARKS.md."""

import argparse
import base64
import contextlib
import itertools
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

import contenders
import load
from broker import BINARY, ROOT
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from contenders import Contender
from machine import print_machine

MB = 1_000_000
# Record sizes in bytes, with the millions of bytes that are sent in them.
VOLUMES = {1024: 512, 100: 100}
WARM_UP_ROUNDS = 2
# Single records a second. Java compiles a method after some ten thousand calls, so the warm-up sends more.
PACE, WARM_UP_PACE = 200, 2000
STALLED_S = 120

Figures = Iterator[tuple[str, float]]


def main() -> None:
    options = arguments()
    print_machine(options.data)
    if not options.norn.exists():
        raise SystemExit(f"{options.norn} is missing: make build")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.data) as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        inputs = {size: write_records(directory / f"{size}.txt", size, mb) for size, mb in VOLUMES.items()}
        clusters = [stack.enter_context(contenders.kafka(options.kafka, options.nodes, directory / "kafka"))]
        for mode in ("async", "sync"):
            clusters.append(stack.enter_context(contenders.norn(mode, options.nodes, directory / mode, binary=options.norn)))
        for _ in range(WARM_UP_ROUNDS):
            list(one_round(clusters[0], inputs, WARM_UP_PACE, options.seconds))
        rows: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
        runs = [(cluster, one_round(cluster, inputs, PACE, options.seconds)) for _ in range(options.rounds) for cluster in clusters]
        for cluster, figures in runs + [(cluster, last_round(cluster)) for cluster in clusters]:
            for row, figure in figures:
                rows[row][cluster.name].append(figure)
    print_table(clusters, rows)


def print_table(clusters: list[Contender], rows: dict[str, dict[str, list[float]]]) -> None:
    """Each row has the figures of each cluster, by its name."""
    print("| | " + " | ".join(cluster.name for cluster in clusters) + " |\n" + "| --- " * (len(clusters) + 1) + "|")
    for row, cells in rows.items():
        print(f"| {row} | " + " | ".join(cell(cells[cluster.name]) for cluster in clusters) + " |")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kafka", type=Path, required=True, metavar="LIBS", help="the directory with Apache Kafka's jars")
    parser.add_argument("--norn", type=Path, default=BINARY, metavar="PROGRAM")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1, help="also the replication factor")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=5, help="length of each run of single records")
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the brokers keep their data")
    return parser.parse_args()


def cell(figures: list[float]) -> str:
    """The median, and the range if there are several figures."""
    median, least, most = (f"{it:,.0f}" if it >= 100 else f"{it:.3g}" for it in (statistics.median(figures), min(figures), max(figures)))
    return median if len(figures) == 1 else f"{median} ({least} to {most})"


def write_records(path: Path, size: int, mb: int) -> Path:
    """A file with one record a line."""
    dice = random.Random(size)
    block = b"".join(base64.b64encode(dice.randbytes(size))[:size] + b"\n" for _ in range(MB // size))
    with open(path, "wb") as file:
        file.writelines(itertools.repeat(block, mb))
    return path


@contextlib.contextmanager
def topic_of(cluster: Contender) -> Iterator[str]:
    name = f"bench-{uuid.uuid4().hex[:8]}"
    cluster.admin.create_topics([NewTopic(name, 1, len(cluster.processes))])[name].result(STALLED_S)
    yield name
    cluster.admin.delete_topics([name])[name].result(STALLED_S)


def one_round(cluster: Contender, inputs: dict[int, Path], pace: int, seconds: int) -> Figures:
    for size, path in inputs.items():
        with topic_of(cluster) as topic:
            yield from throughput(cluster, topic, size, path)
    with topic_of(cluster) as topic:
        _, seen = load.trickle(cluster.bootstrap, topic, 1024, pace, seconds)
    if len(seen) < pace * seconds:
        raise SystemExit(f"{cluster.name}: only {len(seen)} of {pace * seconds} single records were read")
    percentiles = statistics.quantiles(seen, n=100)
    yield "end to end, p50, ms", percentiles[49]
    yield "end to end, p99, ms", percentiles[98]


def throughput(cluster: Contender, topic: str, size: int, path: Path, client: Sequence[str] = ()) -> Figures:
    """kcat fails if a record is not acknowledged, and does not end before it has read all. `client` has further settings for it."""
    count = path.stat().st_size // (size + 1)
    kcat = ["kcat", "-q", "-b", cluster.bootstrap, "-t", topic, "-p", "0", *(f"-X{setting}" for setting in client)]
    # The measurement must not include the wait for the first leader.
    subprocess.run([*kcat, "-P"], input=b"first", check=True, timeout=STALLED_S)
    commands = {
        "produce": [*kcat, "-P", "-X", "acks=all", "-X", "batch.size=900000", "-l", str(path)],
        "consume": [*kcat, "-C", "-o", "1", "-c", str(count), "-X", "queued.max.messages.kbytes=1000000", "-X", "queued.min.messages=2000000"],
    }
    for what, command in commands.items():
        began, cpu_s = time.monotonic(), cluster.cpu_s()
        subprocess.run(command, check=True, timeout=STALLED_S, stdout=subprocess.DEVNULL)
        yield f"{what} {size} B, MB/s", count * size / MB / (time.monotonic() - began)
        if size == max(VOLUMES):
            yield f"{what} {size} B, CPU s per GB", (cluster.cpu_s() - cpu_s) / (count * size / 1e9)


def last_round(cluster: Contender) -> Figures:
    """What can be measured only once. The cluster ends with it."""
    yield "peak memory of a node, MB", cluster.peak_mb()
    if len(cluster.processes) > 1:
        with topic_of(cluster) as topic:
            yield "wait after kill -9 of the leader, s", failover(cluster, topic)
    for process in cluster.processes:
        process.kill()


def failover(cluster: Contender, topic: str) -> float:
    """The time from the leader's end to the next acknowledgement."""
    errors: list[object] = []
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all", "log_level": 0, **load.AT_ONCE})
    producer.produce(topic, b"before")
    producer.flush(STALLED_S)
    leader = cluster.processes[producer.list_topics(topic, STALLED_S).topics[topic].partitions[0].leader - 1]
    began = time.monotonic()
    leader.kill()
    leader.wait()
    producer.produce(topic, b"after", on_delivery=lambda error, _: errors.append(error))
    while not errors and time.monotonic() < began + STALLED_S:
        producer.poll(0.005)
    if errors != [None]:
        raise SystemExit(f"{cluster.name}: no acknowledgement after the leader's end: {errors}")
    return time.monotonic() - began


if __name__ == "__main__":
    main()
