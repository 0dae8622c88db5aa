"""A leader makes up for lost objects and manifests, and deletes in the store only when the wait is over."""

import pytest
from commands import numbers
from tiered import EARLIEST_LOCAL, KEPT_LOCALLY, SWITCH_OFF, TieredCluster
from waiting import wait_for

SWEEPING = {"internal.remote.log.sweep.interval.ms": 300}
DELAY = "remote.log.delete.delay.ms"
DAY_MS = 86_400_000
DELETIONS = [("trim", "t", "--before=1"), ("config", "t", *SWITCH_OFF), ("delete", "t")]


def corrupt(bucket, value):
    [name] = (name for name in bucket.names(".records") if value.encode() in bucket.contents[name])
    bucket.contents[name] = bucket.contents[name].replace(value.encode(), value.upper().encode())
    return name


def refuse_manifests(request):
    return 403 if request.kind == "PUT" and request.name.endswith(".manifest") else None


def waiting_bytes(cluster):
    return cluster.nodes[0].metric("norn_tier_waiting_bytes")


def test_a_sweep_repairs_objects_long_before_local_retention_needs_them(tmp_path, bucket):
    values = ["missing", "short", "intact"]
    with TieredCluster(1, tmp_path, bucket, **SWEEPING) as cluster:
        cluster.create("t", **KEPT_LOCALLY)
        cluster.upload("t", *values)
        missing, short, _ = bucket.names(".records")
        del bucket.contents[missing]
        bucket.contents[short] = bucket.contents[short][:-1]
        wait_for(lambda: short not in bucket.contents and bucket.has_record("missing"))
        cluster.cli.done("tier", "verify")
        assert cluster.offset("t", EARLIEST_LOCAL) == 0


def test_health_names_an_object_that_the_disks_cannot_replace_until_it_is_back(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket, **SWEEPING) as cluster:
        cluster.create("t")
        cluster.upload("t", "first")
        cluster.wait_until_only_tiered("t")
        [name] = bucket.names(".records")
        content = bucket.contents.pop(name)
        cluster.wait_for_problem(name.rpartition("/")[2])
        cluster.upload("t", "second")
        cluster.wait_until_only_tiered("t")

        bucket.contents[name] = content
        wait_for(lambda: cluster.nodes[0].metric("norn_tier_failing") == 0)
        assert cluster.cli.values("t") == ["first", "second"]


@pytest.mark.parametrize("is_missing", [False, True], ids=["corrupt", "missing"])
def test_an_object_that_is_only_partly_local_keeps_all_that_is_left_of_it(tmp_path, bucket, is_missing):
    # Each record fills a segment, and one object gets both.
    values = [word.ljust(600_000, ".") for word in ("first", "second")]
    with TieredCluster(1, tmp_path, bucket) as cluster:
        cluster.cli.create("t", segment__bytes=1 << 20)
        for value in values:
            cluster.cli.write("t", [value])
        cluster.cli.done("topic", "config", "t", "remote.storage.enable=true", "local.retention.bytes=1000")
        wait_for(lambda: cluster.offset("t", EARLIEST_LOCAL) == 1)
        name = corrupt(bucket, "second")
        assert bucket.names(".records") == [name]
        if is_missing:
            del bucket.contents[name]

        cluster.drop_local("t")
        if is_missing:
            assert "offsets 0 to 0" in cluster.cli.failed("tier", "verify")
            cluster.cli.done("topic", "trim", "t", "--before=1")
        assert cluster.cli.values("t") == (values[1:] if is_missing else values)


def test_a_lost_manifest_is_rebuilt_from_the_objects_with_their_epochs(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket) as cluster:
        cluster.create("t")
        for values in (numbers(2), numbers(2, 4)):
            cluster.upload("t", *values)
            cluster.wait_until_only_tiered("t")
            epochs = [record.leader_epoch() for record in cluster.cli.read("t")]
            cluster.stop()
            for name in bucket.names(".manifest"):
                bucket.contents.pop(name, None)
            cluster.start()

        cluster.upload("t", "4")
        cluster.cli.done("tier", "verify")
        assert cluster.cli.values("t") == numbers(5)
        assert [record.leader_epoch() for record in cluster.cli.read("t")][:4] == epochs


def test_a_merge_leaves_a_corrupt_object_for_the_operator(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket) as cluster:
        cluster.create("t", retention__ms=-1)
        cluster.upload("t", "flipped")
        cluster.wait_until_only_tiered("t")
        name = corrupt(bucket, "flipped")
        # Eight of them are in one window, also at midnight.
        cluster.upload("t", *numbers(16))
        wait_for(lambda: len(bucket.names(".records")) <= 10)
        bucket.contents[name] = bucket.contents[name].replace(b"FLIPPED", b"flipped")
        assert cluster.cli.values("t") == ["flipped", *numbers(16)]


@pytest.mark.parametrize("command", DELETIONS, ids=lambda words: words[0])
def test_deleted_records_wait_and_then_go_without_a_put(tmp_path, bucket, command):
    with TieredCluster(1, tmp_path, bucket, **SWEEPING, **{DELAY: DAY_MS}) as cluster:
        cluster.create("t")
        cluster.upload("t", "deleted")
        manifests = set(bucket.names(".manifest"))
        cluster.cli.done("topic", *command)
        wait_for(lambda: set(bucket.names(".manifest")) - manifests and waiting_bytes(cluster) > 0)
        if command[0] == "trim":
            # Only a committed manifest makes its predecessor garbage.
            wait_for(lambda: manifests.isdisjoint(bucket.names()))
        bucket.wait_for_checks(10)
        assert bucket.has_record("deleted")
        cluster.stop()

    cluster.nodes[0].settings[DELAY] = "4000"
    bucket.fault = refuse_manifests
    with cluster.unchecked():
        wait_for(lambda: not bucket.has_record("deleted") and waiting_bytes(cluster) == 0)


def test_a_trim_and_a_purge_free_a_store_that_takes_no_manifest(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket, **{DELAY: DAY_MS}) as cluster:
        cluster.create("t")
        cluster.upload("t", "trimmed", "kept")
        bucket.fault = lambda request: refuse_manifests(request) if bucket.has_record("trimmed") else None
        cluster.cli.done("topic", "trim", "t", "--before=1")
        cluster.cli.done("tier", "purge", "t")
        cluster.upload("t", "later")
        assert not bucket.has_record("trimmed")
        assert cluster.cli.values("t") == ["kept", "later"]


def test_switching_tiering_on_again_does_not_end_the_wait(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket, **SWEEPING, **{DELAY: DAY_MS}) as cluster:
        cluster.create("t")
        cluster.upload("t", "earlier")
        cluster.wait_until_only_tiered("t")
        cluster.cli.done("topic", "config", "t", *SWITCH_OFF)
        cluster.cli.done("topic", "config", "t", "remote.storage.enable=true")
        cluster.upload("t", "later")
        wait_for(lambda: len(bucket.names(".manifest")) == 1)
        bucket.wait_for_checks(10)
        assert bucket.has_record("earlier")

        cluster.cli.done("tier", "purge", "t")
        wait_for(lambda: not bucket.has_record("earlier"))
        assert cluster.cli.values("t") == ["later"]


def test_a_purge_also_waits_for_objects_that_had_no_delay(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket) as cluster:
        cluster.create("t")
        cluster.upload("t", "trimmed")
        bucket.fault = lambda request: 403 if request.kind == "DELETE" else None
        cluster.cli.done("topic", "trim", "t", "--before=1")
        cluster.upload("t", "kept")
        assert "still has objects" in cluster.cli.failed("tier", "purge", "t", "--timeout=0")

        bucket.fault = lambda _: None
        cluster.cli.done("tier", "purge", "t")
        assert not bucket.has_record("trimmed")


def test_a_shortened_object_that_begins_within_a_batch_keeps_its_records(tmp_path, bucket):
    # The two long records are in different segments, and one object gets all.
    values = [word.ljust(600_000, ".") for word in ("first", "second")]
    with TieredCluster(1, tmp_path, bucket) as cluster:
        cluster.cli.create("t", segment__bytes=1 << 20)
        cluster.cli.write("t", numbers(3))
        for value in values:
            cluster.cli.write("t", [value])
        cluster.cli.done("topic", "trim", "t", "--before=1")
        cluster.cli.done("topic", "config", "t", "remote.storage.enable=true", "local.retention.bytes=1000")
        wait_for(lambda: cluster.offset("t", EARLIEST_LOCAL) == 4)
        [name] = bucket.names(".records")
        bucket.contents[name] = bucket.contents[name][:-1]

        cluster.drop_local("t")
        cluster.cli.done("tier", "verify")
        assert cluster.cli.values("t") == [*numbers(1, 3), *values]
