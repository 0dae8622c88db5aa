"""A restore brings back all records that the store has, and fails if it is known to lack some."""

import threading

from broker import norn
from commands import numbers
from tiered import KEPT_LOCALLY, LATEST, TASK_INTERVAL, TieredCluster
from waiting import wait_for

# Only a deletion uploads records that fill no object.
UNHURRIED = {"remote.log.delete.delay.ms": 86_400_000, "remote.log.copy.interval.ms": 900_000}
BRIEF = {TASK_INTERVAL: 200}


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
