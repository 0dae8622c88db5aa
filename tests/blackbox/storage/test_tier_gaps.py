"""A restore brings back all records that the store has, and fails if it is known to lack some."""

import threading

from acl_server import Connection
import pytest
from broker import norn
from commands import numbers
from tiered import KEPT_LOCALLY, LATEST, TASK_INTERVAL, TieredCluster
from waiting import wait_for

# Only a deletion uploads records that fill no object.
UNHURRIED = {"remote.log.delete.delay.ms": 86_400_000, "remote.log.copy.interval.ms": 900_000}
BRIEF = {TASK_INTERVAL: 200}
REQUEST_TIMED_OUT = 7


def test_a_deletion_uploads_each_record_that_any_leader_has_acknowledged(tmp_path, store):
    with TieredCluster(3, tmp_path / "nodes", store, **UNHURRIED) as cluster:
        cluster.create("t", 3, **KEPT_LOCALLY)
        for partition in (1, 2):
            cluster.cli.write("t", [f"in {partition}"], partition)
        wait_for(lambda: cluster.try_write("t", "0") == 0)
        leader = cluster.leader("t")
        acknowledged = ["0"]

        def produce():
            while cluster.try_write("t", str(len(acknowledged)), leader) == 0:
                acknowledged.append(str(len(acknowledged)))

        producer = threading.Thread(target=produce)
        producer.start()
        cluster.cli.done("topic", "delete", "t")
        producer.join()
        cluster.cli.done("tier", "restore", "t")
        assert sorted(cluster.cli.values("t")) == sorted([*acknowledged, "in 1", "in 2"])


def test_a_deletion_ends_while_the_store_is_down_and_its_loss_is_counted_after_a_restart(tmp_path, store):
    with TieredCluster(1, tmp_path / "node", store, **UNHURRIED, **BRIEF) as cluster:
        cluster.create("t", **KEPT_LOCALLY)
        cluster.cli.write("t", numbers(7))
        wait_for(lambda: any(path.suffix == ".manifest" for path in store.objects()))
        with store.down():
            assert cluster.cli.admin.delete_topics(["t"], operation_timeout=4)["t"].result() is None
            cluster.stop()
        cluster.start()

        assert "t-0: offsets 0 to 6" in cluster.cli.failed("tier", "verify", "--from", cluster.id, "t")
        for flags in ([], ["--dry-run"]):
            error = cluster.cli.failed("tier", "restore", "t", *flags)
            assert "lacks 7 of its offsets" in error and "--accept-loss" in error
        assert [row["offsets"] for row in cluster.cli.json("tier", "restore", "t", "--accept-loss")] == [0]


def delete_within(cluster, topic, timeout_ms):
    with Connection(cluster.nodes[0].port) as connection:
        return connection.ask("DeleteTopics", 4, topic_names=[topic], timeout_ms=timeout_ms)["responses"][0]["error_code"]


def test_a_deletion_with_a_short_timeout_ends_while_the_store_is_down(tmp_path, store):
    with TieredCluster(1, tmp_path / "node", store, **UNHURRIED) as cluster:
        cluster.create("t", **KEPT_LOCALLY)
        cluster.cli.write("t", ["first"])
        with store.down():
            assert delete_within(cluster, "t", 300) == 0


def test_a_deletion_that_has_already_timed_out_blocks_no_producer(tmp_path, store):
    with TieredCluster(1, tmp_path / "node", store, **UNHURRIED) as cluster:
        cluster.create("t", **KEPT_LOCALLY)
        cluster.cli.write("t", ["first"])
        assert delete_within(cluster, "t", 0) == REQUEST_TIMED_OUT
        assert cluster.try_write("t", "second") == 0


def test_the_objects_of_a_backup_stand_in_for_its_missing_and_old_manifests(tmp_path, store):
    with TieredCluster(1, tmp_path / "old", store) as old:
        for topic in ("bare", "holed", "old", "short"):
            old.create(topic, **KEPT_LOCALLY)
            old.upload(topic, "0")
        ids = {row["topic"]: row["topicId"] for row in old.cli.json("tier", "list")}

        def objects(topic, suffix):
            return [path for path in store.objects(f"{old.id}/{ids[topic]}") if path.suffix == suffix]

        former = objects("old", ".manifest")[-1]
        content = former.read_bytes()
        for topic in ids:
            old.upload(topic, "1", "2")
    for topic in ("bare", "holed", "old"):
        for path in objects(topic, ".manifest"):
            path.unlink()
    former.write_bytes(content)
    for topic in ("holed", "short"):
        objects(topic, ".records")[1].unlink()

    with TieredCluster(1, tmp_path / "new", store, **BRIEF) as new:
        restore = ["tier", "restore", "--from", old.id]

        def restore_as(topic, *flags):
            return norn(*restore, "--as", topic, *flags, *new.cli.flags, "--", ids[topic])

        errors = new.cli.failed(*restore)
        assert f"--as NAME -- {ids['bare']}" in errors and "offsets 1 to 1: their object is missing" in errors
        assert new.cli.values("old") == numbers(3)

        assert restore_as("bare", "--take-over").returncode == 0
        new.upload("bare", "3")
        assert new.cli.values("bare") == numbers(4)

        refused = restore_as("holed")
        assert refused.returncode == 1 and "lacks 1 of its offsets" in refused.stderr
        assert restore_as("holed", "--accept-loss").returncode == 0
        assert (new.cli.values("holed"), new.offset("holed", LATEST)) == (["0", "2"], 3)
        new.cli.done("tier", "verify")


def files(store, suffix):
    return [path for path in store.objects() if path.suffix == suffix]


def replace_manifests(store, backup):
    """Leaves only the manifests of an earlier backup, as if a later one had missed the newest."""
    for path in files(store, ".manifest"):
        path.unlink()
    for path, content in backup.items():
        path.write_bytes(content)


@pytest.mark.parametrize("suffixes", [[".manifest"], [".manifest", ".records"]], ids=["without-sources", "with-sources"])
def test_a_merged_object_that_straddles_the_end_of_an_old_manifest_is_restored(tmp_path, store, suffixes):
    with TieredCluster(1, tmp_path / "old", store) as old:
        old.create("t", **KEPT_LOCALLY)
        old.upload("t", *numbers(3))
        wait_for(lambda: len(files(store, ".manifest")) == 1)
        sources = files(store, ".records")
        backup = {path: path.read_bytes() for suffix in suffixes for path in files(store, suffix)}
        old.upload("t", *numbers(12)[3:])
        wait_for(lambda: not any(path.exists() for path in sources))
    replace_manifests(store, backup)

    with TieredCluster(1, tmp_path / "new", store, **BRIEF) as new:
        new.cli.done("tier", "verify", "--from", old.id, "t")
        assert [row["offsets"] for row in new.cli.json("tier", "restore", "--from", old.id, "--take-over")] == [12]
        new.upload("t", "12")
        assert new.cli.values("t") == numbers(13)
        new.cli.done("tier", "verify")


def test_a_truncated_object_beyond_an_old_manifest_is_a_gap(tmp_path, store):
    with TieredCluster(1, tmp_path / "old", store) as old:
        old.create("t", **KEPT_LOCALLY)
        old.upload("t", "0")
        newest = files(store, ".manifest")[-1]
        backup = {newest: newest.read_bytes()}
        old.upload("t", "1", "2")
    replace_manifests(store, backup)
    cut = files(store, ".records")[-1]
    cut.write_bytes(cut.read_bytes()[:50])

    with TieredCluster(1, tmp_path / "new", store, **BRIEF) as new:
        for command in ("verify", "restore"):
            assert "the footer of an object is corrupt" in new.cli.failed("tier", command, "--from", old.id, "t")
        new.cli.done("tier", "restore", "--from", old.id, "--accept-loss")
        assert new.cli.values("t") == numbers(2)


def test_a_copy_fails_at_a_corrupt_object(tmp_path, store):
    with TieredCluster(1, tmp_path / "node", store) as cluster:
        cluster.create("t")
        cluster.upload("t", "corrupt", "intact")
        cluster.wait_until_only_tiered("t")
        files(store, ".records")[0].write_bytes(b"garbage")

        restore = ["tier", "restore", "t", "--as", "copy"]
        assert "1 of its objects could not be copied" in cluster.cli.failed(*restore)
        cluster.cli.done(*restore, "--accept-loss")


def test_a_missing_object_among_the_deleted_records_is_a_gap(tmp_path, store):
    with TieredCluster(1, tmp_path / "node", store, **{"remote.log.delete.delay.ms": 86_400_000}) as cluster:
        cli = cluster.cli
        cluster.create("t", **KEPT_LOCALLY)
        cluster.upload("t", *numbers(3))
        cli.done("topic", "trim", "t", "--before", "end")
        cluster.upload("t", "3")
        files(store, ".records")[1].unlink()

        restore = ["tier", "restore", "t", "--with-deleted", "--as", "before"]
        assert "lacks 1 of its offsets" in cli.failed(*restore)
        assert [row["offsets"] for row in cli.json(*restore, "--accept-loss")] == [3]
        assert cli.values("before") == ["0", "2", "3"]
