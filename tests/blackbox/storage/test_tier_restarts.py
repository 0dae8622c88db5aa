"""A start of all brokers may be that of a clone, and may find the store full or down."""

import pytest
from broker import norn
from bucket import KEY
from tiered import EARLIEST, EARLIEST_LOCAL, KEPT_LOCALLY, NOT_LEADER_OR_FOLLOWER, TASK_INTERVAL, TieredCluster
from waiting import wait_for

# In so many checks a cluster would have taken a silent store over.
CHECKS = 20
SERVER_ERROR = 500


@pytest.fixture
def original(tmp_path, bucket):
    return TieredCluster(1, tmp_path / "original", bucket, **{TASK_INTERVAL: 100, KEY: "original"})


@pytest.fixture
def clone(tmp_path, bucket):
    return TieredCluster(1, tmp_path / "clone", bucket, **{TASK_INTERVAL: 100, KEY: "clone"})


def wait_for_error(cluster, text):
    """Health shows the same text, but only after some seconds."""
    wait_for(lambda: cluster.cli.run("tier", "status").stdout, lambda status: text in status)


def test_a_copy_of_a_stopped_cluster_deletes_nothing_and_leaves_the_store_to_its_original(bucket, original, clone):
    with original:
        original.create("t")
        original.upload("t", "kept")
        original.stop()
    original.clone_into(clone)

    with clone.unchecked():
        clone.cli.done("topic", "config", "t", "retention.ms=1")
        wait_for_error(clone, "norn tier reclaim")
        bucket.wait_for_checks(CHECKS, "clone")
        assert not clone.is_owner()
        assert all("/claim-" in request.name for request in bucket.changes_by("clone"))
        with original:
            original.upload("t", "later")
            assert original.cli.values("t") == ["kept", "later"]


def test_a_running_cluster_keeps_its_local_records_when_a_clone_trims_them(bucket, original, clone):
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.upload("t", "first", "second")
        original.clone_into(clone)
        bucket.fault = lambda request: 403 if request.key == "original" else None
        with clone.reclaimed():
            wait_for(clone.is_owner)
            clone.cli.done("topic", "trim", "t", "--before=2")
            wait_for(lambda: not bucket.has_record("second"))

        bucket.fault = lambda _: None
        wait_for(lambda: "keeps those that its disks have" in original.logs() or original.offset("t", EARLIEST) > 0)
        assert original.cli.values("t") == ["first", "second"]

        original.cli.done("tier", "reclaim")
        original.upload("t", "third")
        original.drop_local("t")
        assert original.cli.values("t") == ["first", "second", "third"]


def trim_on_clone(bucket, clone):
    with clone.reclaimed():
        wait_for(clone.is_owner)
        manifests = set(bucket.names(".manifest"))
        clone.cli.done("topic", "trim", "t", "--before=2")
        wait_for(lambda: not bucket.has_record("second") and manifests.isdisjoint(bucket.names(".manifest")))


def values_after_outage(bucket, original):
    bucket.fault = lambda _: None
    wait_for(lambda: "keeps those that its disks have" in original.logs() or original.offset("t", EARLIEST) > 0)
    return original.cli.values("t")


def test_a_cluster_that_started_without_the_store_keeps_the_local_records_that_a_clone_then_trims(bucket, original, clone):
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.upload("t", "first", "second")
        original.stop()
    original.clone_into(clone)

    bucket.fault = lambda request: 403 if request.key == "original" else None
    with original.unchecked():
        trim_on_clone(bucket, clone)
        assert values_after_outage(bucket, original) == ["first", "second"]


def test_a_cluster_with_records_of_its_own_keeps_those_that_a_clone_trimmed_before_its_restart(bucket, original, clone):
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.upload("t", "first", "second")
        original.clone_into(clone)
        bucket.fault = lambda request: 403 if request.key == "original" else None
        original.cli.write("t", ["third"])
        trim_on_clone(bucket, clone)
        original.stop()

    with original.unchecked():
        assert values_after_outage(bucket, original) == ["first", "second", "third"]


@pytest.mark.parametrize("is_recovered", [False, True], ids=["restarted", "recovered"])
def test_a_stopped_cluster_keeps_the_local_records_that_a_clone_trims(bucket, original, clone, is_recovered):
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.upload("t", "first", "second")
        original.stop()
    original.clone_into(clone)
    trim_on_clone(bucket, clone)
    if is_recovered:
        recovered = norn("metadata", "recover", "--force", *(f"--set={name}={value}" for name, value in original.nodes[0].settings.items()))
        assert recovered.returncode == 0, recovered.stderr

    with original.reclaimed():
        original.upload("t", "third")
        original.drop_local("t")
        assert original.cli.values("t") == ["first", "second", "third"]


@pytest.mark.parametrize(
    "command",
    [("trim", "t", "--before=1"), ("config", "t", "retention.ms=1"), ("delete", "t")],
    ids=["trim", "retention", "deletion"],
)
def test_a_backup_keeps_the_local_records_that_its_original_has_deleted(bucket, original, clone, command):
    original.nodes[0].settings["remote.log.delete.delay.ms"] = "86400000"
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.upload("t", "first", "second")
        original.stop()
    original.clone_into(clone)
    with original:
        original.upload("t", "third")
        manifests = set(bucket.names(".manifest"))
        original.cli.done("topic", *command)
        wait_for(lambda: set(bucket.names(".manifest")) - manifests)
        original.stop()

    with clone.reclaimed():
        clone.upload("t", "fourth")
        assert clone.offset("t", EARLIEST_LOCAL) == 0
        clone.drop_local("t")
        assert clone.cli.values("t") == ["first", "second", "fourth"]
        if command[0] != "config":
            clone.nodes[0].wait_for_log("kept as the fork")
            assert bucket.has_record("third")

        clone.cli.done("topic", "trim", "t", "--before=1")
        assert clone.cli.values("t") == ["second", "fourth"]


def test_a_cluster_that_waits_after_a_crash_cannot_be_taken_over(tmp_path, bucket):
    with TieredCluster(1, tmp_path / "old", bucket, **{"remote.log.copy.interval.ms": 1000, TASK_INTERVAL: 1000}) as old:
        old.create("t")
        old.upload("t", "first")

    with TieredCluster(1, tmp_path / "new", bucket, **{TASK_INTERVAL: 100}) as new, old.unchecked():
        assert "still runs" in new.cli.failed("tier", "restore", f"--from={old.id}", "--take-over")
        assert not old.is_owner()


def test_of_two_clones_that_wait_after_a_crash_neither_becomes_the_owner_while_both_run(bucket, original, clone):
    with original:
        original.create("t")
        original.upload("t", "first")
    original.clone_into(clone)
    # Without these objects, the clone seems to have the addresses of its original.
    for name in bucket.names("/endpoints-"):
        del bucket.contents[name]

    before = {key: bucket.count_checks(key) for key in ("original", "clone")}

    def is_ahead(key):
        checks = {other: bucket.count_checks(other) - count for other, count in before.items()}
        return checks[key] > min(checks.values())

    def keep_in_step(request):
        if request.is_check():
            wait_for(lambda: bucket.fault is not keep_in_step or not is_ahead(request.key))

    bucket.fault = keep_in_step
    with original.unchecked():
        with clone.unchecked():
            bucket.wait_for_checks(CHECKS, "clone")
            for cluster in (original, clone):
                wait_for_error(cluster, "stop one of the two")
                assert not cluster.is_owner()
            bucket.fault = lambda _: None
        original.upload("t", "second")


@pytest.mark.parametrize("fills", ["before the stop", "after the stop"])
def test_a_full_store_is_freed_after_a_restart(bucket, original, fills):
    def reject_puts(request):
        return SERVER_ERROR if request.kind == "PUT" and (bucket.has_record("deleted") or bucket.has_record("trimmed")) else None

    original.nodes[0].settings["remote.log.delete.delay.ms"] = "86400000"
    with original:
        for topic in ("deleted", "trimmed"):
            original.create(topic)
            original.upload(topic, topic)
        if fills == "before the stop":
            bucket.fault = reject_puts
        original.stop()

    bucket.fault = reject_puts
    with original.unchecked():
        original.cli.done("topic", "delete", "deleted")
        original.cli.done("tier", "purge", "deleted")
        original.cli.done("topic", "trim", "trimmed", "--before=1")
        original.cli.done("tier", "purge", "trimmed")
        original.upload("trimmed", "later")
        assert original.cli.values("trimmed") == ["later"]
        assert not bucket.has_record("deleted")


def test_a_dynamic_setting_ends_the_wait_for_a_store_that_is_down(bucket, original):
    with original:
        original.create("t")
        original.upload("t", "first")

    with bucket.down(), original.unchecked():
        assert original.try_write("t", "rejected") == NOT_LEADER_OR_FOLLOWER
        original.cli.done("cluster", "config", "remote.log.startup.wait.ms=0")
        original.cli.write("t", ["accepted"])
