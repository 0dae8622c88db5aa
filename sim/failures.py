#!/usr/bin/env python3
"""Keeps the tape of each failed run of sweeps, and a shrunk tape and a page for each distinct failure.

Prints a summary in Markdown, with the command that replays each distinct failure. A step that fails leaves its log, and the others go on.
"""

import argparse
import json
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# The limits on real time, in seconds. Saving a tape runs no world, and a page needs one run.
TAPE_S = 30
PAGE_S = 300
# How long an interrupted step may take to write its result.
GRACE_S = 20
# The runs that the summary names for each distinct failure.
NAMED_MAX = 10


class Run:
    """A failed run, from its line in the file of a sweep."""

    def __init__(self, report: dict[str, Any], is_idle: bool = False) -> None:
        self.report = report
        # The name of a build is `HASH [MUTANT] [no-faults]`.
        options = report.get("build", "").split()[1:]
        self.mutant = next((option for option in options if option != "no-faults"), "")

        self.selection = ["--seed", str(report["seed"])]
        if "no-faults" in options:
            self.selection.append("--no-faults")
        if is_idle:
            self.selection.append("--idle")

        words = [word.removeprefix("--") for word in self.selection]
        self.name = "-".join(filter(None, [*words, self.mutant]))
        # The idle world and the files of older sweeps have no signature.
        self.signature = report.get("signature", f"{report['verdict']} of {self.name}")


def read_runs(path: Path) -> Iterator[Run]:
    for line in path.read_text(errors="replace").splitlines():
        try:
            entry = json.loads(line)
        except ValueError:
            # A killed sweep may leave half a line.
            continue
        if "seed" in entry:
            yield Run(entry)
        elif "idle" in entry:
            report, again = entry["idle"]
            yield Run(report | {"again": again}, is_idle=True)


def distinct_failures(files: list[Path]) -> list[list[Run]]:
    """The failed runs, grouped by signature and sorted by seed."""
    # A resumed sweep repeats its failed runs, and the later result counts.
    runs = {run.name: run for path in files for run in read_runs(path)}
    groups: dict[str, list[Run]] = {}
    for run in sorted(runs.values(), key=lambda run: run.report["seed"]):
        if run.report["verdict"] != "pass":
            groups.setdefault(run.signature, []).append(run)
    return list(groups.values())


class Keeper:
    """Writes the files of failed runs into one directory, until a deadline."""

    def __init__(self, sim: str, directory: Path, minutes: float) -> None:
        self.sim = sim
        self.directory = directory
        self.deadline = time.monotonic() + minutes * 60

    def seconds_left(self) -> float:
        return self.deadline - time.monotonic()

    def write(self, run: Run, suffix: str, arguments: list[str], limit_s: float) -> Path | None:
        """Runs norn-sim with the path of a file as its last argument, and returns that path if the file was written."""
        path = self.directory / f"{run.name}{suffix}"
        path.unlink(missing_ok=True)
        limit_s = min(limit_s, self.seconds_left())
        if limit_s <= 0:
            return None

        # After SIGINT, `shrink` keeps its best tape. The exit status is the run's verdict, so only the file shows success.
        bounded = ["timeout", "--foreground", "--signal=INT", f"--kill-after={GRACE_S}", str(limit_s)]
        environment = os.environ | {"NORN_MUTANT": run.mutant}
        log = path.with_suffix(path.suffix + ".log")
        with log.open("w") as output:
            subprocess.run([*bounded, self.sim, *arguments, path], env=environment, stdout=output, stderr=subprocess.STDOUT)
        if not path.exists():
            return None
        log.unlink()
        return path

    def save_tape(self, run: Run) -> Path | None:
        return self.write(run, ".tape.json", ["replay", *run.selection, "--until", "0", "--save-tape"], TAPE_S)

    def shrink(self, run: Run, limit_s: float) -> Path | None:
        """Returns the shrunk tape, unless it equals the original. It does if the time ends before the first reduction."""
        shrunk = self.write(run, ".shrunk.json", ["shrink", *run.selection, "--out"], limit_s)
        original = self.directory / f"{run.name}.tape.json"
        if shrunk and original.exists() and shrunk.read_bytes() == original.read_bytes():
            shrunk.unlink()
            return None
        return shrunk

    def examine(self, run: Run, limit_s: float) -> None:
        """Shrinks a run and writes its page. A quarter of the time is left for the page."""
        print(f"\n### {run.name}\n")
        shrunk = self.shrink(run, limit_s - min(PAGE_S, limit_s / 4))
        if shrunk:
            mutant = f" MUTANT={run.mutant}" if run.mutant else ""
            print(f"Replay the shrunk tape at the same commit:\n\n```\nmake seed TAPE={shrunk.name}{mutant}\n```\n")
        else:
            print(f"No shrunk tape: see `{run.name}.shrunk.json.log`. Without that file, the time was up or nothing could be removed.\n")

        selection = ["--tape", str(shrunk)] if shrunk else run.selection
        page = self.write(run, ".html", ["report", *selection, "--out"], min(PAGE_S, limit_s))
        print(f"Page: `{page.name}`" if page else f"No page: see `{run.name}.html.log`, unless the time was up.", flush=True)


def print_command(runs: list[Run]) -> None:
    report = runs[0].report
    names = ", ".join(run.name for run in runs[:NAMED_MAX])
    more = f" and {len(runs) - NAMED_MAX} more" if len(runs) > NAMED_MAX else ""
    print(f"\n```\n{runs[0].signature}\n```\n\nFailed: {names}{more}.")
    print(f"The first has `verdict={report['verdict']} hash={report['hash']}@{report['events']}`. Replay it with:")
    print(f"\n```\n{report.get('again', ' '.join(['norn-sim', 'replay', *runs[0].selection]))}\n```", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=20, help="the time for all steps together (default: %(default)s)")
    parser.add_argument("sim", metavar="NORN_SIM", help="the binary that ran the sweeps")
    parser.add_argument("directory", metavar="DIRECTORY", type=Path, help="where the files go")
    parser.add_argument("files", metavar="SWEEP.json", type=Path, nargs="+", help="what `norn-sim sweep --json` wrote")
    options = parser.parse_args()
    try:
        failures = distinct_failures(options.files)
        options.directory.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        parser.error(str(error))
    if not failures:
        print("No seed has failed.")
        return

    # The cheapest results come first, in case the time runs out.
    print("## Failed seeds")
    for runs in failures:
        print_command(runs)

    keeper = Keeper(options.sim, options.directory, options.minutes)
    firsts = [runs[0] for runs in failures]
    others = [run for runs in failures for run in runs[1:]]
    tapes = [keeper.save_tape(run) for run in firsts + others]
    saved = len(tapes) - tapes.count(None)
    print(f"\n## Files\n\n{saved} of {len(tapes)} failed runs have their tape in `{options.directory.name}`, as `NAME.tape.json`.")

    for done, run in enumerate(firsts):
        keeper.examine(run, keeper.seconds_left() / (len(firsts) - done))


if __name__ == "__main__":
    main()
