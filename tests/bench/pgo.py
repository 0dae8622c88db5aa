#!/usr/bin/env python3
"""Builds the broker with profile-guided optimisation (PGO), into target/pgo/norn.

The first build counts its branches while three nodes serve the loads of the benchmarks. The second is optimised for those counts.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import beside_kafka
import contenders
import everyday
import spread
from broker import ROOT
from contenders import Contender

sys.path.append(str(ROOT / "sim/coverage"))
from report import llvm_tool

OUT = ROOT / "target/pgo"
NODES = 3


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kafka", type=Path, required=True, metavar="LIBS", help="the directory with Apache Kafka's jars")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    # Only the compiler gets this variable: a broker would take it for an unknown setting.
    stamp = {"NORN_COMMIT": os.environ.pop("NORN_COMMIT")} if "NORN_COMMIT" in os.environ else {}
    profdata = llvm_tool("llvm-profdata")

    instrumented = build("-Cprofile-generate", stamp)
    with tempfile.TemporaryDirectory(dir=OUT) as folder:
        counts = train(instrumented, options.kafka, Path(folder))
        subprocess.run([profdata, "merge", "-o", OUT / "norn.profdata", *counts], check=True)
    shutil.copy(build(f"-Cprofile-use={OUT / 'norn.profdata'}", stamp), OUT / "norn")
    print(f"built {OUT / 'norn'}")


def build(flag: str, variables: dict[str, str]) -> Path:
    """Builds the broker with one more flag for rustc. Any other difference between the builds would change the symbols' names."""
    # With an explicit target, the flag does not apply to build scripts.
    host = subprocess.check_output(["rustc", "--print", "host-tuple"], text=True).strip()
    command = [os.environ.get("CARGO", "cargo"), "build", "--release", "--locked", "-p", "norn", "--target", host, "--target-dir", str(OUT)]
    flags = "\x1f".join([*os.environ.get("RUSTFLAGS", "").split(), flag])
    subprocess.run(command, cwd=ROOT, env={**os.environ, **variables, "CARGO_ENCODED_RUSTFLAGS": flags}, check=True)
    return OUT / host / "release/norn"


def train(binary: Path, kafka: Path, folder: Path) -> list[Path]:
    """Runs the loads in both flush modes, and returns the files with the nodes' counts."""
    os.environ["LLVM_PROFILE_FILE"] = str(folder / "%p.profraw")
    inputs = {size: beside_kafka.write_records(folder / f"{size}.txt", size, mb=100) for size in (100, 1024)}
    for mode, compression, seconds in [("sync", "lz4", 8), ("async", "zstd", 2)]:
        print(f"training with flush.mode={mode}", flush=True)
        with contenders.norn(mode, NODES, folder / mode, binary=binary) as cluster:
            java = everyday.parse_options([f"--kafka={kafka}", f"--compression={compression}", f"--seconds={seconds}"])
            with everyday.client(cluster, java) as run:
                for kind in ("flood", "steady", "steady"):
                    run(kind)
            list(beside_kafka.one_round(cluster, inputs, pace=200, seconds=2))
            led = spread.create_topic(cluster, 1000)
            spread.one_round(cluster, {address: spread.encode(own, 300) for address, own in led.items()}, seconds / 2)
            stop(cluster)
    return list(folder.glob("*.profraw"))


def stop(cluster: Contender) -> None:
    """A node writes its counts only when it ends by itself."""
    for process in cluster.processes:
        process.terminate()
    statuses = [process.wait(beside_kafka.STALLED_S) for process in cluster.processes]
    if any(statuses):
        raise SystemExit(f"the nodes ended with the statuses {statuses}, so their counts are incomplete")


if __name__ == "__main__":
    main()
