#!/usr/bin/env python3
"""Norn on emulated cloud volumes, beside Apache Kafka with and without fsync. Needs root. See BENCHMARKS.md."""

import argparse
import contextlib
import dataclasses
import json
import os
import resource
import signal
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import contenders
import volume_operations
from beside_kafka import cell
from broker import BINARY, ROOT
from contenders import Contender
from machine import describe_machine
from volume_operations import Figures

sys.path.append(str(ROOT / "tests/cluster"))
from volume import MKFS, Limits, Volume, mounted  # noqa: E402


@dataclass(frozen=True)
class Load:
    """A run of Loads.java. `rate` is the number of records per second of all producers together."""

    producers: int = 1
    partitions: int = 100
    rate: int = 1000
    bytes: int = 8000
    linger_ms: int = 5


# The name pN-M stands for N partitions and M MB/s.
LOADS = {
    "light": Load(rate=1000, bytes=300),
    "fleet": Load(producers=50, partitions=288, rate=2000),
    "p100-40": Load(rate=5000),
    "p6-112": Load(partitions=6, rate=14_000),
    "p24-112": Load(partitions=24, rate=14_000),
    "p100-96": Load(rate=12_000),
    "p1000-56": Load(partitions=1000, rate=7000),
    "p3000-24": Load(partitions=3000, rate=3000),
}
WARM_UP = Load(partitions=20, rate=8000, bytes=4000, linger_ms=0)
COLD_READ = "cold_read"
START_AFTER_KILL = "start_after_kill"
# A restarted node needs a majority that has gone on without it.
RESTART_NODES = 3

CONTENDERS = {"kafka": "Kafka", "kafka-fsync": "Kafka with fsync", "norn": "Norn"}
FIGURES = {
    "mb_s": "MB/s",
    "p50_ms": "end to end, p50, ms",
    "p99_ms": "end to end, p99, ms",
    "cpu_us": "CPU per record, µs",
    "write_amplification": "write amplification",
    "writes_s": "writes/s per volume",
    "seconds": "duration, s",
    "probe_p50_ms": "another producer, p50, ms",
    "probe_p99_ms": "another producer, p99, ms",
    "peak_mb": "peak memory of a node, MB",
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--kafka", type=Path, default=ROOT / "target/kafka", metavar="LIBS", help="the directory with Apache Kafka's jars")
    parser.add_argument("--norn", type=Path, default=BINARY, metavar="PROGRAM", help="the build of Norn")
    parser.add_argument("--contenders", nargs="+", choices=CONTENDERS, default=list(CONTENDERS), help="the brokers to measure")
    parser.add_argument("--set", action="append", type=setting, default=[], metavar="NAME=VALUE", help="a setting of all brokers")
    parser.add_argument("--nodes", type=positive, default=1, help=f"brokers; {START_AFTER_KILL} has at least {RESTART_NODES}")
    parser.add_argument("--rounds", type=positive, default=1, help="each starts new clusters")

    loads = parser.add_argument_group("loads")
    fields = ", ".join(field.name for field in dataclasses.fields(Load))
    own_load = f"names, or loads of your own such as mine:partitions=24,rate=500, with the fields {fields}"
    loads.add_argument("--loads", nargs="+", default=[*LOADS, COLD_READ, START_AFTER_KILL], metavar="LOAD", help=own_load)
    loads.add_argument("--warm-up", type=int, default=25, metavar="SECONDS", help="of the JVMs, before the first load")
    loads.add_argument("--lead-in", type=int, default=4, metavar="SECONDS", help="the start of each load, whose latency does not count")
    loads.add_argument("--seconds", type=positive, default=11, help="the rest of each load")
    loads.add_argument("--cold-mb", type=positive, default=800, help=f"what {COLD_READ} reads")
    loads.add_argument("--missed-mb", type=positive, default=560, help=f"what the node misses in {START_AFTER_KILL}")
    loads.add_argument("--restart-partitions", type=positive, default=2000, help=f"further partitions in {START_AFTER_KILL}")

    volume = parser.add_argument_group("the volume of each node")
    volume.add_argument("--file-system", choices=MKFS, default="xfs", help="the file system")
    volume.add_argument("--gib", type=positive, help="its size, all in memory; None means 8 on one node, and 4 on more")
    volume.add_argument("--iops", type=positive, default=Limits.operations_per_s, help="operations per second")
    volume.add_argument("--mib", type=positive, default=Limits.mib_per_s, help="MiB per second")
    volume.add_argument("--latency-us", type=positive, default=Limits.latency_us, help="of each operation")

    options = parser.parse_args()
    try:
        fixed_rate = [text for text in options.loads if text not in (COLD_READ, START_AFTER_KILL)]
        options.fixed_rate = dict(map(parse_load, fixed_rate))
    except (KeyError, TypeError, ValueError) as error:
        parser.error(f"invalid load: {error}")
    if not any(options.kafka.glob("kafka-clients-*.jar")):
        parser.error(f"{options.kafka} lacks Kafka's jars: run `make kafka-libs`")
    if os.geteuid() != 0:
        parser.error("only root can mount the volumes")
    return options


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(f"{text} is not positive")
    return int(text)


def setting(text: str) -> tuple[str, str]:
    name, value = text.split("=", 1)
    return name, value


def parse_load(text: str) -> tuple[str, Load]:
    name, _, fields = text.partition(":")
    if not fields:
        return name, LOADS[name]
    return name, Load(**{field: int(value) for field, value in map(setting, fields.split(","))})


def main() -> None:
    options = parse_options()
    print_setup(options)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    _, open_files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files_max, open_files_max))

    rows: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for _ in range(options.rounds):
        for contender in options.contenders:
            for load, figures in measure(contender, options):
                print(contender, load, *(f"{name}={value:.1f}" for name, value in figures.items()), file=sys.stderr)
                for name, value in figures.items():
                    rows[f"{load}: {FIGURES[name]}"][contender].append(value)

    print(f"| | {' | '.join(CONTENDERS[contender] for contender in options.contenders)} |")
    print(f"|{' --- |' * (1 + len(options.contenders))}")
    for row, columns in rows.items():
        cells = (cell(columns[contender]) if contender in columns else "" for contender in options.contenders)
        print(f"| {row} | {' | '.join(cells)} |")


def print_setup(options: argparse.Namespace) -> None:
    if "norn" in options.contenders:
        print(subprocess.check_output([options.norn, "version"], text=True).strip())
    jar = next(options.kafka.glob("kafka-clients-*.jar"))
    print(f"Kafka {jar.stem.removeprefix('kafka-clients-')}")
    print(f"machine: {describe_machine()}")
    print(f"volume: emulated, {options.file_system}, {options.iops} operations/s, {options.mib} MiB/s, {options.latency_us} µs")
    print(f"nodes: {options.nodes}\n", flush=True)


def measure(contender: str, options: argparse.Namespace) -> Iterator[tuple[str, Figures]]:
    """One round. The loads at a fixed rate share a cluster, so that the JVMs stay warm."""
    if options.fixed_rate:
        with on_volumes(contender, options.nodes, options) as (cluster, volumes):
            yield from run_loads(cluster, volumes, options)
            yield "all loads", {"peak_mb": cluster.peak_mb()}

    if COLD_READ in options.loads:
        with on_volumes(contender, options.nodes, options) as (cluster, volumes):
            yield COLD_READ, volume_operations.cold_read(cluster, volumes, options.cold_mb)

    if START_AFTER_KILL in options.loads:
        nodes = max(options.nodes, RESTART_NODES)
        with on_volumes(contender, nodes, options) as (cluster, volumes):
            figures = volume_operations.start_after_kill(cluster, volumes, options.missed_mb, options.restart_partitions)
            yield f"{START_AFTER_KILL}, {nodes} nodes", figures


@contextlib.contextmanager
def on_volumes(contender: str, nodes: int, options: argparse.Namespace) -> Iterator[tuple[Contender, list[Volume]]]:
    limits = Limits(options.iops, options.mib, options.latency_us)
    gib = options.gib or (8 if nodes == 1 else 4)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="norn-volumes-")))
        volumes = [stack.enter_context(mounted(folder / str(node), options.file_system, gib, limits)) for node in range(1, nodes + 1)]

        settings = {"log.dirs": f"{folder}/{contenders.NODE_ID}/mount/data", **dict(options.set)}
        if contender == "kafka-fsync":
            settings["log.flush.interval.messages"] = "1"
        if contender == "norn":
            starting = contenders.norn("sync", nodes, folder / "nodes", settings, options.norn)
        else:
            starting = contenders.kafka(options.kafka, nodes, folder / "nodes", settings)
        yield stack.enter_context(starting), volumes


def run_loads(cluster: Contender, volumes: list[Volume], options: argparse.Namespace) -> Iterator[tuple[str, Figures]]:
    pids = ",".join(str(process.pid) for process in cluster.processes)
    devices = ",".join(volume.device.name for volume in volumes)
    source = Path(__file__).with_name("Loads.java")
    command = ["java", "-Xmx2g", "-cp", str(options.kafka / "*"), str(source), cluster.bootstrap, pids, devices]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as java:

        def run(topic: str, load: Load, lead_in_s: int, measured_s: int) -> Figures:
            assert java.stdout
            print(topic, *dataclasses.astuple(load), lead_in_s, measured_s, file=java.stdin, flush=True)
            line = next((line for line in java.stdout if line.startswith("{")), None)
            if line is None:
                raise SystemExit(f"the client of {cluster.name} has failed")
            return dict(json.loads(line))

        try:
            if options.warm_up > 0:
                run("warm-up", WARM_UP, 0, options.warm_up)
            for name, load in options.fixed_rate.items():
                yield name, run(name, load, options.lead_in, options.seconds)
        finally:
            java.kill()


if __name__ == "__main__":
    main()
