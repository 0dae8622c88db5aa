"""Readers follow merges and repairs, also those of another cluster, and read ahead across small objects."""

import threading

import pytest
from batches import append
from commands import numbers
from tiered import KEPT_LOCALLY, TieredCluster, fetch_error
from waiting import wait_for

STORAGE_ERROR = 56
MAX_TIMESTAMP = -3
# All records have the same day, so their objects may be merged.
NOON_MS = 1_700_049_600_000


@pytest.fixture
def original(tmp_path, store):
    """Its topic has three objects, which are too few for a merge."""
    with TieredCluster(1, tmp_path / "original", store) as cluster:
        cluster.create("t", **KEPT_LOCALLY, retention__ms=-1)
        upload(cluster, "abc", NOON_MS)
        yield cluster


@pytest.fixture
def drill(tmp_path, store, original):
    with TieredCluster(1, tmp_path / "drill", store) as cluster:
        cluster.cli.done("tier", "restore", "--from", original.id)
        cluster.wait_until_only_tiered("t")
        yield cluster


def upload(cluster, values, first_ms):
    for timestamp, value in enumerate(values, first_ms):
        append(cluster.nodes[0], "t", [(None, value.encode())], timestamp=timestamp)
        cluster.wait_until_copied("t")


def objects_of(store, cluster):
    return [path for path in store.objects(cluster.id) if path.suffix == ".records"]


def merge(store, original):
    """Uploads later records, until one object has them together with the first three."""
    sources = objects_of(store, original)
    assert len(sources) == 3
    upload(original, "defghij", NOON_MS + 100)
    wait_for(lambda: not any(path.exists() for path in sources))


def test_a_reader_with_an_old_manifest_follows_a_merge(store, original):
    original.drop_local("t")
    # This loads the manifest, but not the first two objects.
    assert original.offset("t", NOON_MS + 2) == 2
    merge(store, original)
    assert original.cli.values("t") == list("abcdefghij")


def test_a_drill_reads_only_its_own_offsets_of_an_object_that_its_original_has_merged(store, original, drill):
    upload(drill, "xy", NOON_MS + 10)
    drill.drop_local("t")
    merge(store, original)
    asked = [NOON_MS + 1, NOON_MS + 11, NOON_MS + 100, MAX_TIMESTAMP]
    assert [drill.offset("t", timestamp) for timestamp in asked] == [1, 4, -1, 4]
    assert drill.cli.values("t") == list("abcxy")


def test_a_drill_reads_a_missing_object_once_its_original_has_repaired_it(store, original, drill):
    original.stop()
    objects_of(store, original)[1].unlink()
    wait_for(lambda: fetch_error(drill, 1) == STORAGE_ERROR)
    original.start()
    original.drop_local("t")
    assert drill.cli.values("t") == list("abc")


def test_small_objects_take_one_request_each_and_are_read_ahead(tmp_path, bucket):
    values = numbers(10)
    # Each batch fills an object, so none is merged.
    with TieredCluster(1, tmp_path, bucket, internal__remote__log__object__bytes=1) as cluster:
        cluster.create("t", retention__ms=-1)
        upload(cluster, values, NOON_MS)
        cluster.wait_until_only_tiered("t")
        _, *later = bucket.names(".records")
        assert len(later) == 9
        asked = set()
        may_answer = threading.Event()

        def hold(request):
            if request.kind == "GET" and request.name in later:
                asked.add(request.name)
                may_answer.wait(60)

        bucket.fault = hold
        try:
            assert fetch_error(cluster, 0) == 0
            wait_for(lambda: asked == set(later))
        finally:
            may_answer.set()
        assert cluster.cli.values("t") == values
        # The manifest takes one request, or three if it has just been replaced.
        assert cluster.nodes[0].metric("norn_tier_read_requests_total") <= len(values) + 3
