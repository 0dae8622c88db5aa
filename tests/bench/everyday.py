#!/usr/bin/env python3
"""Everyday traffic on three nodes: many partitions, small batches and Java's defaults, beside a warm Apache Kafka. See BENCHMARKS.md."""

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import contenders
from beside_kafka import cell
from broker import ROOT
from contenders import Contender
from machine import print_machine

Figures = dict[str, float]

NODES = 3
# Kafka's JVMs need seven rounds to compile their code. Beside Norn, only the client's JVM has to.
KAFKA_WARM_UP = 7
FIGURES = {
    "records_s": "records a second",
    "p50_ms": "end to end, p50, ms",
    "p99_ms": "end to end, p99, ms",
    "cpu_us": "CPU for a record, µs",
    "disk_bytes": "disk bytes for a record",
    "flushes": "flushes for 1,000 records",
}


def parse_options(arguments: list[str] | None = None) -> argparse.Namespace:
    parser = contenders.parser(__doc__)
    parser.add_argument("--beside", type=Path, metavar="PROGRAM", help="another build of Norn to compare with")
    parser.add_argument("--partitions", type=int, default=100)
    parser.add_argument("--slow-syncs", type=int, default=0, metavar="MS", help="let each sync take so much longer")
    parser.add_argument("--flush-mode", choices=["sync", "async"], default="sync")
    parser.add_argument("--compression", choices=["none", "gzip", "snappy", "lz4", "zstd"], default="lz4")
    parser.add_argument("--buffer", type=int, default=32, metavar="MIB", help="the producer's buffer.memory")
    parser.add_argument("--rate", type=int, default=1000, help="records a second in a steady run")
    parser.add_argument("--runs", nargs="+", choices=["flood", "steady"], default=["flood", "steady"], help="the runs of a round")
    parser.add_argument("--seconds", type=int, default=6, help="length of a run")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--warm-up", type=int, default=2, metavar="ROUNDS", help=f"for Norn's client; Kafka gets {KAFKA_WARM_UP}")
    return parser.parse_args(arguments)


def main() -> None:
    options = parse_options()
    print_machine(options.data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    columns = {}
    for name, binary in [("Kafka", None), (str(options.beside), options.beside), ("Norn", options.norn)]:
        is_wanted = options.only != "norn" if name == "Kafka" else binary and options.only != "kafka"
        if is_wanted:
            with tempfile.TemporaryDirectory(dir=options.data) as folder:
                columns[name] = measure(binary, Path(folder), options)
    print(f"| | {' | '.join(columns)} |\n|{' --- |' * (1 + len(columns))}")
    for row in next(iter(columns.values())):
        print(f"| {row} | {' | '.join(cell(column[row]) for column in columns.values())} |")


def measure(binary: Path | None, folder: Path, options: argparse.Namespace) -> dict[str, list[float]]:
    """The figures of each round, for a build of Norn or else for Kafka. The cluster has the machine to itself."""
    if binary:
        starting, warm_up = contenders.norn(options.flush_mode, NODES, folder / "nodes", binary=binary), options.warm_up
    else:
        starting, warm_up = contenders.kafka(options.kafka, NODES, folder / "nodes"), KAFKA_WARM_UP
    rows: dict[str, list[float]] = {}
    with slow_syncs(options.slow_syncs, folder), starting as cluster, client(cluster, options) as run:
        for kind in options.runs * warm_up:
            run(kind)
        for kind in options.runs * options.rounds:
            for figure, value in run(kind).items():
                rows.setdefault(f"{kind}: {FIGURES[figure]}", []).append(value)
        return {**rows, "peak memory of a node, MB": [cluster.peak_mb()]}


@contextlib.contextmanager
def slow_syncs(ms: int, folder: Path) -> Iterator[Callable[[bool], object]]:
    """Slows down the syncs of the processes that start within the block. Gives a function that switches the delay off and on."""
    library, control, before = folder / "slow_disk.so", folder / "delay", dict(os.environ)
    if ms:
        subprocess.run(["cc", "-std=c23", "-shared", "-fPIC", "-o", library, ROOT / "tests/cluster/slow_disk.c"], check=True)
        control.write_text(str(-ms))
        os.environ.update(LD_PRELOAD=str(library), NORN_TEST_SLOW_DISK=str(control))
    try:
        yield lambda is_on: control.write_text(str(-ms if is_on else 1))
    finally:
        os.environ.clear()
        os.environ.update(before)


@contextlib.contextmanager
def client(cluster: Contender, options: argparse.Namespace) -> Iterator[Callable[[str], Figures]]:
    """Starts Everyday.java, and gives a function that makes one run."""
    properties = {name: getattr(options, name) for name in ("partitions", "compression", "rate", "seconds")}
    properties |= {"buffer": options.buffer << 20, "runs": ",".join(set(options.runs))}
    command = ["java", "-cp", str(options.kafka / "*"), *(f"-D{name}={value}" for name, value in properties.items())]
    command += [str(Path(__file__).with_name("Everyday.java")), cluster.bootstrap, *(str(node.pid) for node in cluster.processes)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:

        def run(kind: str) -> Figures:
            assert java.stdout
            print(kind, file=java.stdin, flush=True)
            line = next((line for line in java.stdout if line.startswith("{")), None)
            if line is None:
                raise SystemExit(f"the client of {cluster.name} has failed")
            print(cluster.name, kind, line, end="", file=sys.stderr)
            return dict(json.loads(line))

        try:
            yield run
        finally:
            java.kill()


if __name__ == "__main__":
    main()
