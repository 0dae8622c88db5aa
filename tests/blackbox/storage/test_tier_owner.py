"""A cluster owns its store through restarts and lost objects, and until another cluster takes its topics over."""

import pytest
from broker import wait_until_healthy
from bucket import KEY
from confluent_kafka.admin import NewTopic
from tiered import KEPT_LOCALLY, NOT_LEADER_OR_FOLLOWER, TASK_INTERVAL, TieredCluster
from waiting import wait_for

SWEEPING = {"internal.remote.log.sweep.interval.ms": 300}


def test_a_rolling_restart_does_not_wait_for_a_store_that_is_down(tmp_path, bucket):
    with TieredCluster(3, tmp_path, bucket) as cluster:
        config = {"remote.storage.enable": "true", "min.insync.replicas": "1"}
        cluster.cli.admin.create_topics([NewTopic("t", 3, replica_assignment=[[1], [2], [3]], config=config)])["t"].result(60)
        wait_for(cluster.is_owner)
        epoch = bucket.names("/owner-")[-1]
        with bucket.down():
            for partition, node in enumerate(cluster.nodes):
                assert node.stop() == 0
                node.start()
                cluster.cli.write("t", ["accepted"], partition)

        for partition in range(3):
            cluster.wait_until_copied("t", partition)
        assert bucket.names("/owner-")[-1] == epoch


def test_a_restart_waits_for_silence_only_after_a_crash_and_accepts_records_meanwhile(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket, **{TASK_INTERVAL: 600_000, "remote.log.copy.interval.ms": 600_000}) as cluster:
        cluster.create("t")
        wait_for(cluster.is_owner)
        first = bucket.names("/owner-")[-1]
        cluster.stop()
        wait_for(lambda: bucket.names("-released"))
    with cluster:
        wait_for(cluster.is_owner)
        assert bucket.names("/owner-")[-1] > first
    with cluster.unchecked():
        cluster.cli.write("t", ["accepted"])
        wait_for(lambda: "have fallen silent" in cluster.cli.run("tier", "status").stdout)
        assert cluster.nodes[0].metric("norn_tier_failing") == 1
        assert not cluster.is_owner()


def test_a_cluster_that_was_taken_over_changes_nothing_and_reclaims_only_its_other_topics(tmp_path, bucket):
    with TieredCluster(1, tmp_path / "old", bucket, **SWEEPING, **{KEY: "old", TASK_INTERVAL: 100}) as old:
        for topic in ("taken", "left"):
            old.create(topic, **KEPT_LOCALLY)
            old.upload(topic, f"record of {topic}")

    with TieredCluster(1, tmp_path / "new", bucket, **{TASK_INTERVAL: 100}) as new:
        new.cli.done("tier", "restore", f"--from={old.id}", "--take-over", "taken")
        new.upload("taken", "of the successor")
        changes = bucket.changes_by("old")
        with old.unchecked():
            old.wait_for_problem("norn tier reclaim")
            assert old.try_write("left", "rejected") == NOT_LEADER_OR_FOLLOWER
            assert bucket.changes_by("old") == changes

            old.cli.done("tier", "reclaim")
            old.upload("left", "reclaimed")
            old.drop_local("left")
            assert old.cli.values("left") == ["record of left", "reclaimed"]
            old.cli.done("topic", "delete", "taken", "left")
            wait_for(lambda: not bucket.has_record("record of left"))
            bucket.wait_for_checks(10, "old")
        new.cli.done("tier", "verify")
        assert new.cli.values("taken") == ["record of taken", "of the successor"]


@pytest.mark.parametrize("parts", [["/marker"], ["/owner-"], ["/marker", "/owner-"]], ids=["marker", "epoch", "both"])
def test_the_owner_puts_back_what_a_lifecycle_rule_has_expired(tmp_path, bucket, parts):
    with TieredCluster(1, tmp_path, bucket) as cluster:
        cluster.create("t")
        cluster.upload("t", "first")
        # A new owner writes both objects again in any case.
        bucket.wait_for_checks(3)
        expired = {name: bucket.contents.pop(name) for part in parts for name in bucket.names(part)}
        assert len(expired) == len(parts)
        wait_for(lambda: {name: bucket.contents.get(name) for name in expired} == expired)
        cluster.upload("t", "second")
        cluster.wait_until_only_tiered("t")
        assert cluster.cli.values("t") == ["first", "second"]


def test_the_owner_keeps_its_marker_and_its_epoch_young(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket, **SWEEPING) as cluster:
        cluster.create("t")
        wait_for(cluster.is_owner)
        written = {name: bucket.contents[name] for name in bucket.names("/marker") + bucket.names("/owner-")}
        wait_for(lambda: min(bucket.count("PUT", name) for name in written) >= 6)
        assert {name: bucket.contents[name] for name in written} == written


def test_a_cluster_whose_folder_has_expired_while_it_was_stopped_names_a_remedy_that_works(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket, **{TASK_INTERVAL: 200}) as cluster:
        cluster.create("t")
        cluster.upload("t", "first")
        cluster.stop()
    for name in bucket.names("/store-"):
        # The server may still be executing the broker's last deletion.
        bucket.contents.pop(name, None)

    with cluster.unchecked():
        cluster.wait_for_problem("norn tier reclaim")
        assert not cluster.is_owner()
        cluster.cli.done("tier", "reclaim")
        cluster.upload("t", "second")
        assert cluster.cli.values("t") == ["first", "second"]


@pytest.mark.parametrize("conditions", ["ignored", "rejected"])
def test_nothing_is_deleted_in_a_store_without_conditional_puts_until_that_is_permitted(tmp_path, bucket, conditions):
    permission = "remote.log.delete.unfenced.enable"
    bucket.conditions = conditions
    with TieredCluster(1, tmp_path, bucket).unchecked() as cluster:
        for topic in ("trimmed", "deleted"):
            cluster.create(topic)
            cluster.upload(topic, "dropped")
        cluster.cli.done("topic", "trim", "trimmed", "--before=1")
        cluster.cli.done("topic", "delete", "deleted")
        cluster.upload("trimmed", "kept")
        cluster.wait_for_problem(permission)
        bucket.wait_for_checks(5)
        assert bucket.count("DELETE", ".records") == 0
        cluster.stop()

    cluster.nodes[0].settings[permission] = "true"
    with cluster:
        wait_for(lambda: not bucket.has_record("dropped"))
        assert cluster.cli.values("trimmed") == ["kept"]
        wait_until_healthy(cluster.bootstrap)


def test_the_listings_of_an_idle_cluster_skip_the_names_of_old_leases(tmp_path, bucket):
    """A versioned bucket keeps a delete marker for each deleted name, which slows down every listing whose range includes it."""
    cluster = TieredCluster(1, tmp_path, bucket, **{TASK_INTERVAL: 10})
    with cluster:
        cluster.create("t")
        wait_for(lambda: bucket.count("DELETE", "/claim-") >= 150)
        settled = len(bucket.requests)
        wait_for(lambda: bucket.count("DELETE", "/claim-") >= 200)
        assert all("/store-" in request.name for request in bucket.requests[settled:] if request.kind in ("PUT", "DELETE"))
        cluster.stop()
    with cluster:
        wait_for(cluster.is_owner)
        cluster.create("probed")

    deleted = set()
    for request in bucket.requests:
        if request.kind == "DELETE" and "/claim-" in request.name:
            deleted.add(request.name)
        elif request.is_check():
            assert sum(name > request.after for name in deleted) <= 140
