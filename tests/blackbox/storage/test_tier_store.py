"""A cluster's hold on its store: while a broker cannot renew the claim, a directory is not mounted, or either side is an older copy."""

import re
import shutil

import pytest
from commands import numbers
from tiered import EARLIEST_LOCAL, KEPT_LOCALLY, Directory, TieredCluster, exchange
from waiting import wait_for

INTERVAL = "remote.log.manager.task.interval.ms"
HASTY = {INTERVAL: 100, "internal.remote.log.deletion.grace.ms": 100}
CREATE = ("topic", "create", "new", "--config", "remote.storage.enable=true")


def test_a_cluster_whose_first_broker_has_lost_the_store_cannot_be_taken_over(tmp_path, store):
    live, mount = TieredCluster(2, tmp_path / "live", store, **HASTY), tmp_path / "mount"
    mount.symlink_to(store.path)
    live.nodes[0].settings["remote.log.storage.url"] = mount.as_uri()
    with live, TieredCluster(1, tmp_path / "new", store, **{INTERVAL: 5000}) as new:
        live.create("t")
        live.cli.write("t", numbers(3))
        live.wait_until_copied("t")
        mount.unlink()
        wait_for(lambda: "lacks this cluster's marker" in live.logs())
        assert "still runs" in new.cli.failed("tier", "restore", "--from", live.id, "--take-over")

        (folder,) = store.path.glob(f"{live.id}/store-*")
        of_killed_probe = folder / f"claim-{0:016x}-{7:016x}"
        of_killed_probe.touch()
        wait_for(lambda: not of_killed_probe.exists())


@pytest.mark.parametrize("is_lost", [False, True], ids=["mounted again", "lost"])
@pytest.mark.parametrize(
    "ending", [("delete", "t"), ("config", "t", "remote.storage.enable=false", "remote.log.delete.on.disable=true")], ids=["deleted", "off"]
)
def test_an_empty_directory_does_not_replace_a_store_with_pending_deletions(tmp_path, store, ending, is_lost):
    with TieredCluster(1, tmp_path, store, **HASTY) as cluster:
        cluster.create("t")
        cluster.cli.write("t", numbers(3))
        cluster.wait_until_only_tiered("t")
        away = Directory(tmp_path / "away")
        exchange(store.path, away.path)
        wait_for(lambda: "lacks this cluster's marker" in cluster.cli.run("tier", "status").stdout)
        cluster.cli.done("topic", *ending)
        marker, text = re.search(r"create (\S+) with the text (\S+)", cluster.cli.failed(*CREATE)).groups()

        if is_lost:
            (store.path / marker).parent.mkdir(parents=True, exist_ok=True)
            (store.path / marker).write_text(text)
        else:
            exchange(store.path, away.path)
            wait_for(lambda: all(path.suffix != ".records" for path in store.objects()))
        cluster.cli.done(*CREATE)
        cluster.cli.write("new", numbers(3))
        cluster.wait_until_copied("new")


@pytest.mark.parametrize("earlier", [[], ["earlier"]], ids=["empty tier", "with records"])
def test_nothing_is_copied_into_a_directory_that_is_unmounted_between_two_checks(tmp_path, store, earlier):
    # Checks are as frequent as manifests.
    with TieredCluster(1, tmp_path, store, **{INTERVAL: 600_000}) as cluster:
        cluster.create("t")
        cluster.cli.write("t", earlier)
        cluster.wait_until_only_tiered("t")
        wait_for(lambda: any(path.suffix == ".manifest" for path in store.objects()))
        away = Directory(tmp_path / "away")
        exchange(store.path, away.path)
        cluster.cli.write("t", ["unmounted"])
        wait_for(lambda: "lacks this cluster's marker" in cluster.logs() or any(path.suffix == ".records" for path in store.objects()))
        exchange(store.path, away.path)

        assert [path for path in away.objects() if path.suffix == ".records"] == []
        cluster.wait_until_only_tiered("t")
        assert cluster.cli.values("t") == [*earlier, "unmounted"]
        assert "the manifest is lost" not in cluster.logs()


def test_an_unused_store_is_replaced_with_a_warning(tmp_path, store):
    with TieredCluster(1, tmp_path, store) as cluster:
        assert "cannot be compacted" in cluster.cli.failed(*CREATE, "--config", "cleanup.policy=compact")
        assert [path.name for path in store.objects()] == ["marker"]
        exchange(store.path, Directory(tmp_path / "away").path)
        cluster.cli.done(*CREATE)
        wait_for(lambda: "replaces the former remote storage" in cluster.logs())


def test_local_retention_keeps_records_whose_copies_the_store_has_lost(tmp_path, store):
    with TieredCluster(1, tmp_path, store) as cluster:
        cluster.create("t", **{"local.retention.ms": -2})
        cluster.cli.write("t", numbers(3))
        cluster.wait_until_copied("t")
        wait_for(lambda: sum(path.suffix == ".manifest" for path in store.objects()) == 1)
        (folder,) = {path.parent for path in store.objects() if path.suffix == ".records"}
        folder.rename(tmp_path / "lost")
        cluster.cli.done("topic", "config", "t", "local.retention.ms=1")
        cluster.wait_until_only_tiered("t")
        assert any(path.suffix == ".records" for path in store.objects())
        assert cluster.cli.values("t") == numbers(3)


LOSSES = {
    "missing": lambda path: path.unlink(),
    "empty": lambda path: path.write_bytes(b""),
    "short": lambda path: path.write_bytes(path.read_bytes()[:-1]),
    "corrupt record": lambda path: path.write_bytes(path.read_bytes().replace(b"second", b"Second")),
    "corrupt footer": lambda path: path.write_bytes(path.read_bytes()[:-16] + bytes(16)),
}


@pytest.mark.parametrize("loss", LOSSES)
def test_a_lost_object_is_uploaded_again_before_its_records_leave_the_disk(tmp_path, store, loss):
    values = ["first", "second", "third"]
    with TieredCluster(1, tmp_path, store) as cluster:
        cluster.create("t", **KEPT_LOCALLY)
        cluster.upload("t", *values)
        _, second, _ = (path for path in store.objects() if path.suffix == ".records")
        LOSSES[loss](second)
        cluster.drop_local("t")
        cluster.cli.done("tier", "verify")
        assert cluster.cli.values("t") == values


def test_local_retention_waits_for_a_repair_that_the_store_refuses(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket) as cluster:
        cluster.create("t", **KEPT_LOCALLY)
        cluster.upload("t", *numbers(3))
        bucket.fault = lambda request: 403 if request.kind == "PUT" and request.name.endswith(".records") else None
        del bucket.contents[bucket.names(".records")[1]]
        cluster.cli.done("topic", "config", "t", "local.retention.ms=1")
        cluster.wait_for_problem("t-0")
        assert cluster.offset("t", EARLIEST_LOCAL) <= 1

        bucket.fault = lambda _: None
        cluster.wait_until_only_tiered("t")
        assert cluster.cli.values("t") == numbers(3)


def test_a_backup_from_before_a_topic_was_tiered_cannot_delete_its_objects(tmp_path, store):
    original, tier = TieredCluster(1, tmp_path / "original", store), ("topic", "config", "t", "remote.storage.enable=true")
    with original:
        original.cli.create("t")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    with original:
        original.cli.done(*tier)
        original.cli.write("t", numbers(3))
        original.wait_until_copied("t")
    with TieredCluster(1, tmp_path / "copy", store) as copy:
        folder = re.search(r"(\S+) has objects that this cluster does not know", copy.cli.failed(*tier))[1]
        assert any(path.suffix == ".records" for path in store.objects(folder))
        shutil.rmtree(store.path / folder)
        copy.cli.done(*tier)


def test_partitions_that_were_added_since_a_backup_return_with_their_records(tmp_path, store):
    original = TieredCluster(1, tmp_path / "original", store)
    with original:
        original.create("t")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    with original:
        original.cli.done("topic", "add-partitions", "t", "--total", 2)
        original.cli.write("t", ["old"], partition=1)
        original.wait_until_copied("t", 1)
    with TieredCluster(1, tmp_path / "copy", store, **HASTY).reclaimed() as copy:
        wait_for(lambda: "norn topic add-partitions t --total 2" in copy.logs())
        copy.cli.done("topic", "add-partitions", "t", "--total", 3)
        copy.cli.write("t", ["new"], partition=1)
        copy.cli.write("t", ["first"], partition=2)
        read = sorted((it.partition(), it.offset(), it.value()) for it in copy.cli.read("t"))
        assert read == [(1, 0, b"old"), (1, 1, b"new"), (2, 0, b"first")]


def test_a_manifest_that_would_outrank_the_leaders_in_a_restore_is_reported(tmp_path, store):
    with TieredCluster(1, tmp_path, store, internal__remote__log__sweep__interval__ms=100) as cluster:
        cluster.create("t")
        cluster.cli.write("t", numbers(3))
        cluster.wait_until_copied("t")
        (folder,) = {path.parent for path in store.objects() if path.suffix == ".records"}
        foreign = folder / f"{9 << 32:020}-9-{7:016x}.manifest"
        foreign.touch()
        wait_for(lambda: foreign.name in cluster.cli.run("cluster", "health").stderr)
        foreign.unlink()
        wait_for(lambda: cluster.nodes[0].metric("norn_tier_failing") == 0)


def test_a_segment_that_was_emptied_before_its_topic_was_tiered_leaves_the_disk(tmp_path, store):
    with TieredCluster(1, tmp_path, store) as cluster:
        cluster.cli.create("t")
        cluster.cli.write("t", numbers(3))
        (segment,) = cluster.nodes[0].data.glob(f"t-0/{0:020}.log")
        cluster.cli.done("topic", "trim", "t", "--before", 3)
        cluster.cli.done("topic", "config", "t", "remote.storage.enable=true")
        wait_for(lambda: not segment.exists())
        cluster.cli.write("t", ["next"])
        assert [(it.offset(), it.value()) for it in cluster.cli.read("t")] == [(3, b"next")]
