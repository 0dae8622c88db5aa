"""Runs of `norn-sim` that end at their first finding. Each has a process of its own, since later runs in one process differ."""

import json
import subprocess

from chaos import SIM


def sim(*args):
    return subprocess.run([SIM, *map(str, args)], capture_output=True, text=True, timeout=300).stdout


def short_tape(path, **phases):
    """A few seconds of one client, without faults."""
    sim("replay", "--seed", "5", "--no-faults", "--until", "0", "--save-tape", path)
    tape = json.loads(path.read_text())
    tape["world"]["phases"].update(chaos_ms=3_000, **phases)
    tape["clients"].update(clients=tape["clients"]["clients"][:1], scenarios=[])
    path.write_text(json.dumps(tape))
    return path


def test_looking_for_the_first_finding_does_not_change_a_run_that_passes(tmp_path):
    tape = short_tape(tmp_path / "tape.json")
    whole, early = (sim("run", "--tape", tape, *flag).split(" wall=")[0] for flag in ([], ["--first-finding"]))
    assert "verdict=pass" in whole and early == whole


def test_shrink_ends_its_runs_at_the_first_finding(tmp_path):
    # No client has finished at the very moment when the faults end.
    tape = short_tape(tmp_path / "tape.json", heal_ms_max=0)
    output = sim("shrink", "--tape", tape, "--out", tmp_path / "small.json", "--jobs", "1")
    assert "each run stops at its first finding" in output
    assert "liveness: clients did not finish" in output.splitlines()[-3]
