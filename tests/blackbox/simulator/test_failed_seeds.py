"""What CI does with the results of sweeps: the command of a failed seed, its files, and the comparison of hashes."""

import json
import os
import subprocess
import sys

import pytest
from broker import ROOT

from chaos import SIM

# Writes its arguments into the file that the last one names. It cannot shrink seed 2, and shrinks seed 3 until it is interrupted.
# Its shrunk tape of seed 8 equals the original.
FAKE_SIM = """#!/usr/bin/env bash
[[ "$1 $3" != 'shrink 2' ]] || { echo 'there is nothing to shrink'; exit 15; }
echo "$NORN_MUTANT" "${@:1:$#-2}" > "${!#}"
[[ $3 != 8 ]] || echo 'the whole run' > "${!#}"
[[ "$1 $3" != 'shrink 3' ]] || exec sleep 600
exit 10
"""


def run(*command, **variables):
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=300)


def script(name, *arguments):
    return run(sys.executable, ROOT / "sim" / name, *arguments)


def result(seed, verdict="pass", **fields):
    return {"seed": seed, "verdict": verdict, "hash": "ab", "events": 7, "build": "0123"} | fields


def failed(seed, signature, **fields):
    return result(seed, "correctness", signature=signature, again=f"make seed SEED={seed}", **fields)


def sweep_file(path, *lines):
    """The file ends with half a line, like that of a killed sweep."""
    path.write_text("".join(json.dumps(line) + "\n" for line in lines) + '{"seed": 9')
    return path


def keep(directory, *lines, minutes="5"):
    """Returns the summary, and the content of each file that was kept."""
    sim = directory / "norn-sim"
    sim.write_text(FAKE_SIM)
    sim.chmod(0o755)
    ran = script("failures.py", "--minutes", minutes, sim, directory / "kept", sweep_file(directory / "sweep.json", *lines))
    assert ran.returncode == 0, ran.stderr
    return ran.stdout, {path.name: path.read_text().strip() for path in (directory / "kept").iterdir()}


def test_each_failed_run_keeps_its_tape_and_each_signature_a_shrunk_one(tmp_path):
    mutated = failed(6, "b", build="0123 canary no-faults")
    idle = {"idle": [result(1, "liveness"), "make seed SEED=1 ARGS='--idle'"]}
    resumed = [failed(7, "c"), result(7)]
    summary, files = keep(tmp_path, result(1), failed(5, "a"), failed(4, "a"), mutated, *resumed, idle, {"summary": {}, "verdict": "crash"})

    firsts = ["seed-4", "seed-6-no-faults-canary", "seed-1-idle"]
    assert set(files) == {"seed-5.tape.json"} | {name + suffix for name in firsts for suffix in (".tape.json", ".shrunk.json", ".html")}
    assert files[f"{firsts[1]}.tape.json"] == "canary replay --seed 6 --no-faults --until 0"
    assert files["seed-1-idle.shrunk.json"] == "shrink --seed 1 --idle"
    for command in ["SEED=4", "SEED=6", "SEED=1 ARGS='--idle'", "TAPE=seed-4.shrunk.json", f"TAPE={firsts[1]}.shrunk.json MUTANT=canary"]:
        assert f"\nmake seed {command}\n" in summary
    assert "verdict=correctness hash=ab@7" in summary


def test_a_shrink_that_fails_or_does_not_end_loses_no_other_file(tmp_path):
    summary, files = keep(tmp_path, failed(2, "a"), failed(3, "b"), failed(4, "c"), minutes="0.2")
    assert files["seed-2.shrunk.json.log"] == "there is nothing to shrink" and "No shrunk tape" in summary
    assert files["seed-2.html"] == "report --seed 2"
    assert {"seed-2.tape.json", "seed-3.shrunk.json", "seed-3.html", "seed-4.shrunk.json", "seed-4.html"} <= set(files)


def test_a_tape_that_was_not_reduced_is_not_offered_as_shrunk(tmp_path):
    summary, files = keep(tmp_path, failed(8, "a"))
    assert set(files) == {"seed-8.tape.json", "seed-8.html"}
    assert "No shrunk tape" in summary and "TAPE=" not in summary


def test_the_commands_are_printed_even_without_time_for_files(tmp_path):
    summary, files = keep(tmp_path, failed(4, "a"), minutes="0")
    assert "make seed SEED=4" in summary and "0 of 1 failed runs have their tape" in summary and not files


def test_the_command_and_the_tape_of_a_failed_seed_repeat_its_run(tmp_path):
    """Each run exceeds a time limit of zero, and so does the idle world."""
    results, junit = tmp_path / "sweep.json", tmp_path / "junit.xml"
    options = ["--seeds", "93..94", "--no-faults", "--wall-limit", "0", "--twice-one-in", "0", "--json", results, "--junit", junit]
    swept = run(SIM, "sweep", *options, CI="true")
    merged = run(SIM, "merge", results, CI="true")
    for output in [swept.stdout, merged.stdout, results.read_text(), junit.read_text().replace("&apos;", "'")]:
        assert "make seed SEED=93 ARGS='--no-faults'" in output and "seed=93 verdict=hang hash=" in output and str(SIM) not in output

    summary = script("failures.py", SIM, tmp_path, sweep_file(results, json.loads(results.read_text().splitlines()[0]))).stdout
    assert "make seed SEED=93 ARGS='--no-faults'" in summary
    of_tape = run(SIM, "run", "--tape", tmp_path / "seed-93-no-faults.tape.json")
    of_seed = run(SIM, "run", "--seed", "93", "--no-faults", "--twice")
    assert (of_tape.returncode, of_seed.returncode) == (0, 0)
    assert of_tape.stdout.split(" hash=")[1].split()[0] == of_seed.stdout.split(" hash=")[1].split()[0]


@pytest.mark.parametrize(
    ("other", "named"),
    [
        ([result(2), result(1, wall_s=3)], None),
        ([result(1), result(2, hash="cd")], "seed=2"),
        ([result(1, events=8), result(2)], "seed=1"),
        ([result(1), result(2, "hang")], "seed=2"),
        ([result(1)], "seed=2"),
        ([result(1), result(2), result(3)], "seed=3"),
    ],
)
def test_a_comparison_names_the_seeds_that_differ(tmp_path, other, named):
    ours = sweep_file(tmp_path / "ours.json", result(1), result(2), {"summary": {}})
    ran = script("hashes.py", "compare", ours, ours, sweep_file(tmp_path / "other.json", *other))
    assert [line for line in ran.stdout.splitlines() if line.endswith("differs:")] == ([f"{named} differs:"] if named else [])
    assert ran.returncode == (1 if named else 0)


@pytest.mark.parametrize("lines", [[], [result(1, "hang"), result(2, "crash", hash="none")]])
def test_a_comparison_without_a_hash_fails(tmp_path, lines):
    file = sweep_file(tmp_path / "sweep.json", *lines)
    ran = script("hashes.py", "compare", file, file)
    assert ran.returncode == 1 and "0 have the same hash, 0 differ" in ran.stdout


def test_written_hashes_can_be_compared(tmp_path):
    file = tmp_path / "hashes.json"
    assert script("hashes.py", "write", SIM, "93..94", file).returncode == 0
    assert "1 have the same hash" in script("hashes.py", "compare", file, file).stdout
    assert script("hashes.py", "write", SIM, "94..93", file).returncode == 1 and not file.exists()
