"""Deleted topics and records wait in the store: `norn tier restore` brings them back, and `norn tier purge` ends the wait."""

import base64
import subprocess
import threading

import pytest
from commands import numbers
from tiered import KEPT_LOCALLY, SWITCH_OFF, TASK_INTERVAL, TieredCluster
from waiting import wait_for

DELAYED = {"remote.log.delete.delay.ms": 86_400_000, TASK_INTERVAL: 200, "internal.remote.log.sweep.interval.ms": 500}


@pytest.fixture
def cluster(tmp_path, bucket):
    with TieredCluster(1, tmp_path / "node", bucket, **DELAYED) as running:
        yield running


def waiting(cluster):
    """The states of the topics with bytes that await their deletion."""
    return {row["topic"]: row["state"] for row in cluster.cli.json("tier", "status") if row["waitingBytes"]}


def test_a_deleted_topic_comes_back_each_time_until_it_is_purged(cluster, bucket):
    cli = cluster.cli
    cluster.create("t", max__message__bytes=77_777)
    settings = cli.done("topic", "config", "t")
    for count in (1, 2, 3):
        cluster.upload("t", str(count - 1))
        cli.done("topic", "delete", "t")
        assert [row["offsets"] for row in cli.json("tier", "restore", "t")] == [count]
        assert cli.values("t") == numbers(count)
    assert cli.done("topic", "config", "t") == settings

    cli.done("tier", "purge", "--all")
    cli.done("tier", "verify")
    assert not bucket.names("/closed")

    cli.done("topic", "delete", "t")
    wait_for(lambda: waiting(cluster) == {"t": "deleted"})
    planned = cli.json("tier", "purge", "t", "--dry-run")
    assert [(row["topic"], row["state"], row["bytes"] > 0) for row in planned] == [("t", "deleted", True)]
    assert [row["offsets"] for row in cli.json("tier", "restore", "t", "--dry-run")] == [3]
    assert [row["bytes"] > 0 for row in cli.json("tier", "purge", "t")] == [True]
    assert not bucket.names(".records")
    assert "no topic t" in cli.failed("tier", "restore", "t")
    cluster.nodes[0].wait_for_log('change="purge the deleted records of topic')


def test_a_name_means_the_last_deletion_also_if_earlier_restores_have_left_nothing(cluster):
    cluster.create("t")
    cluster.upload("t", "only")
    for _ in range(3):
        cluster.cli.done("topic", "delete", "t")
        cluster.cli.done("tier", "restore", "t")
        wait_for(lambda: all(row["state"] == "tiered" or row["partitions"] == 0 for row in cluster.cli.json("tier", "list")))
    assert "was restored before" in cluster.cli.run("tier", "restore", "t").stderr
    cluster.cli.done("tier", "restore", "t", "--as", "copy")
    assert cluster.cli.values("t") == cluster.cli.values("copy") == ["only"]


def test_a_topic_comes_back_before_it_has_tombstones_but_not_once_its_purge_has_begun(cluster, bucket):
    cli = cluster.cli
    cluster.create("t")
    cluster.upload("t", "kept")
    [row] = cli.json("tier", "list")
    bucket.fault = lambda request: 403 if request.kind == "PUT" and f"{row['topicId']}/0/" in request.name else None
    cli.done("topic", "delete", "t")
    cli.done("tier", "restore", "t")
    assert cli.values("t") == ["kept"]

    bucket.fault = lambda request: 403 if request.kind == "DELETE" and "/0/" in request.name else None
    cli.done("topic", "delete", "t")
    assert "still has objects" in cli.failed("tier", "purge", "t", "--timeout", 0)
    assert "being deleted" in cli.failed("tier", "restore", "t")


def test_a_topic_that_a_client_has_created_meanwhile_is_not_overwritten(cluster):
    cli = cluster.cli
    cluster.create("t")
    cluster.upload("t", "former")
    cli.done("topic", "delete", "t")
    cli.create("t")
    cli.write("t", ["present"])

    assert "--as NAME" in cli.failed("tier", "restore", "t")
    assert [row["state"] for row in cli.json("tier", "list")] == ["deleted"]
    cli.done("tier", "restore", "t", "--as", "former")
    assert (cli.values("t"), cli.values("former")) == (["present"], ["former"])


def test_another_cluster_restores_a_deleted_topic_only_if_it_is_named(cluster, tmp_path, bucket):
    for topic in ("kept", "gone"):
        cluster.create(topic)
        cluster.upload(topic, topic)
    cluster.cli.done("topic", "delete", "gone")
    with TieredCluster(1, tmp_path / "other", bucket) as other:
        restore = ["tier", "restore", "--from", cluster.id]
        wait_for(lambda: [row["state"] for row in other.cli.json("tier", "list")] == ["deleted", "tiered"])
        assert [row["topic"] for row in other.cli.json(*restore)] == ["kept"]
        warnings = other.cli.run(*restore, "gone").stderr
        assert "await deletion" in warnings and f"only cluster {cluster.id} knows" in warnings
        assert other.cli.values("gone") == ["gone"]


def test_trimmed_records_come_back_beside_their_topic_across_those_that_were_never_uploaded(cluster, bucket):
    cli = cluster.cli
    cluster.create("t", **KEPT_LOCALLY)
    cluster.upload("t", "trimmed")
    cli.done("topic", "config", "t", "remote.log.copy.disable=true")
    cli.write("t", ["only local"])
    cli.done("topic", "trim", "t", "--before", "end")
    cli.done("topic", "config", "t", "remote.log.copy.disable=false")
    cluster.upload("t", "later")
    wait_for(lambda: waiting(cluster) == {"t": "tiered"})

    restore = ["tier", "restore", "t", "--with-deleted", "--as", "before"]
    assert "1 of its offsets were deleted before their upload" in cli.run(*restore, "--dry-run").stderr
    for flags in (["--dry-run"], []):
        assert [row["offsets"] for row in cli.json(*restore, *flags)] == [2]
    assert [(record.offset(), record.value()) for record in cli.read("before")] == [(0, b"trimmed"), (2, b"later")]
    cli.done("topic", "delete", "before")
    cli.done("tier", "purge", "before")
    assert bucket.has_record("trimmed")

    cli.done("tier", "purge", "t")
    assert not bucket.has_record("trimmed")
    cli.done("tier", "verify")


def test_the_records_of_a_switched_off_topic_come_back_beside_it(cluster, bucket):
    cli = cluster.cli
    cluster.create("t")
    cluster.upload("t", "tiered")
    cluster.wait_until_only_tiered("t")
    cli.done("topic", "config", "t", *SWITCH_OFF)
    wait_for(lambda: waiting(cluster) == {"t": "switched-off"})

    assert "--as NAME" in cli.failed("tier", "restore", "t")
    cli.done("tier", "restore", "t", "--as", "before")
    cli.done("tier", "purge", "t")
    cli.done("tier", "verify", "before")
    assert cli.values("before") == ["tiered"]
    cli.done("topic", "delete", "before")
    cli.done("tier", "purge", "before")
    assert not bucket.has_record("tiered")


def test_a_topic_that_is_restored_beside_its_source_outlives_it(cluster):
    cli = cluster.cli
    cluster.create("t")
    cluster.upload("t", "trimmed")
    cli.done("topic", "trim", "t", "--before", "end")
    cluster.upload("t", "later")
    cli.done("tier", "restore", "t", "--with-deleted", "--as", "whole")
    cli.done("topic", "delete", "t")
    cli.done("tier", "purge", "t")
    cli.done("tier", "verify", "whole")
    assert cli.values("whole") == ["trimmed", "later"]


def test_a_restore_names_an_object_that_it_could_not_copy(cluster, bucket):
    cluster.create("t")
    cluster.upload("t", "lost", "intact")
    cluster.wait_until_only_tiered("t")
    lost, _ = bucket.names(".records")
    del bucket.contents[lost]
    restore = ["tier", "restore", "t", "--as", "copy"]
    for flags in (["--dry-run"], []):
        assert "lacks 1 of its offsets" in cluster.cli.failed(*restore, *flags)
    output = cluster.cli.run(*restore, "--accept-loss").stderr
    assert "1 of its objects could not be copied" in output and lost.rpartition("/")[2] in output


def test_a_topic_that_is_deleted_during_its_purge_keeps_its_delay(cluster, bucket):
    cli = cluster.cli
    for topic in ("a", "b"):
        cluster.create(topic)
        cluster.upload(topic, "kept")
    # A purge goes through the topics by their ids.
    first, second = sorted(cli.json("tier", "list"), key=lambda row: base64.urlsafe_b64decode(row["topicId"] + "=="))
    cli.done("topic", "delete", first["topic"])
    wait_for(lambda: waiting(cluster) == {first["topic"]: "deleted"})
    is_held, is_deleted = threading.Event(), threading.Event()

    def hold_first(request):
        if request.name.endswith(f"taken/{first['topicId']}"):
            is_held.set()
            is_deleted.wait(60)

    bucket.fault = hold_first
    with cli.running("tier", "purge", "--all", stderr=subprocess.PIPE) as purge:
        wait_for(is_held.is_set)
        cli.done("topic", "delete", second["topic"])
        is_deleted.set()
        errors = purge.communicate(timeout=180)[1]
    cli.done("tier", "restore", second["topic"])
    assert cli.values(second["topic"]) == ["kept"]
    assert "its purge has stopped" in errors


def test_a_purge_says_why_it_cannot_delete(tmp_path, bucket):
    bucket.conditions = "ignored"
    with TieredCluster(1, tmp_path, bucket) as cluster:
        cluster.create("t")
        assert "no conditional puts" in cluster.cli.failed("tier", "purge", "t")
        assert "no conditional puts" in cluster.cli.failed("tier", "purge", "t", "--dry-run")
        assert "no topic other" in cluster.cli.failed("tier", "purge", "other")
