"""The commands of `norn-sim`, as a developer runs them."""

import json
import subprocess

import pytest

from chaos import SIM


def test_a_fork_repeats_its_seed_up_to_its_time():
    """Each run has a process of its own, as in a sweep: later runs in one process differ from the first."""

    def log(*fork):
        command = [SIM, "replay", "--seed", "5", "--no-faults", "--trace", "norn_broker=debug", *fork]
        ran = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
        return [line for line in ran.stdout.splitlines() if " DEBUG " in line]

    seed, fork = log(), log("--fork", "2500/1")
    parted = next(ours for ours, theirs in zip(fork, seed) if ours != theirs)
    assert 2.5 <= float(parted.split("s")[0]) < 4
    assert fork == log("--fork", "2500/1") != log("--fork", "2500/2")


IDLE_TAPE = ("idle", "--seed", "5", "--idle", "--about", "nothing happens")


def run_corpus(directory, *args):
    """Outside the source tree, so that the hashes go to `directory/target`."""
    return subprocess.run([SIM, "corpus", *args, "--dir", directory], cwd=directory, capture_output=True, text=True, timeout=300)


def test_the_corpus_tells_if_a_tape_runs_otherwise_than_it_did(tmp_path):
    def corpus(*args):
        ran = run_corpus(tmp_path, *args)
        return ran.returncode == 0, "other idle: " in ran.stdout

    assert corpus("add", *IDLE_TAPE, "--smoke") == (True, False)
    assert corpus("run", "--same-hashes") == (True, False)
    entry, [stored] = tmp_path / "idle.json", (tmp_path / "target").rglob("idle.hash")
    kept, right = entry.read_text(), stored.read_text()
    assert "hash" not in json.loads(kept)
    stored.write_text("0")
    assert [corpus("run"), corpus("run", "--same-hashes"), corpus("run", "--update")] == [(True, True), (False, True), (True, True)]
    assert (entry.read_text(), stored.read_text()) == (kept, right)
    stored.unlink()
    assert corpus("run") == (True, False)
    refused = run_corpus(tmp_path, "run", "--same-hashes")
    assert refused.returncode != 0 and "no hash is stored for the tape idle" in refused.stderr
    wrong = json.dumps(json.loads(kept) | {"expect": "order"})
    entry.write_text(wrong)
    assert corpus("run", "--update") == (False, False) and entry.read_text() == wrong and not stored.exists()


def test_a_tape_must_reach_its_probe(tmp_path):
    entry = tmp_path / "idle.json"
    assert "has no probe" in run_corpus(tmp_path, "add", *IDLE_TAPE, "--probe", "pigs fly").stderr and not entry.exists()
    assert run_corpus(tmp_path, "add", *IDLE_TAPE, "--probe", "broker started").returncode == 0
    kept = json.loads(entry.read_text())
    assert kept["probe"] == "broker started" and run_corpus(tmp_path, "run").returncode == 0
    kept["tape"]["world"]["phases"]["chaos_ms"] = 1000
    entry.write_text(json.dumps(kept | {"probe": "ISR shrinks"}))
    ran = run_corpus(tmp_path, "run")
    assert ran.returncode == 15 and 'none of 20 schedules reaches the probe "ISR shrinks"' in ran.stdout
    assert run_corpus(tmp_path, "run", "--quick").returncode == 15

    entry.write_text(json.dumps(kept | {"probe": "rare: journal file is missing"}))
    quick = run_corpus(tmp_path, "run", "--quick")
    assert quick.returncode == 0 and "miss  idle: pass, but this schedule does not reach" in quick.stdout
    assert run_corpus(tmp_path, "run").returncode == 15


@pytest.mark.parametrize(("seed", "loss"), [("3", "dead"), ("4", "stopped")])
def test_a_broker_returns_after_the_failover(seed, loss, tmp_path):
    tape = tmp_path / "tape.json"
    subprocess.run([SIM, "replay", "--seed", seed, "--no-faults", "--until", "0", "--save-tape", tape], capture_output=True, timeout=120)
    tape.write_text(json.dumps(json.loads(tape.read_text()) | {"experiments": ["failover"]}))
    command = [SIM, "replay", "--tape", tape, "--trace", "info"]
    ran = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120)
    assert ran.returncode == 0 and "broker started in" in ran.stdout.partition(f"from now on a node is {loss}")[2]
