"""A clone, which starts from a backup or from a snapshot of a running node, neither deletes nor replaces a record."""

import time

import pytest
from acl_server import Connection
from batches import append
from broker import norn, wait_until_healthy
from bucket import KEY
from commands import numbers
from tiered import EARLIEST, KEPT_LOCALLY, NOT_LEADER_OR_FOLLOWER, SWITCH_OFF, TASK_INTERVAL, TieredCluster, fetch_error
from waiting import wait_for

# The store falls to a clone after a second of silence, and its leaders look for garbage several times a second.
HASTY = {TASK_INTERVAL: 100, "internal.remote.log.sweep.interval.ms": 300}
RESIGNED = "started from a backup"
# In so many checks a cluster would have taken the store over, or deleted what it holds to be garbage.
CHECKS = 20
STORAGE_ERROR = 56


@pytest.fixture
def original(tmp_path, bucket):
    return TieredCluster(1, tmp_path / "original", bucket, **HASTY, **{KEY: "original"})


@pytest.fixture
def clone(tmp_path, bucket):
    return TieredCluster(1, tmp_path / "clone", bucket, **HASTY, **{KEY: "clone"})


def back_up(original, clone):
    wait_for(original.is_owner)
    original.stop()
    original.clone_into(clone)
    original.start()
    wait_for(original.is_owner)


def forget_addresses(bucket):
    """Leaves no hint of a clone, as if it had the addresses of its original."""
    for name in bucket.names("/endpoints-"):
        del bucket.contents[name]


def keep_in_step(bucket, owner):
    """Makes each check of another cluster wait for one of the running owner, so that a pause of a busy machine is no silence."""
    key = owner.nodes[0].settings[KEY]

    def delay(request):
        if request.is_check() and request.key != key:
            checks = bucket.count_checks(key)
            wait_for(lambda: bucket.count_checks(key) > checks or not owner.running())

    bucket.fault = delay


@pytest.mark.parametrize("source", ["backup", "snapshot"])
def test_a_drill_beside_its_original_sends_no_change_to_the_store(bucket, original, clone, source):
    topics = ("trimmed", "deleted", "off", "expired")
    with original:
        for topic in topics:
            original.create(topic)
            original.upload(topic, "first", "second")
            original.wait_until_only_tiered(topic)
        if source == "backup":
            back_up(original, clone)
        else:
            # The metadata of an idle original stays as it is, so only its lease tells it from the clone.
            bucket.wait_for_checks(5, "original")
            original.clone_into(clone)

        keep_in_step(bucket, original)
        with clone.unchecked():
            clone.cli.done("topic", "delete", "deleted")
            clone.cli.done("topic", "config", "off", *SWITCH_OFF)
            clone.cli.done("topic", "config", "expired", "retention.ms=1")
            clone.cli.write("trimmed", ["drill"])
            clone.wait_for_problem(RESIGNED)
            clone.cli.failed("topic", "trim", "trimmed", "--before=1")
            assert clone.cli.values("trimmed") == ["first", "second", "drill"]
            assert clone.offset("expired", EARLIEST) == 0
            clone.stop()
        assert bucket.changes_by("clone") == []

        for topic in topics:
            original.upload(topic, "third")
            assert original.cli.values(topic) == ["first", "second", "third"]
        wait_until_healthy(original.bootstrap)


def test_the_deletions_of_a_drill_stay_without_effect_when_its_cluster_becomes_the_owner(bucket, original, clone):
    with original:
        for topic in ("trimmed", "deleted", "off"):
            original.create(topic)
            original.upload(topic, f"record of {topic}")
            original.wait_until_only_tiered(topic)
        back_up(original, clone)
        keep_in_step(bucket, original)
        with clone.unchecked():
            clone.wait_for_problem(RESIGNED)
            clone.cli.failed("topic", "trim", "trimmed", "--before=1")
            clone.cli.done("topic", "delete", "deleted")
            clone.cli.done("topic", "config", "off", *SWITCH_OFF)

    with clone.reclaimed():
        clone.upload("trimmed", "later")
        bucket.wait_for_checks(CHECKS, "clone")
        assert clone.cli.values("trimmed") == ["record of trimmed", "later"]
    assert bucket.has_record("record of deleted")
    assert bucket.has_record("record of off")


def test_a_clone_that_has_seen_its_original_alive_takes_over_only_on_command(bucket, original, clone):
    with original:
        original.create("t")
        back_up(original, clone)
        keep_in_step(bucket, original)
        with clone.unchecked():
            # The command takes nothing from a running owner.
            clone.wait_for_problem(RESIGNED)
            clone.cli.done("tier", "reclaim")
            bucket.wait_for_checks(CHECKS, "clone")
            original.upload("t", "beside the clone")
            original.kill()
            bucket.wait_for_checks(CHECKS, "clone")
            assert not clone.is_owner()

            clone.cli.done("tier", "reclaim")
            wait_for(clone.is_owner)
            clone.upload("t", "alone")
            assert clone.cli.values("t") == ["beside the clone", "alone"]


def test_of_two_clones_that_start_at_the_same_moment_one_becomes_the_owner(bucket, original, clone):
    with original:
        original.create("t")
        original.upload("t", "shared")
        original.stop()
    original.clone_into(clone)
    forget_addresses(bucket)
    contenders = set()

    def wait_for_rival(request):
        if request.kind == "PUT" and "/owner-" in request.name:
            contenders.add(request.key)
            wait_for(lambda: len(contenders) == 2)

    bucket.fault = wait_for_rival
    for cluster in (original, clone):
        cluster.nodes[0].settings[TASK_INTERVAL] = "600000"
    with original.unchecked(), clone.unchecked():
        [winner] = wait_for(lambda: [cluster for cluster in (original, clone) if cluster.is_owner()])
        loser = clone if winner is original else original
        loser.cli.done("topic", "delete", "t")
        loser.wait_for_problem(RESIGNED)
        winner.upload("t", "own")
        winner.wait_until_only_tiered("t")
        assert winner.cli.values("t") == ["shared", "own"]


def test_a_backup_rejects_records_until_the_store_has_shown_it_the_later_ones(bucket, original, clone):
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.cli.create("plain")
        original.upload("t", "before")
        back_up(original, clone)
        original.upload("t", "after")

    bucket.fault = lambda _: 403
    with clone.unchecked():
        assert clone.try_write("t", "at once") == NOT_LEADER_OR_FOLLOWER
        clone.cli.write("plain", ["not tiered"])
        assert clone.cli.values("t") == ["before"]
        clone.wait_for_problem("reject records")
        assert clone.try_write("t", "later") == NOT_LEADER_OR_FOLLOWER

        bucket.fault = lambda _: None
        clone.cli.done("tier", "reclaim")
        clone.upload("t", "new")
        assert clone.cli.values("t") == ["before", "after", "new"]
        clone.drop_local("t")
        assert clone.cli.values("t") == ["before", "after", "new"]


@pytest.mark.parametrize("count", [1, 2, 3], ids=["shorter log", "equal length", "longer log"])
def test_a_backup_that_does_not_wait_for_the_store_keeps_its_records_and_leaves_a_fork(tmp_path, bucket, original, clone, count):
    # Both have restarted once, so their different records have the same leader epoch.
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.upload("t", "before")
        [topic] = original.cli.json("tier", "list")
        back_up(original, clone)
        original.upload("t", "forked 1", "forked 2")

    clone.nodes[0].settings["remote.log.startup.wait.ms"] = "100"
    bucket.fault = lambda _: 403
    with clone.unchecked():
        clone.cli.write("t", numbers(count))
        bucket.fault = lambda _: None
        clone.cli.done("tier", "reclaim")
        clone.drop_local("t")
        bucket.wait_for_checks(CHECKS, "clone")
        assert clone.cli.values("t") == ["before", *numbers(count)]

        [fork] = [row["topicId"] for row in clone.cli.json("tier", "list") if row["topicId"] != topic["topicId"]]
        with TieredCluster(1, tmp_path / "spare", bucket) as spare:
            # An id may begin with a dash.
            restored = norn("tier", "restore", f"--from={clone.id}", *spare.cli.flags, "--", fork)
            assert restored.returncode == 0, restored.stderr
            [row] = spare.cli.json("tier", "status")
            assert [(record.offset(), record.value()) for record in spare.cli.read(row["topic"])] == [(1, b"forked 1"), (2, b"forked 2")]

        purged = norn("tier", "purge", *clone.cli.flags, "--", fork)
        assert purged.returncode == 0, purged.stderr
        wait_for(lambda: not bucket.has_record("forked"))
        clone.cli.done("tier", "verify", "t")


@pytest.mark.parametrize(
    ("command", "setting"),
    [(("topic", "config", "t"), "retention.ms"), (("cluster", "config"), "log.retention.ms")],
    ids=["of the topic", "of the cluster"],
)
def test_a_backup_does_not_apply_a_retention_that_was_raised_since(bucket, original, clone, command, setting):
    with original:
        original.create("t")
        original.cli.done(*command, f"{setting}=3600000")
        back_up(original, clone)
        original.cli.done(*command, f"{setting}=-1")
        original.cli.write("t", ["two hours old"], since_ms=int(time.time() - 7200) * 1000)
        original.wait_until_only_tiered("t")

    with clone.reclaimed():
        clone.upload("t", "new")
        bucket.wait_for_checks(CHECKS, "clone")
        assert clone.cli.values("t") == ["two hours old", "new"]


def test_a_backup_does_not_resume_the_deletion_of_a_tier_that_was_filled_again(bucket, original, clone):
    values = [f"precious {number}" for number in range(3)]
    with original:
        original.create("t")
        original.upload("t", "early")
        original.cli.done("topic", "config", "t", *SWITCH_OFF)
        wait_for(lambda: not bucket.names(".records"))
        # This topic keeps the clone checking the store.
        original.create("other")
        back_up(original, clone)
        original.cli.done("topic", "config", "t", "remote.storage.enable=true")
        original.upload("t", *values)

    # With the second start, the clone's leader epoch passes that of the original's objects.
    for _ in range(2):
        with clone.reclaimed():
            wait_for(clone.is_owner)
            bucket.wait_for_checks(CHECKS, "clone")
            clone.stop()
    assert [value for value in values if bucket.has_record(value)] == values


def test_a_snapshot_continues_after_the_records_that_its_original_uploaded_before_it_died(bucket, original, clone):
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.upload("t", "before")
        original.clone_into(clone)
        original.upload("t", "after")
        bucket.wait_for_checks(5, "original")

    with clone.reclaimed():
        clone.upload("t", "new")
        clone.drop_local("t")
        assert clone.cli.values("t") == ["before", "after", "new"]


def test_a_snapshot_spares_the_records_of_which_no_lease_tells(bucket, original, clone):
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.upload("t", "before")
        original.clone_into(clone)
        bucket.fault = lambda request: 403 if request.kind == "PUT" and request.key == "original" and "/claim-" in request.name else None
        original.upload("t", "after")

    with clone.reclaimed():
        clone.upload("t", "new")
        clone.drop_local("t")
        bucket.wait_for_checks(CHECKS, "clone")
        # The record is in a fork if the clone has given its offset away before it found it.
        assert clone.cli.values("t") in (["before", "after", "new"], ["before", "new"])
    assert bucket.has_record("after")


def test_an_original_that_returns_after_its_clone_took_over_only_reads(bucket, original, clone):
    with original:
        original.create("t")
        back_up(original, clone)
        original.upload("t", "of the original")

    with clone.reclaimed():
        clone.upload("t", "of the clone")
        clone.wait_until_only_tiered("t")
        changes = bucket.changes_by("original")
        keep_in_step(bucket, clone)
        with original.unchecked():
            original.cli.done("topic", "delete", "t")
            original.wait_for_problem(RESIGNED)
        assert bucket.changes_by("original") == changes
        clone.upload("t", "later")
        assert clone.cli.values("t") == ["of the original", "of the clone", "later"]


def test_an_original_keeps_the_records_whose_offsets_its_clone_has_reused_and_deleted(bucket, original, clone):
    with original:
        original.create("t", **KEPT_LOCALLY)
        back_up(original, clone)
        bucket.fault = lambda request: 403 if request.kind == "PUT" and request.name.endswith(".records") else None
        original.cli.write("t", ["acknowledged"])

    bucket.fault = lambda request: 403 if request.key == "original" else None
    with clone.reclaimed():
        clone.upload("t", "trimmed")
        clone.stop()
    # The next leader epoch lets the trim drop the one that would tell the records apart.
    with clone.unchecked():
        clone.upload("t", "of the clone")
        clone.cli.done("topic", "trim", "t", "--before=1")
        wait_for(lambda: not bucket.has_record("trimmed"))

    bucket.fault = lambda _: None
    with original.reclaimed():
        original.upload("t", "later")
        original.drop_local("t")
        assert original.cli.values("t") == ["acknowledged", "later"]
    assert bucket.has_record("of the clone")


def test_a_backup_finds_the_later_records_although_their_manifest_is_corrupt(bucket, original, clone):
    with original:
        original.create("t", **KEPT_LOCALLY)
        original.upload("t", "before")
        back_up(original, clone)
        original.upload("t", "after")
    # The server may still be executing the broker's last deletion.
    bucket.contents.update({name: content[:-1] for name, content in bucket.contents.copy().items() if name.endswith(".manifest")})

    with clone.reclaimed():
        clone.upload("t", "new")
        assert clone.cli.values("t") == ["before", "after", "new"]
        clone.cli.done("tier", "verify", "t")


def test_a_backup_resumes_the_deletion_of_its_only_topic(bucket, original, clone):
    original.nodes[0].settings["remote.log.delete.delay.ms"] = "86400000"
    with original:
        original.create("t")
        original.upload("t", "deleted")
        manifests = set(bucket.names(".manifest"))
        original.cli.done("topic", "delete", "t")
        wait_for(lambda: set(bucket.names(".manifest")) - manifests)
        back_up(original, clone)

    assert bucket.has_record("deleted")
    with clone.reclaimed():
        wait_for(lambda: not bucket.has_record("deleted"))


def test_a_snapshot_rejects_trims_before_it_has_noticed_its_original(original, clone):
    with original:
        original.create("t")
        original.upload("t", "kept")
        original.clone_into(clone)
        # Without a second check, and with this lease unreleased, the clone stays in doubt.
        clone.nodes[0].settings.update({TASK_INTERVAL: "600000", "remote.log.copy.interval.ms": "600000"})

    with clone.unchecked(), Connection(clone.nodes[0].port) as connection:
        clone.cli.write("t", ["drill"])
        topics = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 1}]}]
        response = connection.ask("DeleteRecords", 1, topics=topics, timeout_ms=30_000)
        assert response["topics"][0]["partitions"][0]["error_code"] != 0
        assert clone.cli.values("t") == ["kept", "drill"]


def write_at_noon(cluster, value):
    """Equal timestamps tell no records apart, and let all objects be merged."""
    append(cluster.nodes[0], "t", [(None, value.encode())], timestamp=1_700_049_600_000)


def diverge(bucket, original, clone, is_kept_locally=False):
    """Gives each its own record at offset 1, and lets the clone merge the shared one. Returns the object with the original's."""
    with original:
        original.create("t", retention__ms=-1)
        write_at_noon(original, "shared")
        original.wait_until_only_tiered("t")
        back_up(original, clone)
        if is_kept_locally:
            original.cli.done("topic", "config", "t", "local.retention.ms=-2")
        write_at_noon(original, "of the original")
        original.wait_until_copied("t")
        if not is_kept_locally:
            original.wait_until_only_tiered("t")
    shared, forked = bucket.names(".records")

    clone.nodes[0].settings["remote.log.startup.wait.ms"] = "100"
    bucket.fault = lambda _: 403
    with clone.unchecked():
        clone.nodes[0].wait_for_log("accept records without the remote storage")
        clone.leader("t")
        write_at_noon(clone, "of the clone")
        bucket.fault = lambda _: None
        clone.cli.done("tier", "reclaim")
        for value in numbers(8):
            clone.wait_until_copied("t")
            write_at_noon(clone, value)
        wait_for(lambda: shared not in bucket.contents)
    return forked


def test_a_diverged_original_does_not_serve_the_record_of_its_clone_for_a_missing_one(bucket, original, clone):
    del bucket.contents[diverge(bucket, original, clone)]
    original.nodes[0].settings[TASK_INTERVAL] = "600000"
    with original.unchecked():
        wait_for(lambda: original.try_write("t", "later") == 0)
        assert fetch_error(original, 1) == STORAGE_ERROR
        wait_for(lambda: fetch_error(original, 0) == 0)


def test_a_diverged_original_that_owns_the_store_again_finds_the_records_that_its_clone_has_merged(bucket, original, clone):
    diverge(bucket, original, clone)
    with original.reclaimed():
        original.upload("t", "later")
        bucket.wait_for_checks(CHECKS, "original")
        assert fetch_error(original, 0) == 0
        assert original.cli.values("t") == ["shared", "of the original", "later"]
        forks = [row["topicId"] for row in original.cli.json("tier", "list") if row["state"] == "fork"]
        assert forks
        for fork in forks:
            assert "the only copy" in original.cli.failed("tier", "purge", fork)


def purge_fork(bucket, clone):
    with clone.unchecked():
        wait_for(clone.is_owner)
        [fork] = [row["topicId"] for row in clone.cli.json("tier", "list") if row["state"] == "fork"]
        clone.cli.done("tier", "purge", fork)
        wait_for(lambda: not bucket.has_record("of the original"))


@pytest.mark.parametrize("loss", ["purged", "without its manifests"])
def test_a_diverged_original_whose_fork_is_gone_reports_that_and_serves_no_record_of_its_clone(bucket, original, clone, loss):
    diverge(bucket, original, clone)
    if loss == "purged":
        purge_fork(bucket, clone)
    else:
        [manifest] = bucket.names("/fork")
        for name in bucket.names(manifest.rpartition("/")[2]):
            del bucket.contents[name]

    with original.reclaimed():
        wait_for(original.is_owner)
        assert wait_for(lambda: fetch_error(original, 1), lambda error: error != NOT_LEADER_OR_FOLLOWER) == STORAGE_ERROR
        original.wait_for_problem("a clone has tiered other records at the offsets from 1 up to 2")
        assert original.try_write("t", "rejected") == NOT_LEADER_OR_FOLLOWER

        original.cli.done("tier", "restore", "t", "--as", "other")
        original.cli.done("topic", "delete", "t")
        assert original.cli.values("other")[:2] == ["shared", "of the clone"]


def test_a_diverged_original_whose_fork_is_purged_uploads_its_local_records_again(bucket, original, clone):
    diverge(bucket, original, clone, is_kept_locally=True)
    purge_fork(bucket, clone)
    with original.reclaimed():
        original.upload("t", "later")
        original.drop_local("t")
        assert original.cli.values("t") == ["shared", "of the original", "later"]
