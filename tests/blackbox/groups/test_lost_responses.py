"""A member misses the response with its new partitions, and the next coordinator knows only that they were stored."""

import pytest
from acl_server import Connection
from broker import Broker
from commands import Commands
from heartbeats import QUICK, beat, share_beat
from waiting import wait_for

LONG_SESSIONS = {f"group.{kind}.{bound}session.timeout.ms": 600_000 for kind in ("consumer", "share") for bound in ("", "max.")}


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path, **QUICK, **LONG_SESSIONS) as running:
        Commands(running.bootstrap).create("t", 2)
        yield running


def has_partitions(count):
    return lambda answer: sum(map(len, (answer["assignment"] or {}).values())) == count


def test_a_new_coordinator_repeats_a_grant_until_the_member_claims_it(node):
    with Connection(node.port) as raw:
        first = wait_for(lambda: beat(raw, "g", "first", topics=["t"]), has_partitions(2))["member_epoch"]
        second = wait_for(lambda: beat(raw, "g", "second", topics=["t"])["member_epoch"], lambda epoch: epoch > first)
        kept = beat(raw, "g", "first", first)["assignment"]
        beat(raw, "g", "first", first, owned=kept)
        missed = beat(raw, "g", "second", second)
        assert has_partitions(1)(missed) and missed["member_epoch"] == second
    node.kill()
    node.start()

    with Connection(node.port) as raw:
        assert [beat(raw, "g", "second", second)["assignment"] for _ in range(2)] == [missed["assignment"]] * 2
        beat(raw, "g", "second", second, owned=missed["assignment"])
        last = beat(raw, "g", "second", second)
        assert (last["error_code"], last["assignment"]) == (0, None)


def test_a_new_coordinator_repeats_the_assignment_of_a_share_member_with_an_old_epoch(node):
    with Connection(node.port) as raw:
        epoch = share_beat(raw, "s", 0, ["t"])["member_epoch"]
        missed = wait_for(lambda: share_beat(raw, "s", epoch), has_partitions(2))
    node.kill()
    node.start()

    with Connection(node.port) as raw:
        assert share_beat(raw, "s", epoch)["assignment"] == missed["assignment"]
