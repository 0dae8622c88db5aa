#!/usr/bin/env python3
"""Checks that seeds have the same trace hashes with several builds of the simulator, or on several machines."""

import argparse
import json
import subprocess
import sys
from pathlib import Path

# The limit on a seed's real time, in seconds. It suits a build without optimisation.
WALL_LIMIT_S = 900
MISSING = "missing"
# Real time ends a hang, so its trace has no definite length.
HANG = "verdict=hang"


def write(sim: str, seeds: str, path: Path) -> None:
    """A seed that fails has a hash too, so only a sweep that does not end is an error."""
    path.unlink(missing_ok=True)
    command = [sim, "sweep", "--seeds", seeds, "--twice-one-in", "0", "--wall-limit", str(WALL_LIMIT_S), "--json", str(path)]
    sweep = subprocess.run(command, stdout=subprocess.PIPE, text=True)
    if "sweep verdict=" not in sweep.stdout:
        sys.exit(f"{sweep.stdout}the sweep did not end")
    print(f"{path}: {len(read_results(path))} seeds")


def read_results(path: Path) -> dict[int, str]:
    """The verdict and the hash of each seed. Of a repeated seed, the later result counts."""
    results = {}
    for line in path.read_text(errors="replace").splitlines():
        try:
            report = json.loads(line)
        except ValueError:
            # A killed sweep may leave half a line. That seed is then reported as missing.
            continue
        if isinstance(report, dict) and "seed" in report and "hash" in report:
            result = f"verdict={report['verdict']} hash={report['hash']}@{report['events']}"
            results[report["seed"]] = HANG if report["verdict"] == "hang" else result
    return results


def compare(paths: list[Path]) -> bool:
    """Prints the runs that differ. Returns whether all agree, and at least one has a hash."""
    files = [read_results(path) for path in paths]
    runs = sorted({run for results in files for run in results})
    differing = 0
    unhashed = 0
    for seed in runs:
        found = [results.get(seed, MISSING) for results in files]
        if len(set(found)) > 1:
            differing += 1
            print(f"seed={seed} differs:")
            for path, result in zip(paths, found):
                print(f"  {result}  {path}")
        elif found[0] == HANG or "hash=none" in found[0]:
            unhashed += 1

    same = len(runs) - differing - unhashed
    print(f"{len(runs)} seeds in {len(paths)} files: {same} have the same hash, {differing} differ, {unhashed} have no hash")
    return differing == 0 and same > 0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    writer = commands.add_parser("write", help="run seeds, and write their results as `norn-sim sweep --json` does")
    writer.add_argument("sim", metavar="NORN_SIM", help="the simulator's binary")
    writer.add_argument("seeds", metavar="A..B", help="the range of seeds")
    writer.add_argument("file", metavar="FILE", type=Path, help="where to write the results")
    comparer = commands.add_parser("compare", help="name the seeds that differ or are missing in such files, and fail if there is one")
    comparer.add_argument("first", metavar="FILE", type=Path, help="the results of one build or machine")
    comparer.add_argument("others", metavar="FILE", type=Path, nargs="+", help="the results to compare with them")
    options = parser.parse_args()
    try:
        if options.command == "write":
            write(options.sim, options.seeds, options.file)
        elif not compare([options.first, *options.others]):
            sys.exit(1)
    except OSError as error:
        parser.error(str(error))


if __name__ == "__main__":
    main()
