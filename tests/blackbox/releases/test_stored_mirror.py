"""A mirror that version 0.5 has stored goes on copying, and can be promoted."""

import os

import pytest
from broker import NORN, Broker
from stored_data import Fixture
from stored_mirror import StoredMirror


@pytest.fixture
def stored(tmp_path):
    return Fixture("d1bc8dec-mirror-killed", tmp_path)


def test_a_mirror_keeps_its_exclusions_acceptances_and_promotions_and_goes_on(stored):
    with stored.cluster() as nodes:
        mirror = StoredMirror(*nodes)
        mirror.check()
        mirror.go_on("after the upgrade")
        mirror.promote()


@pytest.mark.full
def test_a_mirror_goes_on_while_its_node_rolls_forward_and_back(stored):
    release = os.environ["NORN_TEST_LEVEL_7_BINARY"]
    for node in stored.brokers:
        node.binary = release
    with stored.cluster() as (target, source):
        mirror = StoredMirror(target, source)
        for binary, end in [(NORN, Broker.stop), (release, Broker.kill), (NORN, Broker.kill)]:
            assert not end(target), target.log()
            target.binary = binary
            target.start()
            mirror.go_on(f"after start {target.starts}")
        mirror.promote()
