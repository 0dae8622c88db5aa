"""A migration from format 1 that ends at any step, by a kill or a power loss, loses nothing, and the next start completes it.

One migration is recorded. Each prefix of its changes gives the directories that a crash at that moment may leave.
"""

import random

import pytest
from broker import FULL
from crash import Disk, build_recorder, recording
from stored_data import Fixture, Share


def steps(records, last_dir):
    """Splits a recording into its records, until the last data directory has been opened."""
    at = 0
    while True:
        end = records.index(b"\n", at) + 1
        line = records[at:end].decode().rstrip()
        end += int(line.split()[-1]) if line.startswith("write") else 0
        yield line, records[at:end]
        if line == f"remove {last_dir}/.norn-clean-shutdown":
            return
        at = end


def changes_a_root(line):
    """Whether the record renames or removes an entry of a data directory itself."""
    return line.startswith(("rename", "remove")) and line.split()[-1].count("/") == 1


def contents(directory):
    return frozenset((path, path.is_file() and path.read_bytes()) for path in directory.rglob("*"))


@pytest.mark.slow
@pytest.mark.parametrize("ending", ["power-loss"] + ["clean", "killed"] * FULL)
def test_a_crash_at_any_step_of_a_migration_loses_nothing(tmp_path, ending):
    fixture = Fixture(f"04bff83-{ending}", tmp_path)
    broker, disk, records = fixture.broker, Disk(fixture.data), tmp_path / "records"
    broker.env = recording(build_recorder(tmp_path), fixture.data, records)
    with broker:
        pass
    broker.env, tried = {}, set()
    for number, (line, record) in enumerate(steps(records.read_bytes(), fixture.expected["nodes"]["1"]["dirs"][-1])):
        disk.play(record)
        if not FULL and not changes_a_root(line):
            continue
        for rng in [Share(1), Share(0), random.Random(number)] if FULL else [random.Random(number)]:
            disk.lose_power(rng)
            if (state := hash(contents(fixture.data))) in tried:
                continue
            tried.add(state)
            print(f"after record {number}: {line}")
            with broker:
                fixture.check()
            assert not list(fixture.data.glob("*/*.staged")), "the migration has left files"
    assert number > 100 and len(tried) >= 5, "the recording lacks the migration"
