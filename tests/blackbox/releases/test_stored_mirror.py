"""A mirror that a release has stored goes on copying, and can be promoted."""

import os

import pytest
from broker import NORN, Broker
from stored_data import Fixture
from stored_mirror import StoredMirror


@pytest.mark.parametrize("commit", ["d1bc8dec", "ad00b038", "458f854f"])
def test_a_mirror_keeps_its_exclusions_acceptances_and_promotions_and_goes_on(tmp_path, commit):
    with Fixture(f"{commit}-mirror-killed", tmp_path).cluster() as nodes:
        mirror = StoredMirror(*nodes)
        mirror.check()
        mirror.go_on("after the upgrade")
        mirror.promote()


@pytest.mark.full
def test_a_mirror_goes_on_while_its_node_rolls_forward_and_back(tmp_path):
    release = os.environ["NORN_TEST_LEVEL_8_BINARY"]
    stored = Fixture("ad00b038-mirror-killed", tmp_path)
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
