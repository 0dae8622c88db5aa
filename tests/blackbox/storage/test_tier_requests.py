"""Requests that the store throttles, fails or never answers stop no job, and reading needs few requests."""

import itertools
import time

import pytest
from acl_server import Connection
from batches import append
from commands import numbers
from tiered import KEPT_LOCALLY, TASK_INTERVAL, TieredCluster
from waiting import wait_for

TIMEOUT = "remote.log.storage.timeout.ms"
STORAGE_ERROR = 56


@pytest.fixture
def cold(tmp_path, bucket):
    """A node that never gives up on a request to the store. Only the store has the record of its topic `t`."""
    with TieredCluster(1, tmp_path, bucket, **{TIMEOUT: 3_600_000}) as cluster:
        cluster.create("t")
        cluster.upload("t", "tiered")
        cluster.wait_until_only_tiered("t")
        bucket.wait_for_checks(3)
        yield cluster


@pytest.mark.parametrize("status", [503, 500])
def test_each_command_succeeds_at_its_first_attempt_although_a_tenth_of_the_requests_fails(tmp_path, bucket, status):
    partitions = 20
    serials = itertools.count()
    bucket.fault = lambda _: status if next(serials) % 10 == 0 else None
    with TieredCluster(1, tmp_path / "old", bucket) as old:
        old.create("t", partitions)
        for partition in range(partitions):
            append(old.nodes[0], "t", [(None, b"%d" % partition)], partition=partition)
        for partition in range(partitions):
            old.wait_until_copied("t", partition)

    with TieredCluster(1, tmp_path / "new", bucket, **{TASK_INTERVAL: 100}) as new:
        assert [row["offsets"] for row in new.cli.json("tier", "list")] == [partitions]
        new.cli.done("tier", "verify", f"--from={old.id}")
        new.cli.done("tier", "restore", f"--from={old.id}", "--take-over")
        assert new.cli.values("t") == numbers(partitions)


def test_a_read_that_stalls_is_sent_again_long_before_its_timeout(cold, bucket):
    stalled = set()

    def stall_once(request):
        suffix = request.name.rpartition(".")[2]
        if request.kind == "GET" and suffix in {"manifest", "records"} - stalled:
            stalled.add(suffix)
            return bucket.stall()

    bucket.fault = stall_once
    assert cold.cli.values("t") == ["tiered"]
    assert stalled == {"manifest", "records"}


def ask_while_reads_stall(cluster, bucket, api, version, **fields):
    """The response, and the seconds that it took."""
    bucket.fault = lambda request: bucket.stall() if request.kind == "GET" and request.name.endswith(".records") else None
    with Connection(cluster.nodes[0].port) as connection:
        began = time.monotonic()
        return connection.ask(api, version, replica_id=-1, **fields), time.monotonic() - began


def test_a_fetch_waits_for_the_store_as_long_as_the_broker_is_set_to(cold, bucket):
    # The default is 500 ms.
    cold.cli.done("cluster", "config", "remote.fetch.max.wait.ms=2000")
    topics = [{"topic": "t", "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]}]
    response, seconds = ask_while_reads_stall(cold, bucket, "Fetch", 11, max_wait_ms=0, min_bytes=1, max_bytes=1 << 20, topics=topics)
    [partition] = response["responses"][0]["partitions"]
    assert partition["error_code"] == 0 and not partition["records"]
    assert seconds >= 2


def test_a_search_by_time_waits_for_the_store_as_long_as_the_broker_is_set_to(cold, bucket):
    # The default is 5 s. A test of a shorter limit would fail on a busy machine.
    cold.cli.done("cluster", "config", "remote.list.offsets.request.timeout.ms=6000")
    topics = [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": 0}]}]
    response, seconds = ask_while_reads_stall(cold, bucket, "ListOffsets", 2, topics=topics)
    assert response["topics"][0]["partitions"][0]["error_code"] == STORAGE_ERROR
    assert seconds >= 6


def test_an_upload_that_times_out_is_repeated_with_fewer_records(tmp_path, bucket):
    values = [f"{number:020000}" for number in range(16)]
    # The link takes more than half of the backlog in time, but not all of it.
    bucket.fault = lambda request: bucket.stall() if request.body_bytes > 200_000 else None
    with TieredCluster(1, tmp_path, bucket, **{TIMEOUT: 5000}) as cluster:
        cluster.cli.create("t")
        for value in values:
            append(cluster.nodes[0], "t", [(None, value.encode())])
        cluster.cli.done("topic", "config", "t", "remote.storage.enable=true")
        cluster.drop_local("t")
        assert cluster.cli.values("t") == values
    first, second, *_ = (request.body_bytes for request in bucket.requests if request.kind == "PUT" and request.name.endswith(".records"))
    assert second <= 200_000 < first


def test_restarts_do_not_postpone_an_upload(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket, **{TASK_INTERVAL: 100, "remote.log.copy.interval.ms": 4000}) as cluster:
        cluster.create("t", **KEPT_LOCALLY)
        cluster.cli.write("t", ["waiting"])

        def is_uploaded_in_a_short_life():
            cluster.stop()
            cluster.start()
            bucket.wait_for_checks(15)
            return bucket.has_record("waiting")

        wait_for(is_uploaded_in_a_short_life)


def test_the_history_of_a_slow_partition_is_read_in_few_requests(tmp_path, bucket):
    uploads = 100
    with TieredCluster(1, tmp_path, bucket, remote__log__copy__interval__ms=50) as cluster:
        cluster.create("t", **KEPT_LOCALLY, retention__ms=-1)
        cluster.upload("t", *numbers(uploads))
        cluster.drop_local("t")
        wait_for(lambda: len(bucket.names(".records")) <= uploads // 5)
        before = bucket.count("GET", ".records")
        assert cluster.cli.values("t") == numbers(uploads)
        # A small object takes one request, which a busy machine may see repeated.
        assert bucket.count("GET", ".records") - before <= 2 * uploads // 5
