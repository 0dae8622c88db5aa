"""The nodes and the store of the releases with tiered storage are read, upgraded and restored.

Tests that are marked `full` also run their binaries: NORN_TEST_TIERED_BINARY names that of 0.4, and NORN_TEST_LEVEL_8_BINARY that of 0.6.
"""

import os

import pytest
from broker import NORN, Broker, wait_until_healthy
from bucket import KEY
from load import Load, assert_all_delivered, create_topics
from stored_data import Fixture, upgrade_if_awaited
from stored_tiers import Tiers
from tiered import KEPT_LOCALLY, TASK_INTERVAL, TieredCluster
from voters import bootstrap
from waiting import wait_for

DELAY = "remote.log.delete.delay.ms"
HASTY = {TASK_INTERVAL: 200}
OLD_KEY = {KEY: "old"}


@pytest.fixture
def stored(tmp_path):
    return Fixture("1b733355-tiers-killed", tmp_path)


def raise_to_highest_level(tiers, nodes):
    highest = int(tiers.commands.done("cluster", "upgrade").split()[-1])
    wait_for(lambda: all(node.metric("norn_feature_level") == highest and node.metric("norn_tier_owner") == 1 for node in nodes))


def restore(stored, tiers, cluster, *flags):
    """Restores the topics into a new cluster, to which `tiers` then leads."""
    restored = cluster.cli.json("tier", "restore", f"--from={stored.expected['cluster_id']}", *flags)
    assert {row["topic"] for row in restored} == set(tiers.values)
    tiers.connect(cluster.nodes)
    tiers.check()


def take_over(stored, tiers, directory):
    with TieredCluster(1, directory, stored.store, **HASTY) as new:
        restore(stored, tiers, new, "--take-over")
        tiers.go_on("after the take-over")
        new.cli.done("topic", "delete", *tiers.values)
        # Only the object that the old cluster had borrowed stays.
        wait_for(lambda: sum(path.suffix == ".records" for path in stored.store.objects()) == 1)


def wait_for_pending_deletions(stored):
    for topic in ("deleted", "off"):
        wait_for(lambda: not stored.store.objects(stored.expected["folders"][topic]))


def test_a_new_cluster_takes_over_the_store_as_the_release_has_left_it(tmp_path, stored):
    tiers = Tiers(stored.brokers)
    # The store lacks the last changes.
    tiers.values |= {"recent": ["uploaded"], "deleted": ["own"], "off": ["own"]}
    take_over(stored, tiers, tmp_path / "new")


def test_the_retention_of_a_later_leader_deletes_no_record_that_was_restored_from_the_release(tmp_path, stored):
    with TieredCluster(1, tmp_path / "new", stored.store) as new:
        restored = new.cli.run("tier", "restore", f"--from={stored.expected['cluster_id']}", "recent")
        assert restored.returncode == 0 and "defaults are unknown" in restored.stderr, restored.stderr
        new.stop()
    new.nodes[0].settings["log.retention.bytes"] = "1"
    with new:
        new.upload("recent", "later")
        assert new.cli.values("recent") == ["uploaded", "later"]


def test_the_nodes_of_level_6_own_their_store_after_the_upgrade_and_can_be_restored(tmp_path, stored):
    with stored.cluster() as nodes:
        tiers = Tiers(nodes)
        tiers.check()
        tiers.check_group()
        wait_for(lambda: all(node.metric("norn_tier_owner") == 1 for node in nodes))
        tiers.commands.done("tier", "purge", "--all")
        wait_for_pending_deletions(stored)
        tiers.go_on("at level 8")
        with TieredCluster(1, tmp_path / "drill", stored.store) as drill:
            restore(stored, tiers, drill)
        tiers.connect(nodes)
    with stored.cluster():
        tiers.go_on("after a crash")
        tiers.check_group()
    take_over(stored, tiers, tmp_path / "new")


def test_the_nodes_of_level_6_change_no_object_if_their_upgrade_follows_a_take_over(tmp_path, stored):
    with TieredCluster(1, tmp_path / "new", stored.store, **HASTY) as new:
        new.cli.done("tier", "restore", f"--from={stored.expected['cluster_id']}", "--take-over")
    objects = set(stored.store.objects())
    with stored.launched() as nodes:
        upgrade_if_awaited(nodes)
        wait_for(lambda: all("has taken topics of this one over" in node.get("/healthz")[1] for node in nodes))
    assert set(stored.store.objects()) == objects


def test_a_backup_of_level_6_adopts_the_records_that_its_upgraded_original_has_tiered(tmp_path, stored):
    backup = Fixture("1b733355-tiers-killed", tmp_path / "backup")
    for node in backup.brokers:
        node.settings |= stored.store.settings
    with stored.cluster() as nodes:
        tiers = Tiers(nodes)
        tiers.go_on("by the original")
    with backup.cluster() as nodes:
        wait_for(lambda: all(node.metric("norn_tier_owner") == 1 for node in nodes))
        tiers.connect(nodes)
        tiers.check()
        tiers.go_on("by the backup")


@pytest.mark.parametrize("commit", ["d1bc8dec", "ad00b038", "458f854f", pytest.param("f45f816e", marks=pytest.mark.full)])
def test_the_nodes_from_level_7_on_own_their_store_again_and_go_on(tmp_path, commit):
    with Fixture(f"{commit}-tiers-killed", tmp_path).cluster() as nodes:
        wait_for(lambda: all(node.metric("norn_tier_owner") == 1 for node in nodes))
        tiers = Tiers(nodes)
        tiers.check()
        tiers.check_group()
        tiers.go_on("after the crash")
        raise_to_highest_level(tiers, nodes)
        tiers.go_on("at the highest level")


@pytest.mark.full
def test_a_cluster_of_the_previous_release_rolls_forward_and_back_under_load_and_is_raised_and_restored(tmp_path):
    release = os.environ["NORN_TEST_LEVEL_8_BINARY"]
    stored = Fixture("ad00b038-tiers-killed", tmp_path)
    for node in stored.brokers:
        node.binary = release
    with stored.cluster() as nodes:
        tiers = Tiers(nodes)
        servers = bootstrap(nodes)
        # The store would keep the deleted objects for a day.
        tiers.commands.done("tier", "purge", "--all")
        wait_for_pending_deletions(stored)
        create_topics(servers, "orders")
        tiers.commands.done("topic", "config", "orders", "remote.storage.enable=true", "local.retention.ms=1")
        load = Load(servers, "orders", 30, pause=0.2, **{"enable.idempotence": True, "message.timeout.ms": 300_000})
        for binary, end in [(NORN, Broker.stop), (release, Broker.kill), (NORN, Broker.kill)]:
            for node in nodes:
                assert not end(node), node.log()
                node.binary = binary
                node.start()
                wait_until_healthy(servers)
                load.await_ack()
                tiers.go_on(f"after start {node.starts} of node {node.id}")
        raise_to_highest_level(tiers, nodes)
        tiers.go_on("at the highest level")
        tiers.check_group()
        load.await_ack()
        load.stop()
        tiers.wait_until_at_end("localStart", "orders")
        assert_all_delivered(load, servers)
        tiers.values["orders"] = tiers.commands.values("orders")
        wait_for(lambda: any(path.suffix == ".offsets" for path in stored.store.objects()))

    with TieredCluster(1, tmp_path / "new", stored.store, **HASTY) as new:
        restore(stored, tiers, new, "--take-over")
        tiers.check_group()


def old_cluster(directory, bucket, **settings):
    """A single node of 0.4."""
    cluster = TieredCluster(1, directory, bucket, **settings)
    [node] = cluster.nodes
    del node.settings[DELAY]
    node.binary = os.environ["NORN_TEST_TIERED_BINARY"]
    return cluster


@pytest.mark.full
def test_an_old_node_that_boots_after_a_take_over_changes_no_object(tmp_path, bucket):
    with old_cluster(tmp_path / "old", bucket, **OLD_KEY, **HASTY) as old:
        old.create("t", **KEPT_LOCALLY)
        old.upload("t", "old")

    with TieredCluster(1, tmp_path / "new", bucket, **HASTY) as new:
        new.cli.done("tier", "restore", f"--from={old.id}", "--take-over")
        new.upload("t", "new")
        changes = bucket.changes_by("old")
        with old.unchecked():
            old.wait_for_problem("tiered storage fails")
            old.cli.done("topic", "delete", "t")
            bucket.wait_for_checks(3, "old")
        assert bucket.changes_by("old") == changes
        new.cli.done("tier", "verify")
        assert new.cli.values("t") == ["old", "new"]


@pytest.mark.full
def test_a_backup_from_before_the_upgrade_respects_the_leases_of_its_original(tmp_path, bucket):
    clone = old_cluster(tmp_path / "clone", bucket, **OLD_KEY)
    with old_cluster(tmp_path / "original", bucket, **HASTY) as original:
        original.create("t")
        original.upload("t", "at level 6")
    original.clone_into(clone)

    original.nodes[0].binary = NORN
    with original:
        original.upload("t", "with the new build")
        wait_for(lambda: {name.rpartition("-")[2] for name in bucket.names("/claim-")} == {"held"})
        with clone.unchecked():
            clone.cli.done("topic", "delete", "t")
            clone.wait_for_problem("started from a backup")
        assert bucket.changes_by("old") == []
        original.wait_until_only_tiered("t")
        assert original.cli.values("t") == ["at level 6", "with the new build"]
