"""The commands of `norn-sim`, as a developer runs them."""

import subprocess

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
