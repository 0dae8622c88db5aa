"""Commands that root runs on the data of another user leave only files of that user."""

import os

import pytest
from broker import Broker, norn, running
from commands import Commands
from voters import founders

pytestmark = pytest.mark.root
OWNER = (65534, 65533)


def owners(directory):
    return {(path.stat().st_uid, path.stat().st_gid) for path in [directory, *directory.rglob("*")]}


def give_away(directory):
    for path in [directory, *directory.rglob("*")]:
        os.chown(path, *OWNER)


def test_a_recovery_and_all_other_commands_keep_the_owner(tmp_path):
    (survivor, lost), _ = founders(tmp_path, 2)
    cli, data = Commands(survivor.bootstrap), survivor.directory / "data"
    with running(survivor, lost):
        cli.create("t", replicas=2)
        cli.write("t", ["kept"])
    give_away(data)
    recover = ["metadata", "recover", *(f"--set={name}={value}" for name, value in survivor.settings.items())]
    readers = [["metadata", "log", data], ["metadata", "image", data], ["log", "verify", data], ["log", "dump", data / "t-0"]]
    for command in [*readers, [*recover, "--report"], [*recover, "--dry-run"], recover]:
        done = norn(*command)
        assert done.returncode == 0, done.stderr
        assert owners(data) == {OWNER}, command
    with running(survivor):
        cli.done("topic", "produce", "t", input="added\n")
        assert cli.consumed("t") == ["kept", "added"]
    assert owners(data) == {OWNER}


def test_a_first_start_creates_its_directory_for_the_owner_of_the_one_above(tmp_path):
    give_away(tmp_path)
    with Broker(tmp_path) as broker:
        broker.wait_for_log(f"new files belong to user {OWNER[0]}")
    assert owners(tmp_path / "data") == {OWNER}


def test_the_data_of_root_stay_with_root_in_the_directory_of_another_user(broker):
    assert broker.stop() == 0
    os.chown(broker.directory / "data", *OWNER)
    Commands(broker.start().bootstrap).create("t")
    assert broker.stop() == 0
    assert owners(broker.directory / "data/t-0") == {(0, os.getegid())}
