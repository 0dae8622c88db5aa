"""The commands of `norn-sim`, as a developer runs them."""

import json
import subprocess

import pytest

from chaos import SIM


def test_a_fork_repeats_its_seed_up_to_its_time():
    """Each run has a process of its own, as in a sweep: later runs in one process differ from the first."""

    def log(*fork):
        command = [SIM, "replay", "--seed", "5", "--trace", "norn_broker=debug", *fork]
        ran = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
        return [line for line in ran.stdout.splitlines() if " DEBUG " in line]

    seed, fork = log(), log("--fork", "11500/1")
    parted = next(ours for ours, theirs in zip(fork, seed) if ours != theirs)
    assert 11.5 <= float(parted.split("s")[0]) < 13
    assert fork == log("--fork", "11500/1") != log("--fork", "11500/2")


def test_the_corpus_tells_if_a_tape_runs_otherwise_than_it_did(tmp_path):
    def corpus(*args):
        ran = subprocess.run([SIM, "corpus", *args, "--dir", tmp_path], capture_output=True, text=True, timeout=120)
        return ran.returncode == 0, "other idle: " in ran.stdout

    assert corpus("add", "idle", "--seed", "5", "--idle", "--about", "nothing happens") == (True, False)
    assert corpus("run", "--same-hashes") == (True, False)
    entry = tmp_path / "idle.json"
    kept = entry.read_text()
    entry.write_text(json.dumps(json.loads(kept) | {"hash": "0"}))
    assert [corpus("run"), corpus("run", "--same-hashes"), corpus("run", "--update")] == [(True, True), (False, True), (True, True)]
    assert entry.read_text() == kept
    wrong = json.dumps(json.loads(kept) | {"hash": "0", "expect": "order"})
    entry.write_text(wrong)
    assert corpus("run", "--update") == (False, False) and entry.read_text() == wrong


@pytest.mark.parametrize(("seed", "loss"), [("3", "Killed"), ("4", "Stopped")])
def test_a_broker_returns_after_the_failover(seed, loss):
    command = [SIM, "replay", "--seed", seed, "--no-faults", "--trace", "info"]
    ran = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
    assert ran.returncode == 0 and "broker started in" in ran.stdout.partition(f"is {loss} by the check")[2]
