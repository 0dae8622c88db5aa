#!/usr/bin/env python3
"""Everyday traffic on three nodes: many partitions, small batches and Java's defaults, beside a warm Apache Kafka. See BENCHMARKS.md."""

import argparse
import contextlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import contenders
from beside_kafka import cell
from broker import ROOT
from contenders import Contender
from machine import print_machine

Figures = dict[str, float]
# The figure of each round, by the row of the table.
Column = dict[str, list[float]]
# Starts a cluster in a directory that does not exist yet.
Start = Callable[[Path], contextlib.AbstractContextManager[Contender]]

NODES = 3
FLOOR = "floor"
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
    parser.add_argument("--beside", type=Path, metavar="PROGRAM", help="another build of Norn to compare with, in alternating rounds")
    parser.add_argument("--floor", action="store_true", help="also flood floor.c, the least that any broker must do; needs liblz4-dev")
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
    options = parser.parse_args(arguments)
    if options.floor and "flood" not in options.runs:
        parser.error("--floor needs the run `flood`")
    if options.floor and (options.flush_mode != "sync" or options.compression not in ("none", "lz4")):
        parser.error("--floor needs `--flush-mode sync`, and `--compression` none or lz4")
    return options


def main() -> None:
    options = parse_options()
    print_machine(options.data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    columns: dict[str, Column] = {}
    # Kafka's JVMs work in the background, so Kafka has the machine to itself.
    if options.only != "norn":
        columns |= measure({"Kafka": partial(contenders.kafka, options.kafka, NODES)}, KAFKA_WARM_UP, options)
    starts: dict[str, Start] = {}
    if options.only != "kafka":
        if options.beside:
            starts["beside"] = partial(contenders.norn, options.flush_mode, NODES, binary=options.beside)
        starts["Norn"] = partial(contenders.norn, options.flush_mode, NODES, binary=options.norn)
    if options.floor:
        starts[FLOOR] = partial(contenders.floor, options.partitions)
    if starts:
        columns |= measure(starts, options.warm_up, options)
    if "beside" in columns:
        print(f"beside: {options.beside}\n")
    print_table(columns)


def measure(starts: dict[str, Start], warm_up: int, options: argparse.Namespace) -> dict[str, Column]:
    """The machine's speed drifts, so all clusters and their clients are up at once, and take turns within each round."""
    columns: dict[str, Column] = {name: {} for name in starts}
    kinds = {name: ["flood"] if name == FLOOR else options.runs for name in starts}
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.data)))
        stack.enter_context(slow_syncs(options.slow_syncs, folder))
        clusters, runs = {}, {}
        for name, start in starts.items():
            clusters[name] = stack.enter_context(start(folder / name))
            # The log must tell two builds of Norn apart.
            clusters[name].name = name
            runs[name] = stack.enter_context(client(clusters[name], argparse.Namespace(**vars(options) | {"runs": kinds[name]})))

        for number in range(warm_up + options.rounds):
            # Otherwise a steady drift would favor the same cluster in each round.
            order = list(reversed(starts) if number % 2 else starts)
            turns = [(kind, name) for kind in options.runs for name in order if kind in kinds[name]]
            for kind, name in turns:
                figures = runs[name](kind)
                if number >= warm_up:
                    for figure, value in figures.items():
                        columns[name].setdefault(f"{kind}: {FIGURES[figure]}", []).append(value)

        for name in starts.keys() - {FLOOR}:
            columns[name]["peak memory of a node, MB"] = [clusters[name].peak_mb()]
    return columns


def print_table(columns: dict[str, Column]) -> None:
    texts = {name: {row: cell(figures) for row, figures in column.items()} for name, column in columns.items()}
    if "beside" in columns:
        texts["Norn / beside"] = {row: median_ratio(figures, columns["beside"][row]) for row, figures in columns["Norn"].items()}
    print(f"| | {' | '.join(texts)} |\n|{' --- |' * (1 + len(texts))}")
    for row in next(iter(texts.values())):
        print(f"| {row} | {' | '.join(column.get(row, '') for column in texts.values())} |")


def median_ratio(figures: list[float], bases: list[float]) -> str:
    """The drift cancels out within a round. A round whose base is 0, as on a disk that counts no flushes, has no ratio."""
    ratios = [figure / base for figure, base in zip(figures, bases, strict=True) if base]
    return f"{statistics.median(ratios):.3f}" if ratios else ""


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

        def next_line() -> str:
            assert java.stdout
            line = next((line for line in java.stdout if line.startswith("{")), None)
            if line is None:
                raise SystemExit(f"the client of {cluster.name} has failed")
            return line

        def run(kind: str) -> Figures:
            print(kind, file=java.stdin, flush=True)
            line = next_line()
            print(cluster.name, kind, line, end="", file=sys.stderr)
            return dict(json.loads(line))

        try:
            # A client that is still starting would disturb the run of another cluster.
            next_line()
            yield run
        finally:
            java.kill()


if __name__ == "__main__":
    main()
