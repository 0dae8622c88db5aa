"""`norn tier restore` brings topics back from the store alone, and harms no cluster that still runs."""

import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from acl_server import Connection
from broker import norn, wait_until_healthy
from bucket import KEY
from commands import numbers
from confluent_kafka import Producer
from tiered import EARLIEST, LATEST, TASK_INTERVAL, TieredCluster
from waiting import wait_for

NOT_LEADER = 6
# A take-over watches the store for five times this time.
BRIEF = {TASK_INTERVAL: 250}


def content(cluster, topic):
    return [(it.partition(), it.offset(), it.timestamp(), it.value()) for it in cluster.cli.read(topic)]


def records_in(store, prefix=""):
    return {path for path in store.objects(prefix) if path.suffix == ".records"}


def append(cluster, topic, values, partition=0):
    cluster.cli.write(topic, values, partition)
    cluster.wait_until_copied(topic, partition)


def test_a_partition_that_is_being_restored_is_not_unknown_once_it_is_listed(tmp_path, store):
    """That error makes librdkafka skip to the end of the partition."""
    with TieredCluster(1, tmp_path / "first", store) as first:
        first.create("t", 20)
        append(first, "t", numbers(10))
    with TieredCluster(1, tmp_path / "second", store) as second, ThreadPoolExecutor(1) as threads, Connection(second.nodes[0].port) as connection:
        restore = threads.submit(second.cli.done, "tier", "restore", "--from", first.id)
        deadline = time.monotonic() + 120
        # Partitions open within milliseconds, so there is no pause between the requests.
        while connection.ask("Metadata", 4, topics=[{"name": "t"}], allow_auto_topic_creation=False)["topics"][0]["error_code"]:
            assert time.monotonic() < deadline, restore
        topics = [{"name": "t", "partitions": [{"partition_index": index, "timestamp": EARLIEST} for index in range(20)]}]
        answers = connection.ask("ListOffsets", 1, replica_id=-1, topics=topics)["topics"][0]["partitions"]
        assert {(it["error_code"], it["offset"]) for it in answers} <= {(0, 0), (NOT_LEADER, -1)}
        restore.result()


def test_a_new_cluster_restores_offsets_settings_and_aborts_and_can_itself_be_restored(tmp_path, store):
    with TieredCluster(1, tmp_path / "first", store, transaction__state__log__num__partitions=1) as first:
        first.create("t", 3, max__message__bytes=77_777, local__retention__ms=-2)
        append(first, "t", numbers(100))
        first.cli.done("topic", "trim", "t", "--before", 30, "--partition", 0)
        append(first, "t", numbers(100, 110))
        producer = Producer({**first.cli.settings, "transactional.id": "x"})
        producer.init_transactions(60)
        for value, end in [("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)]:
            producer.begin_transaction()
            producer.produce("t", value, partition=1)
            producer.flush(60)
            end(60)
        wait_for(lambda: first.offset("t", LATEST, 1) == 4)
        first.wait_until_copied("t", 1)
        written = content(first, "t")
        assert [value.decode() for *_, value in written] == [*numbers(30, 110), "committed"]
    shutil.rmtree(tmp_path / "first")

    # This retention would delete all that is restored, so it must apply only to the disks.
    with TieredCluster(3, tmp_path / "second", store, log__retention__ms=1, **BRIEF) as second:
        restore = ["tier", "restore", "--from", first.id, "--take-over", "--replication-factor", 3]
        planned = second.cli.json(*restore, "--dry-run")
        assert [(it["topic"], it["partitions"], it["replicas"], it["offsets"]) for it in planned] == [("t", 3, 3, 84)]
        assert "max.message.bytes" in second.cli.failed(*restore, "--config", "max.message.bytes=many")
        assert [it["cluster"] for it in second.cli.json("tier", "list")] == [first.id]
        assert second.cli.json("tier", "status") == []

        assert second.cli.json(*restore) == planned
        assert [(second.offset("t", EARLIEST, it), second.offset("t", LATEST, it)) for it in range(3)] == [(30, 110), (0, 4), (0, 0)]
        assert content(second, "t") == written
        assert "77777" in second.cli.done("topic", "config", "t")
        wait_for(lambda: second.logs().count(f'outcome="done" change="restore topic t from {first.id}/') == 1)

        second.leader("t").kill()
        append(second, "t", ["later"])
        second.wait_until_only_tiered("t")
        records = [it for it in second.cli.read("t") if it.partition() == 0]
        assert records[-1].offset() == 110 and records[-1].leader_epoch() > records[0].leader_epoch()
        written = content(second, "t")

    with TieredCluster(1, tmp_path / "third", store, **BRIEF) as third:
        assert "had 3 replicas" in third.cli.run("tier", "restore", "--from", second.id, "--take-over", "t").stderr
        assert content(third, "t") == written
        third.cli.done("tier", "verify")
        assert records_in(store, first.id) and records_in(store, second.id)
        third.cli.done("topic", "delete", "t")
        wait_for(lambda: not records_in(store))


def test_a_drill_changes_nothing_of_the_running_cluster_and_cannot_take_it_over(tmp_path, store):
    with TieredCluster(1, tmp_path / "live", store, **BRIEF) as live, TieredCluster(1, tmp_path / "drill", store) as drill:
        for topic in ("t", "other"):
            live.create(topic)
            append(live, topic, numbers(50))
        live.wait_until_only_tiered("t")
        assert "this cluster's own" in live.cli.failed("tier", "restore", "--from", live.id)
        assert "still runs" in drill.cli.failed("tier", "restore", "--from", live.id, "--take-over")
        assert "no topic missing" in drill.cli.failed("tier", "restore", "--from", live.id, "t", "missing")
        assert "no topics of cluster ../x" in drill.cli.failed("tier", "restore", "--from", "../x")

        assert [it["topic"] for it in drill.cli.json("tier", "restore", "--from", live.id, "t")] == ["t"]
        append(live, "t", numbers(50, 60))
        objects = records_in(store, live.id)
        append(drill, "t", ["drill"])
        assert drill.cli.values("t") == [*numbers(50), "drill"]
        again = drill.cli.run("tier", "restore", "--from", live.id)
        assert again.returncode == 1 and "TopicAlreadyExists" in again.stderr and "other" in again.stdout

        drill.cli.done("topic", "trim", "t", "--before", "end")
        wait_for(lambda: not records_in(store, drill.id))
        drill.cli.done("topic", "config", "other", "remote.storage.enable=false", "remote.log.delete.on.disable=true")
        drill.cli.done("topic", "delete", "t")
        wait_for(lambda: drill.cli.json("tier", "list", "--from", drill.id) == [])
        assert records_in(store, live.id) == objects
        assert live.cli.values("t") == numbers(60)
        live.cli.done("tier", "verify")
        wait_until_healthy(live.bootstrap)


def test_namesakes_need_an_id_and_a_corrupt_manifest_stops_only_its_own_topic(tmp_path, store):
    with TieredCluster(1, tmp_path / "old", store) as old:
        for topic in ("twice", "torn", "whole"):
            old.create(topic)
            append(old, topic, [topic])
        ids = {it["topic"]: it["topicId"] for it in old.cli.json("tier", "list")}
        # The folder returns below, as if the cluster had ended before it could delete it.
        folder = store.path / old.id / ids["twice"]
        wait_for(lambda: len(store.objects(folder)) == 2)
        shutil.copytree(folder, tmp_path / "kept")
        old.cli.done("topic", "delete", "twice")
        old.create("twice")
        append(old, "twice", ["second"])
    shutil.copytree(tmp_path / "kept", folder, dirs_exist_ok=True)
    for manifest in (store.path / old.id / ids["torn"]).glob("0/*.manifest"):
        manifest.write_bytes(manifest.read_bytes()[:-1])

    # A new cluster may get the settings of the lost one, with its id.
    with TieredCluster(1, tmp_path / "new", store, cluster__id=old.id, **BRIEF) as new:
        error = new.cli.failed("tier", "restore", "--from", old.id)
        assert "several topics twice" in error and f"{ids['torn']}/0/" in error
        assert [it["topic"] for it in new.cli.json("tier", "status")] == ["whole"]
        # An id may begin with a dash.
        restored = norn("tier", "restore", "--from", old.id, "--take-over", *new.cli.flags, "--", ids["twice"])
        assert restored.returncode == 0, restored.stderr
        assert new.cli.values("twice") == ["twice"]


def manifests_in(store, prefix):
    return {path for path in store.objects(prefix) if path.suffix == ".manifest"}


def test_switching_off_and_on_at_once_deletes_what_was_taken_over_and_nothing_of_a_drill(tmp_path, store):
    with TieredCluster(1, tmp_path / "old", store) as old:
        for topic in ("taken", "drilled"):
            old.create(topic)
            append(old, topic, numbers(10))
        folders = {it["topic"]: f"{old.id}/{it['topicId']}" for it in old.cli.json("tier", "list")}
    foreign = store.objects(folders["drilled"])

    # Leaders look once a second, so they hardly ever see the topics untiered.
    slow = {"remote.log.copy.interval.ms": 1000, "remote.log.manager.task.interval.ms": 1000}
    with TieredCluster(1, tmp_path / "new", store, **slow) as new:
        new.cli.done("tier", "restore", "--from", old.id, "drilled")
        new.cli.done("tier", "restore", "--from", old.id, "taken", "--take-over")
        wait_for(lambda: not manifests_in(store, folders["taken"]))
        former = manifests_in(store, new.id)
        for topic in ("taken", "drilled"):
            for value in ("false", "true"):
                new.cli.done("topic", "config", topic, f"remote.storage.enable={value}", "remote.log.delete.on.disable=true")
        append(new, "taken", ["later"])
        wait_for(lambda: not store.objects(folders["taken"]) and not former & manifests_in(store, new.id))
        assert new.cli.values("taken") == ["later"]
        assert store.objects(folders["drilled"]) == foreign


def test_no_default_of_the_new_cluster_stops_a_restore(tmp_path, store):
    paused = {"remote.log.copy.disable": "true"}
    # The settings of each topic, and one that the restore must change.
    topics = {
        "plain": ({}, "cleanup.policy=delete"),
        "paused": (paused, "local.retention.ms=-2"),
        "week": ({**paused, "local.retention.ms": 604_800_000}, "local.retention.bytes=-2"),
        "short": ({"retention.ms": 3_600_000}, "local.retention.ms=-2"),
        "small": ({"retention.bytes": 1_000_000}, "local.retention.bytes=-2"),
        "async": ({"flush.mode": "async"}, "flush.mode=sync"),
        "early": ({"max.compaction.lag.ms": 1}, "min.compaction.lag.ms=0"),
        "late": ({"min.compaction.lag.ms": 30_000}, f"max.compaction.lag.ms={2**63 - 1}"),
    }
    with TieredCluster(1, tmp_path / "old", store) as old:
        for topic, (own, _) in topics.items():
            old.cli.create(topic, remote__storage__enable="true", **own)
        append(old, "plain", numbers(10))
        wait_for(lambda: len(old.cli.json("tier", "list")) == len(topics))

    defaults = {
        "log.local.retention.ms": 7_200_000,
        "log.local.retention.bytes": 2_000_000,
        "log.cleanup.policy": "compact",
        "log.flush.interval.messages": 1,
        "log.cleaner.min.compaction.lag.ms": 10_000,
        "log.cleaner.max.compaction.lag.ms": 20_000,
    }
    with TieredCluster(1, tmp_path / "new", store, **defaults) as new:
        restore = ["tier", "restore", "--from", old.id]
        refused = new.cli.run(*restore, "paused", "--config", "local.retention.ms=5")
        restored = new.cli.run(*restore)
        assert restored.returncode == 0, restored.stderr
        assert "Invalid value 5 " in refused.stderr
        for topic, (_, changed) in topics.items():
            assert f"topic {topic}: it gets {changed}," in restored.stderr
        assert new.cli.values("plain") == numbers(10)


def test_the_retention_of_another_broker_deletes_no_restored_record(tmp_path, store):
    with TieredCluster(1, tmp_path / "old", store) as old:
        old.create("t")
        append(old, "t", numbers(10))
    with TieredCluster(1, tmp_path / "new", store) as new:
        restored = new.cli.run("tier", "restore", "--from", old.id)
        assert restored.returncode == 0, restored.stderr
        assert "defaults are unknown" not in restored.stderr
        new.stop()
    # The broker that restores cannot know the settings with which a later leader was started.
    new.nodes[0].settings["log.retention.bytes"] = "1"
    with new:
        append(new, "t", ["later"])
        assert new.cli.values("t") == [*numbers(10), "later"]


def test_records_that_are_older_than_their_former_retention_do_not_expire(tmp_path, bucket):
    with TieredCluster(1, tmp_path / "old", bucket) as old, TieredCluster(1, tmp_path / "new", bucket, **BRIEF, **{KEY: "new"}) as new:
        old.create("t", 2)
        append(old, "t", ["aged"])
        # The record stays in the store as after the loss of its cluster, while the other partition stores the setting.
        bucket.fault = lambda request: 403 if request.key != "new" and "/0/" in request.name else None
        old.cli.done("topic", "config", "t", "retention.ms=1000")
        restore = ["tier", "restore", "--from", old.id, "--take-over"]
        wait_for(lambda: "expire at once" in new.cli.run(*restore, "--dry-run").stderr)
        old.kill()

        assert "retention.ms of --config" in new.cli.run(*restore, "--dry-run", "--config", "retention.ms=1000").stderr
        assert "`norn topic config t retention.ms=1000`" in new.cli.run(*restore).stderr
        append(new, "t", ["later"])
        assert new.cli.values("t") == ["aged", "later"]


def test_a_topic_that_is_restored_twice_owns_only_the_objects_since_its_last_drill(tmp_path, store):
    # The letters of a name tell the kinds of its two restores: drill or take-over.
    topics, clusters, folders = ["dd", "dt", "td", "tt"], [], {}
    for step in range(3):
        with TieredCluster(1, tmp_path / str(step), store, **BRIEF) as cluster:
            for topic in topics:
                if clusters:
                    flags = ["--take-over"] if topic[step - 1] == "t" else []
                    restored = cluster.cli.run("tier", "restore", "--from", clusters[-1], topic, *flags)
                    assert restored.returncode == 0, restored.stderr
                    assert (f"{clusters[0]} are not taken over" in restored.stderr) == ((topic, step) == ("dt", 2))
                else:
                    cluster.create(topic)
                append(cluster, topic, [str(step)])
            clusters.append(cluster.id)
            folders |= {(it["topic"], step): f"{cluster.id}/{it['topicId']}" for it in cluster.cli.json("tier", "list", "--from", cluster.id)}
    foreign = {path for it in [("dd", 0), ("dd", 1), ("dt", 0), ("td", 0), ("td", 1)] for path in store.objects(folders[it])}
    assert len(foreign & records_in(store)) == 5

    with cluster:
        for topic in topics:
            assert cluster.cli.values(topic) == numbers(3)
            cluster.cli.done("topic", "config", topic, "retention.bytes=1")
        wait_for(lambda: records_in(store) - foreign == records_in(store, cluster.id))
        cluster.cli.done("topic", "delete", *topics)
        wait_for(lambda: {path for folder in folders.values() for path in store.objects(folder)} == foreign)


def lost_cluster(directory, store, *topics):
    """A killed node. Each of its topics has its own name as its record."""
    with TieredCluster(1, directory, store) as old:
        for topic in topics:
            old.create(topic)
            append(old, topic, [topic])
    return old


def states(cluster, of):
    return sorted((row["topic"], row["state"]) for row in cluster.cli.json("tier", "list", "--from", of.id))


def test_a_dry_run_writes_nothing(tmp_path, bucket):
    old = lost_cluster(tmp_path / "old", bucket, "t")
    with TieredCluster(1, tmp_path / "new", bucket, **{KEY: "new"}) as new:
        restore = ["tier", "restore", "--from", old.id, "--take-over", "--dry-run"]
        assert [(row["topic"], row["offsets"]) for row in new.cli.json(*restore)] == [("t", 1)]
        assert "cleanup.policy" in new.cli.failed(*restore, "--config", "cleanup.policy=compact")
    assert bucket.changes_by("new") == []


def test_two_clusters_take_different_topics_and_a_taken_one_can_still_be_drilled(tmp_path, store):
    old = lost_cluster(tmp_path / "old", store, "a", "b")
    restore = ["tier", "restore", "--from", old.id]
    # The first one has the old id, so its leases lie beside the old cluster's.
    with TieredCluster(1, tmp_path / "one", store, cluster__id=old.id, **BRIEF) as one:
        ids = {row["topic"]: row["topicId"] for row in one.cli.json("tier", "list")}
        one.cli.done(*restore, "a", "--take-over")
        wait_for(lambda: not manifests_in(store, f"{old.id}/{ids['a']}"))
        assert states(one, old) == [("a", "taken"), ("a", "tiered"), ("b", "tiered")]

        with TieredCluster(1, tmp_path / "other", store, **BRIEF) as other:
            other.cli.done(*restore, "b", "--take-over")
            assert "was taken over by" in norn(*restore, "--take-over", *other.cli.flags, "--", ids["a"]).stderr
            drill = norn(*restore, *other.cli.flags, "--", ids["a"])
            assert drill.returncode == 0, drill.stderr
            assert [other.cli.values(topic) for topic in "ab"] == [["a"], ["b"]]
        assert len(list(store.path.glob(f"{old.id}/store-*/closed"))) == 1
        append(one, "a", ["later"])


def test_a_cluster_with_the_old_id_does_not_call_its_restored_records_unknown(tmp_path, store):
    old = lost_cluster(tmp_path / "old", store, "taken", "drilled", "left")
    with TieredCluster(1, tmp_path / "new", store, cluster__id=old.id, **BRIEF) as new:
        new.cli.done("tier", "restore", "--from", old.id, "taken", "--take-over")
        new.cli.done("tier", "restore", "--from", old.id, "drilled")
        new.stop()
    with new:
        assert wait_for(lambda: new.nodes[0].metric("norn_tier_unknown_topics")) == 1
        assert ("taken", "taken") in states(new, old)


def test_a_take_over_waits_for_the_interval_of_the_old_cluster(tmp_path, store):
    slow = {"remote.log.copy.interval.ms": 3000, TASK_INTERVAL: 3000}
    with TieredCluster(1, tmp_path / "live", store, **slow) as live, TieredCluster(1, tmp_path / "new", store, **BRIEF) as new:
        live.create("t")
        wait_for(lambda: states(new, live) and list(store.path.glob(f"{live.id}/store-*/claim-*-3000-*")))
        error = new.cli.failed("tier", "restore", "--from", live.id, "--take-over")
        assert "for 15 s" in error and "still runs" in error


def test_a_failed_take_over_is_withdrawn_and_an_interrupted_one_goes_on(tmp_path, bucket):
    with TieredCluster(1, tmp_path / "old", bucket) as old:
        old.create("t", 2)
        for partition in range(2):
            append(old, "t", [str(partition)], partition)
    restore = ["tier", "restore", "--from", old.id, "--take-over"]

    def is_second_manifest(request):
        return request.kind == "PUT" and "/1/" in request.name and request.name.endswith(".manifest")

    with TieredCluster(1, tmp_path / "new", bucket, **BRIEF) as new:
        bucket.fault = lambda request: 403 if is_second_manifest(request) else None
        assert ".manifest" in new.cli.failed(*restore)
        assert (states(new, old), states(new, new)) == ([("t", "tiered")], [])

        bucket.fault = lambda request: bucket.stall() if is_second_manifest(request) else None
        with new.cli.running(*restore, stderr=subprocess.DEVNULL):
            wait_for(lambda: states(new, new) == [("t", "unfinished")])
            new.kill()
    bucket.fault = lambda _: None

    with new:
        assert "interrupted restore" in new.cli.failed("tier", "restore", "t")
        for _ in range(2):
            assert [(row["topic"], row["offsets"]) for row in new.cli.json(*restore)] == [("t", 2)]
        assert (states(new, old), states(new, new)) == ([("t", "taken")], [("t", "tiered")])
        assert new.cli.values("t") == numbers(2)


def test_a_drill_becomes_a_take_over_unless_that_would_delete_later_records(tmp_path, store):
    with TieredCluster(1, tmp_path / "old", store) as old, TieredCluster(1, tmp_path / "new", store, **BRIEF) as new:
        restore = ["tier", "restore", "--from", old.id]
        for topic in ("quiet", "busy"):
            old.create(topic)
            append(old, topic, ["old"])
        new.cli.done(*restore)
        append(old, "busy", ["beyond"])
        old.kill()
        append(new, "quiet", ["new"])

        assert "--as NAME" in new.cli.failed(*restore, "--take-over")
        assert states(new, old) == [("busy", "tiered"), ("quiet", "taken")]
        append(new, "quiet", ["owned"])
        assert new.cli.values("quiet") == ["old", "new", "owned"]
        new.cli.done("topic", "delete", "quiet")
        wait_for(lambda: states(new, old) == [("busy", "tiered")])

        beside = [*restore, "busy", "--as", "whole"]
        assert "topic busy reads this topic's objects" in new.cli.failed(*beside, "--take-over")
        new.cli.done(*beside)
        new.cli.done("topic", "delete", "busy")
        for naming in ([], ["--as", "third"]):
            assert "topic whole reads this topic's objects" in new.cli.failed(*restore, "busy", "--take-over", "--dry-run", *naming)
        new.cli.done(*beside, "--take-over")
        assert new.cli.values("whole") == ["old", "beyond"]
