"""The load that the rounds of a mirror put on its source."""

from broker import Broker
from commands import Commands, numbers
from disguised import disguised
from mirrored import QUICK, Mirror
from waiting import wait_for

METADATA, LIST_GROUPS = 3, 16


def test_a_round_lists_all_topics_again_only_for_new_offsets(tmp_path):
    # Each round lists the groups once. An entry has the listings of all topics from then until the next round does so.
    listings = [0]

    def count_listing(request):
        if request.topics is None:
            listings[-1] += 1

    def rounds_since(first):
        end = len(listings) + 5
        wait_for(lambda: len(listings) > end)
        return listings[first:end]

    def commit(offset):
        source.done("group", "reset-offsets", "workers", "--topic", "jobs", "--to", offset)
        wait_for(lambda: target.committed("workers", "jobs") == [offset])

    answers = {METADATA: ("Metadata", count_listing), LIST_GROUPS: ("ListGroups", lambda _: listings.append(0))}
    with disguised(Broker(tmp_path / "source", **QUICK), answers) as address, Broker(tmp_path / "target", **QUICK) as here:
        source, target = Commands(address), Commands(here.bootstrap)
        source.create("jobs")
        source.write("jobs", numbers(10))
        Mirror("old", source, target).create("jobs", "--groups", "workers").wait_for("jobs", state="copying", lag=0)
        commit(3)
        assert set(rounds_since(len(listings))) == {1}

        first = len(listings) - 1
        commit(7)
        assert max(rounds_since(first)) == 2
