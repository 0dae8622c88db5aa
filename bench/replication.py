#!/usr/bin/env python3
"""Produces to three replicas of six partitions: Norn beside a warm Apache Kafka, in one run. See BENCHMARKS.md."""

import argparse
import contextlib
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections import defaultdict
from pathlib import Path

import contenders
from beside_kafka import MB, STALLED_S, WARM_UP_ROUNDS, cell, write_records
from broker import BINARY, ROOT
from confluent_kafka.admin import NewTopic
from contenders import Contender
from machine import print_machine

NODES, PARTITIONS, RECORD_BYTES = 3, 6, 1024
# So much may wait for acknowledgements that the brokers are the limit, and not the round trips.
CLIENT = ["acks=all", "linger.ms=5", "queue.buffering.max.messages=500000", "queue.buffering.max.kbytes=262144"]
# For the brokers to delete the files of a round.
SETTLE_S = 2


def main() -> None:
    options = arguments()
    print_machine(options.data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    rounds: dict[str, list[tuple[float, float]]] = defaultdict(list)
    with tempfile.TemporaryDirectory(dir=options.data) as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        records = write_records(directory / "records.txt", RECORD_BYTES, options.mb)
        clusters = [stack.enter_context(contenders.kafka(options.kafka, NODES, directory / "kafka"))] if options.kafka else []
        for mode in ("async", "sync"):
            clusters.append(stack.enter_context(contenders.norn(mode, NODES, directory / mode, binary=options.norn)))
        for number in range(WARM_UP_ROUNDS + options.rounds):
            for cluster in clusters:
                figures = one_round(cluster, records)
                if number >= WARM_UP_ROUNDS:
                    rounds[cluster.name].append(figures)
    print_table(rounds)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kafka", type=Path, metavar="LIBS", help="the directory with Apache Kafka's jars; without it, only Norn runs")
    parser.add_argument("--norn", type=Path, default=BINARY, metavar="PROGRAM")
    parser.add_argument("--mb", type=int, default=600, help="millions of bytes in each round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the brokers keep their data")
    return parser.parse_args()


def one_round(cluster: Contender, records: Path) -> tuple[float, float]:
    """MB/s, and the CPU seconds of all nodes per GB. kcat fails if a record is not acknowledged."""
    topic = f"bench-{uuid.uuid4().hex[:8]}"
    cluster.admin.create_topics([NewTopic(topic, PARTITIONS, NODES)])[topic].result(STALLED_S)
    kcat = ["kcat", "-q", "-P", "-b", cluster.bootstrap, "-t", topic, *(f"-X{setting}" for setting in CLIENT)]
    # The measurement must not include the wait for the first leaders.
    for partition in range(PARTITIONS):
        subprocess.run([*kcat, "-p", str(partition)], input=b"first", check=True, timeout=STALLED_S)
    began, cpu_s = time.monotonic(), cluster.cpu_s()
    subprocess.run([*kcat, "-l", str(records)], check=True, timeout=STALLED_S)
    seconds, cpu_s = time.monotonic() - began, cluster.cpu_s() - cpu_s
    cluster.admin.delete_topics([topic])[topic].result(STALLED_S)
    time.sleep(SETTLE_S)
    os.sync()
    mb = records.stat().st_size // (RECORD_BYTES + 1) * RECORD_BYTES / MB
    return mb / seconds, cpu_s / mb * 1000


def print_table(rounds: dict[str, list[tuple[float, float]]]) -> None:
    """The ratios are those of the medians."""
    print("| | " + " | ".join(rounds) + " |\n" + "| --- " * (len(rounds) + 1) + "|")
    for at, row in enumerate(["MB/s", "CPU of all nodes, s per GB"]):
        columns = {name: [figures[at] for figures in own] for name, own in rounds.items()}
        print(f"| {row} | " + " | ".join(map(cell, columns.values())) + " |")
        if "Kafka" in columns:
            ratios = (statistics.median(column) / statistics.median(columns["Kafka"]) for column in columns.values())
            print("| as a multiple of Kafka's | " + " | ".join(f"{ratio:.2f}" for ratio in ratios) + " |")


if __name__ == "__main__":
    main()
