#!/usr/bin/env python3
"""Runs the benchmarks one after the other, and writes one report with the versions and the hardware. See BENCHMARKS.md."""

import argparse
import datetime
import os
import shlex
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from machine import describe_machine, disk_of

ROOT = Path(__file__).resolve().parents[2]
# The status with which `timeout` reports that it has stopped its command.
TIMED_OUT = 124
# After SIGINT, a script has this long to stop its brokers and unmount its volumes.
CLEAN_UP_S = 90


@dataclass(frozen=True)
class Section:
    """In `command`, {python}, {norn}, {kafka} and {data} stand for paths."""

    command: str
    timeout_s: int
    needs_root: bool = False


PATHS = "--norn {norn} --kafka {kafka} --data {data}"
VOLUMES = "{python} tests/bench/volumes.py --norn {norn} --kafka {kafka} --lead-in 3 --seconds 8"
FIXED_RATE = "light fleet p100-40 p6-112 p24-112 p100-96 p1000-56 p3000-24"
# The most important come first. Together they take about 35 minutes on two cores.
SECTIONS = {
    "everyday": Section("{python} tests/bench/everyday.py --floor --rounds 8 --warm-up 3 " + PATHS, 900),
    "busy-partitions": Section(
        "{python} tests/bench/everyday.py --floor --partitions 1000 --runs flood --seconds 4 --warm-up 4 " + PATHS, 600
    ),
    "volumes-norn": Section(f"{VOLUMES} --contenders norn --warm-up 10", 900, needs_root=True),
    "volumes-kafka": Section(f"{VOLUMES} --contenders kafka --loads {FIXED_RATE} cold_read", 900, needs_root=True),
    "volumes-kafka-fsync": Section(f"{VOLUMES} --contenders kafka-fsync --loads light p100-40", 480, needs_root=True),
    "one-partition": Section("{python} tests/bench/beside_kafka.py --nodes 1 --seconds 3 " + PATHS, 480),
    "one-partition-replicated": Section("{python} tests/bench/beside_kafka.py --nodes 3 --seconds 3 " + PATHS, 600),
    "spread": Section("{python} tests/bench/spread.py --partitions 100 1000 --seconds 1.5 --norn {norn} --data {data}", 300),
    "idle-partitions": Section("{python} tests/bench/partitions.py --partitions 5000 --binary {norn} --data {data}", 300),
    "outages": Section(
        "env NORN_TEST_BINARY={norn} {python} tests/cluster/outages.py --starts 0 --restarts 2 --kills 5 --freezes 2 --mixed 0 --wide 0 "
        "--data {data}",
        480,
    ),
    "transactions": Section("{python} tests/bench/transactions.py --seconds 2 --warm-up 15 " + PATHS, 300),
    "share": Section("{python} tests/bench/share.py --nodes 1 --records 500000 " + PATHS, 300),
    "recompression": Section("{python} tests/bench/recompression.py " + PATHS, 600),
    "tls": Section("{python} tests/bench/security.py tls --rounds 3 " + PATHS, 300),
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sections", nargs="+", choices=SECTIONS, default=list(SECTIONS), metavar="NAME", help="run only these")
    parser.add_argument("--list", action="store_true", help="print the sections with their commands, and run none")
    parser.add_argument("--report", type=Path, default=ROOT / "target/bench/report.md", help="is replaced; the logs go beside it")
    parser.add_argument("--norn", type=Path, default=ROOT / "target/release/norn", metavar="PROGRAM")
    parser.add_argument("--kafka", type=Path, default=ROOT / "target/kafka", metavar="LIBS", help="the directory with Apache Kafka's jars")
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the brokers keep their data")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    if options.list:
        for name in options.sections:
            print(f"{name}: {shlex.join(command_of(SECTIONS[name], options))}")
        return

    text = heading(options)
    options.report.parent.mkdir(parents=True, exist_ok=True)
    failed = []
    with open(options.report, "w") as report:
        print(text, file=report, flush=True)
        for name in options.sections:
            print(f"{time.strftime('%H:%M:%S')} {name}", flush=True)
            has_passed, text = run(name, options)
            print(text, file=report, flush=True)
            if not has_passed:
                failed.append(name)
    print(f"The report is {options.report}")
    if failed:
        raise SystemExit(f"These sections failed: {' '.join(failed)}")


def heading(options: argparse.Namespace) -> str:
    jar = next(options.kafka.glob("kafka-clients-*.jar"), None)
    if jar is None:
        raise SystemExit(f"{options.kafka} lacks Kafka's jars: run `make kafka-libs`")
    if not options.norn.is_file():
        raise SystemExit(f"{options.norn} is missing: run `make build`")
    facts = [
        subprocess.check_output([options.norn.absolute(), "version"], text=True).strip(),
        f"Apache Kafka {jar.stem.removeprefix('kafka-clients-')}",
        f"machine: {describe_machine()}",
        f"data: {disk_of(options.data)}",
        f"date: {datetime.datetime.now(datetime.UTC):%Y-%m-%d %H:%M} UTC",
    ]
    return "# Benchmark report\n\n" + "".join(f"- {fact}\n" for fact in facts)


def command_of(section: Section, options: argparse.Namespace) -> list[str]:
    """The command runs in the root of the tree, so paths within the tree are relative."""
    paths = {"python": Path(sys.executable), "norn": options.norn, "kafka": options.kafka, "data": options.data}
    texts = {name: str(path.absolute()).removeprefix(f"{ROOT}/") for name, path in paths.items()}
    return [word.format(**texts) for word in shlex.split(section.command)]


def run(name: str, options: argparse.Namespace) -> tuple[bool, str]:
    """Returns whether the section has passed, and its part of the report."""
    section = SECTIONS[name]
    command = command_of(section, options)
    # Only root may signal a root process, so `timeout` runs under sudo. It signals the script alone, which then cleans up in order.
    sudo = ["sudo", "PYTHONDONTWRITEBYTECODE=1"] if section.needs_root and os.geteuid() != 0 else []
    timeout = ["timeout", "--foreground", "--signal=INT", f"--kill-after={CLEAN_UP_S}", str(section.timeout_s)]
    log = options.report.with_name(f"{options.report.stem}-{name}.log")

    # Otherwise the previous section's data would be written during this one.
    os.sync()
    began = time.monotonic()
    # A pipe would stay open as long as any process that the script has left behind.
    with open(log, "w") as errors, tempfile.TemporaryFile("w+", errors="replace") as output:
        # `env` turns a missing program into a status and a line in the log.
        status = subprocess.call(["env", *sudo, *timeout, *command], cwd=ROOT, stdout=output, stderr=errors)
        output.seek(0)
        printed = output.read().strip()

    failure = "a timeout" if status == TIMED_OUT else f"status {status}"
    outcome = f"**Failed** with {failure} (see `{log.name}`) after" if status else "Took"
    return status == 0, f"## {name}\n\n    {shlex.join(command)}\n\n{outcome} {time.monotonic() - began:.0f} s.\n\n```\n{printed}\n```\n"


if __name__ == "__main__":
    main()
