"""A mirror whose topics are tiered in both clusters."""

from commands import numbers
from mirrored import QUICK, Mirror
from tiered import EARLIEST, Directory, TieredCluster
from waiting import wait_for


def test_a_tiered_copy_of_a_tiered_topic_follows_its_source_and_is_promoted(tmp_path):
    store = Directory(tmp_path / "store")
    with TieredCluster(1, tmp_path / "source", store, **QUICK) as source, TieredCluster(1, tmp_path / "target", store, **QUICK) as target:
        source.create("t")
        source.cli.write("t", numbers(5))
        source.wait_until_only_tiered("t")
        mirror = Mirror("old", source.cli, target.cli).create("t")
        mirror.wait_for("t", state="copying", lag=0)
        assert "setting:t:remote.storage.enable" in target.cli.failed("mirror", "promote", "old")
        target.cli.done("topic", "config", "t", "remote.storage.enable=true", "local.retention.ms=1")
        target.wait_until_only_tiered("t")

        # After the restart, no local record tells where the copy ends.
        target.kill()
        source.cli.write("t", numbers(5, 8))
        source.cli.done("topic", "trim", "t", "--before=2")
        source.cli.done("topic", "add-partitions", "t", "--total", 2)
        source.cli.write("t", ["9"], 1)
        target.start()
        wait_for(lambda: target.offset("t", EARLIEST) == 2)

        mirror.promote()
        target.cli.write("t", ["8"])
        for partition in range(2):
            target.wait_until_only_tiered("t", partition)
        assert target.cli.values("t") == numbers(2, 10)
