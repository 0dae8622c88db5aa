"""A store whose file system is unmounted within an operation, becomes full, or refuses deletions."""

import shutil

import pytest
from commands import numbers
from tiered import LATEST_TIERED, Directory, TieredCluster, exchange
from waiting import wait_for


@pytest.fixture
def fault(preload, monkeypatch):
    """Gives faults of faulty_host.c to the brokers that start after the call."""

    def arm(**variables):
        monkeypatch.setenv("LD_PRELOAD", preload["LD_PRELOAD"])
        for name, value in variables.items():
            monkeypatch.setenv(f"NORN_TEST_{name}", str(value))

    return arm


def test_records_are_copied_again_if_the_directory_was_unmounted_during_their_put(tmp_path, store, fault):
    away = Directory(tmp_path / "away")
    fault(UNMOUNT_AT=".records#", MOUNT=store.path, AWAY=away.path)
    with TieredCluster(1, tmp_path, store, remote__log__manager__task__interval__ms=600_000) as cluster:
        cluster.create("t")
        cluster.cli.write("t", numbers(3))
        wait_for(lambda: "lacks this cluster's marker" in cluster.logs() and any(path.suffix == ".records" for path in store.objects()))
        exchange(store.path, away.path)

        cluster.wait_until_only_tiered("t")
        cluster.cli.done("tier", "verify")
        assert cluster.cli.values("t") == numbers(3)


def test_a_restore_creates_no_topic_if_the_directory_is_unmounted_meanwhile(tmp_path, store, fault):
    with TieredCluster(1, tmp_path / "old", store) as old:
        old.create("t")
        old.cli.write("t", numbers(3))
        old.wait_until_copied("t")
    away, restore = Directory(tmp_path / "away"), ("tier", "restore", "--from", old.id)
    fault(UNMOUNT_AT=".manifest#", MOUNT=store.path, AWAY=away.path)
    with TieredCluster(1, tmp_path / "new", store) as new:
        assert "lacks this cluster's marker" in new.cli.failed(*restore)
        # A listing from during the unmount could otherwise end the ownership within the next command.
        wait_for(lambda: not new.is_owner())
        exchange(store.path, away.path)

        new.cli.done(*restore)
        assert new.cli.values("t") == numbers(3)


def test_an_epoch_that_is_put_during_an_unmount_does_not_make_the_mount_point_the_store(tmp_path, store, fault):
    away = Directory(tmp_path / "away")
    fault(UNMOUNT_AT=f"owner-{1:020}#", MOUNT=store.path, AWAY=away.path)
    with TieredCluster(1, tmp_path, store) as cluster:
        cluster.create("t")
        cluster.wait_for_problem("lacks this cluster's marker")
        assert [path.name for path in store.objects()] == [f"owner-{1:020}"]
        exchange(store.path, away.path)

        cluster.upload("t", "first")
        cluster.cli.done("tier", "verify")


def test_the_marker_of_a_directory_is_put_again_only_if_it_is_missing(tmp_path, store):
    with TieredCluster(1, tmp_path, store, internal__remote__log__sweep__interval__ms=100) as cluster:
        cluster.create("t")
        [marker] = store.path.glob("*/*/marker")
        written = marker.stat().st_mtime_ns
        cluster.upload("t", *numbers(4))
        assert marker.stat().st_mtime_ns == written

        marker.unlink()
        wait_for(marker.exists)


@pytest.mark.parametrize("moment", ["before", "during"])
def test_a_reclaim_leaves_no_marker_in_the_mount_point(tmp_path, store, fault, moment):
    with TieredCluster(1, tmp_path, store, remote__log__manager__task__interval__ms=200) as cluster:
        cluster.create("t")
        cluster.upload("t", "first")
    [marker] = store.path.glob("*/*/marker")
    marker.unlink()
    away = Directory(tmp_path / "away")
    # An earlier unmount during an upload has left an object in the mount point.
    [records] = store.path.rglob("*.records")
    stray = away.path / records.relative_to(store.path)
    stray.parent.mkdir(parents=True)
    shutil.copy(records, stray)
    if moment == "before":
        exchange(store.path, away.path)
    else:
        fault(UNMOUNT_AT="/marker#", MOUNT=store.path, AWAY=away.path)

    with cluster.unchecked():
        assert "mount the store" in cluster.cli.failed("tier", "reclaim")
        assert not marker.exists()
        exchange(store.path, away.path)

        cluster.cli.done("tier", "reclaim")
        cluster.upload("t", "second")
        assert cluster.cli.values("t") == ["first", "second"]


def test_copies_leave_the_space_with_which_a_trim_frees_a_full_directory(tmp_path, store, fault):
    fault(CRAMPED="cramped")
    with TieredCluster(1, tmp_path, store) as cluster:
        cluster.create("t")
        cluster.cli.write("t", ["copied"])
        cluster.wait_until_only_tiered("t")
        (store.path / "cramped").touch()
        cluster.cli.write("t", ["waits"])
        wait_for(lambda: "is nearly full" in cluster.logs() or cluster.offset("t", LATEST_TIERED) > 0)
        assert cluster.offset("t", LATEST_TIERED) == 0
        cluster.cli.done("topic", "trim", "t", "--before", 1)
        wait_for(lambda: all(path.suffix != ".records" for path in store.objects()))

        (store.path / "cramped").unlink()
        cluster.wait_until_only_tiered("t")
        assert cluster.cli.values("t") == ["waits"]


def test_successful_copies_do_not_hide_that_deletions_fail(tmp_path, store, fault):
    flag = tmp_path / "no-unlink"
    flag.touch()
    fault(NO_UNLINK=flag)
    with TieredCluster(1, tmp_path, store, remote__log__copy__interval__ms=1500) as cluster:
        cluster.create("t")
        for value in numbers(6):
            cluster.cli.write("t", [value])
            cluster.wait_until_copied("t")
        # The first failure may have been a single one.
        assert cluster.logs().count("tiered storage works again for t-0") <= 1
        wait_for(lambda: "cannot delete" in cluster.cli.run("cluster", "health").stderr)

        flag.unlink()
        wait_for(lambda: cluster.nodes[0].metric("norn_tier_failing") == 0)


def test_the_default_store_stops_copying_while_producers_still_have_space(tmp_path, store):
    minimum = shutil.disk_usage(tmp_path).free * 2 // 3
    with TieredCluster(1, tmp_path, store, remote__log__storage__url="", log__dir__min__free__bytes=minimum) as cluster:
        cluster.create("t")
        cluster.cli.write("t", ["first"])
        wait_for(lambda: f"must leave {2 * minimum} bytes" in cluster.logs() or cluster.offset("t", LATEST_TIERED) >= 0)
        assert cluster.offset("t", LATEST_TIERED) == -1
        cluster.cli.write("t", ["second"])
        assert cluster.cli.values("t") == ["first", "second"]
