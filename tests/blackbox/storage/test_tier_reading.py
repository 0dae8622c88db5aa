"""Every kind of reader gets the records that only the object store has, within a bounded cache."""

import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from acl_server import Connection
from batches import append
from commands import numbers
from compaction import QUICK_CLEANER, alter
from confluent_kafka import Producer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from kafka.record.memory_records import MemoryRecords
from share_members import configure
from share_session import Session, acquired
from share_wire import ACCEPT
from tiered import EARLIEST, EARLIEST_LOCAL, EARLIEST_PENDING_UPLOAD, LATEST, LATEST_TIERED, TIERED, Directory, TieredCluster
from waiting import wait_for

OUT_OF_RANGE, CORRUPT_MESSAGE, STORAGE_ERROR = 1, 2, 56
MAX_TIMESTAMP = -3
CACHE_BYTES = 32 << 10
# At a rate of 1, one chunk is loaded and all further ones wait. Manifests and footers do not wait.
FETCH_RATE = "remote.log.manager.fetch.max.bytes.per.second"
# A chunk has three batches of `fill`, and an object about five chunks.
SMALL = {
    "internal.remote.log.chunk.bytes": 4000,
    "internal.remote.log.object.bytes": 16_000,
    "remote.log.cache.bytes": CACHE_BYTES,
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
}
HOUR_AGO = int(time.time() - 3600) * 1000


@pytest.fixture
def cluster(tmp_path, store):
    with TieredCluster(1, tmp_path / "reading", store, **{**QUICK_CLEANER, **SMALL}) as running:
        yield running


@pytest.fixture
def node(cluster):
    """Its topic `cold` has 1,000 records that only the store has."""
    fill(cluster, "cold", 100)
    return cluster.nodes[0]


def value(topic, offset):
    return f"{topic} {offset:05}".encode().ljust(100)


def fill(cluster, topic, batches):
    """Each batch has ten records, and is a second younger than the one before it."""
    cluster.create(topic)
    for batch in range(batches):
        pairs = [(None, value(topic, 10 * batch + index)) for index in range(10)]
        append(cluster.leader(topic), topic, pairs, timestamp=HOUR_AGO + 1000 * batch)
    cluster.wait_until_only_tiered(topic)


def records_in(data):
    batches, records = MemoryRecords(bytes(data or b"")), []
    while batches.has_next():
        records += [(record.offset, record.value) for record in batches.next_batch()]
    return records


def request(offsets, max_bytes=1 << 20):
    topics = [{"topic": topic, "partitions": [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]}
              for topic, offset in offsets.items()]
    return {"replica_id": -1, "max_wait_ms": 60_000, "min_bytes": 1, "max_bytes": max_bytes, "topics": topics}


def fetch(node, offsets, version=11, **limits):
    """The error and the records of each topic in one response."""
    with Connection(node.port) as connection:
        response = connection.ask("Fetch", version, **request(offsets, **limits))
    return [(each["error_code"], records_in(each["records"])) for topic in response["responses"] for each in topic["partitions"]]


def assert_reads(node, topic, offset, end, **options):
    while offset < end:
        [(error, records)] = fetch(node, {topic: offset}, **options)
        new = [record for record in records if record[0] >= offset]
        assert error == STORAGE_ERROR or new, error
        assert new == [(at, value(topic, at)) for at in range(offset, offset + len(new))]
        offset += len(new)


def trim(node, topic, offset):
    with Connection(node.port) as connection:
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": offset}]}]
        assert connection.ask("DeleteRecords", 1, timeout_ms=60_000, topics=topics)["topics"][0]["partitions"][0]["low_watermark"] == offset


@pytest.mark.parametrize("version", [0, 3, 4, 12])
def test_old_and_new_clients_read_from_within_a_batch_to_the_end(node, version):
    assert_reads(node, "cold", 605, 1000, version=version)


def test_a_response_keeps_its_limit_but_has_one_batch(node):
    assert [len(fetch(node, {"cold": 0}, max_bytes=limit)[0][1]) for limit in (1, 2000)] == [10, 10]


def manifest_lengths(store):
    for path in store.objects():
        # The broker deletes those that it has replaced.
        with contextlib.suppress(FileNotFoundError):
            if path.suffix == ".manifest":
                yield path.stat().st_size


def test_readers_whose_chunks_exceed_the_cache_all_progress_within_it(node, store):
    # The cache learns the length of the manifest only when it has loaded it.
    limit = CACHE_BYTES + max(manifest_lengths(store))
    with ThreadPoolExecutor(30) as threads:
        readers = [threads.submit(assert_reads, node, "cold", first, first + 100) for first in range(0, 900, 30)]
        for reader in readers:
            assert node.metric("norn_tier_cache_used_bytes") <= limit
            reader.result()
    wait_for(lambda: node.metric("norn_tier_read_bytes_total") > 2 * CACHE_BYTES)


@pytest.mark.timed
def test_readers_that_do_not_come_back_for_their_chunks_do_not_delay_a_fast_one(tmp_path, bucket):
    # Each record is a chunk. The cache holds six, and reserves at most three for slow readers.
    record = bytes(60_000)
    abandoned = 13
    with TieredCluster(1, tmp_path, bucket, remote__log__cache__bytes=400_000, internal__remote__log__chunk__bytes=100_000) as cluster:
        [node] = cluster.nodes
        cluster.cli.create("local")
        append(node, "local", [(None, b"ready")])
        for topic, count in (("slow", abandoned + 2), ("fast", 8)):
            cluster.cli.create(topic)
            for _ in range(count):
                append(node, topic, [(None, record)])
            cluster.cli.done("topic", "config", topic, "remote.storage.enable=true")
            cluster.drop_local(topic)

        def ask_and_leave(unread_offset, loads):
            # A load could evict the footer, without which a request queues no chunk. So the rate holds the loads back.
            cluster.cli.done("cluster", "config", f"{FETCH_RATE}=1")
            # This brings the footer, and takes the one load that the rate allows.
            assert fetch(node, {"slow": unread_offset}) == [(0, [(unread_offset, record)])]
            # The local record ends each request before its chunk is there.
            for offset in range(abandoned):
                fetch(node, {"local": 0, "slow": offset})
            wait_for(lambda: node.metric("norn_tier_read_queue") >= loads)
            cluster.cli.done("cluster", "config", f"{FETCH_RATE}={1 << 30}")

        ask_and_leave(unread_offset=abandoned, loads=abandoned)
        assert len(cluster.cli.read("fast")) == 8
        reloads = node.metric("norn_tier_cache_reloads_total")
        # More chunks were evicted unread than the cache holds, and it may keep such chunks for 10 s this time.
        ask_and_leave(unread_offset=abandoned + 1, loads=abandoned - 6)
        wait_for(lambda: node.metric("norn_tier_cache_reloads_total") >= reloads + 3)
        began = time.monotonic()
        assert len(cluster.cli.read("fast")) == 8
        assert time.monotonic() - began < 3


def test_a_consumer_passes_a_batch_beyond_the_cache_and_goes_on_in_the_local_log(cluster):
    values = ["first", "x" * 3 * CACHE_BYTES, "local"]
    cluster.create("mixed")
    cluster.cli.write("mixed", values[:2])
    cluster.wait_until_only_tiered("mixed")
    alter(cluster.bootstrap, "mixed", "local.retention.ms", "-2")
    cluster.cli.write("mixed", values[2:])
    assert cluster.cli.values("mixed") == values


@pytest.mark.parametrize("topic", ["unread", "unread-shared"])
def test_a_consumer_that_stops_reading_its_socket_gives_the_cache_up(cluster, node, topic):
    # No socket's buffer takes this record, so its chunk stays in the response.
    long = bytes(range(251)) * 30_000
    cluster.create(topic, max__message__bytes=2 * len(long))
    producer = Producer({**cluster.cli.settings, "message.max.bytes": 2 * len(long)})
    producer.produce(topic, long)
    assert producer.flush(60) == 0
    cluster.wait_until_only_tiered(topic)
    closed = cluster.logs().count("did not read tiered records")
    with Session(node.port, topic, topic) as stalled:
        stalled.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        if topic == "unread":
            stalled.send("Fetch", 11, **request({topic: 0}))
        else:
            configure(cluster.cli, topic)
            stalled.join().begin_fetch(wait_ms=60_000)
        assert int.from_bytes(stalled.responses.read(4), "big") > len(long)
        assert_reads(node, "cold", 0, 100)
        wait_for(lambda: cluster.logs().count("did not read tiered records") > closed)
    assert fetch(node, {topic: 0}) == [(0, [(0, long)])]


def test_short_responses_do_not_load_a_chunk_of_each_partition(tmp_path):
    with TieredCluster(1, tmp_path, Directory(tmp_path / "store")) as cluster:
        [node], partitions = cluster.nodes, range(24)
        cluster.create("wide", len(partitions))
        for partition in partitions:
            append(node, "wide", [(None, bytes(1000))], partition=partition)
        for partition in partitions:
            cluster.wait_until_only_tiered("wide", partition)
        asked = [{"partition": partition, "fetch_offset": 0, "partition_max_bytes": 1500} for partition in partitions]
        fields = {**request({}, max_bytes=1500), "topics": [{"topic": "wide", "partitions": asked}]}
        # One partition fills the response, and sixteen wait. Each needs a manifest and a small object.
        loads = 17 * 2
        with Connection(node.port) as connection:
            wait_for(lambda: connection.ask("Fetch", 11, **fields) and node.metric("norn_tier_read_requests_total") >= loads)
            for _ in range(10):
                connection.ask("Fetch", 11, **fields)
        assert node.metric("norn_tier_read_requests_total") == loads


def test_a_share_fetch_waits_for_sixteen_loads_and_reaches_each_partition(tmp_path):
    with TieredCluster(1, tmp_path, Directory(tmp_path / "store"), **SMALL, **{FETCH_RATE: 1}) as cluster:
        [node], left = cluster.nodes, set(range(24))
        # This takes the one load that the rate allows, which would otherwise end the share fetch before its other loads are queued.
        fill(cluster, "first", 1)
        assert_reads(node, "first", 0, 10)
        cluster.create("wide", len(left))
        configure(cluster.cli, "workers")
        for partition in left:
            append(node, "wide", [(None, b"job")], partition=partition)
        with Session(node.port, "workers", "wide").join() as member:
            for partition in left:
                cluster.wait_until_only_tiered("wide", partition)
                member.fetch(index=partition, max_records=0)
            member.begin_fetch(wait_ms=60_000)
            wait_for(lambda: node.metric("norn_tier_read_queue") >= 16)
            time.sleep(0.5)
            assert node.metric("norn_tier_read_queue") <= 16
            cluster.cli.done("cluster", "config", f"{FETCH_RATE}={1 << 30}")
            while left := left - {each["index"] for each in member.end_fetch()["partitions"] if each["acquired"]}:
                member.begin_fetch(wait_ms=60_000)


def test_tiered_records_count_towards_a_quota(cluster, node):
    # The quota covers a response without records.
    cluster.cli.done("quota", "set", "--client-id", "metered", "consumer_byte_rate=50")
    with Connection(node.port) as connection:
        response = connection.ask("Fetch", 11, "metered", **request({"cold": 0}))
    assert len(records_in(response["responses"][0]["partitions"][0]["records"])) == 10
    assert response["throttle_time_ms"] > 0


def test_the_first_offset_that_awaits_its_upload_follows_the_tiered_end(cluster, node):
    cluster.cli.create("untiered")
    fill(cluster, "paused", 1)
    alter(cluster.bootstrap, "paused", "local.retention.ms", "-2")
    alter(cluster.bootstrap, "paused", "remote.log.copy.disable", "true")
    append(node, "paused", [(None, b"local")] * 5)
    assert [cluster.offset(topic, EARLIEST_PENDING_UPLOAD) for topic in ("untiered", "cold", "paused")] == [-1, 1000, 10]
    trim(node, "paused", 12)
    assert cluster.offset("paused", EARLIEST_PENDING_UPLOAD) == 12


def test_searches_by_time_find_tiered_records_but_no_deleted_ones(cluster, node):
    asked = [EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, MAX_TIMESTAMP, 0, HOUR_AGO + 41_001, HOUR_AGO + 99_001]
    assert [cluster.offset("cold", timestamp) for timestamp in asked] == [0, 1000, 999, 990, 0, 420, -1]
    cluster.create("trimmed")
    for seconds in (9, 1, 5, 2):
        append(node, "trimmed", [(None, b"a"), (None, b"b")], timestamp=HOUR_AGO + 1000 * seconds)
    cluster.wait_until_only_tiered("trimmed")
    trim(node, "trimmed", 3)
    assert [cluster.offset("trimmed", timestamp) for timestamp in (EARLIEST, 0, MAX_TIMESTAMP)] == [3, 3, 4]
    assert fetch(node, {"trimmed": 2}) == [(OUT_OF_RANGE, [])]


def shared(cluster, group, topic, last, **settings):
    """The values that a member of a new share group acquires, up to the value `last`."""
    configure(cluster.cli, group, **settings)
    values, acks = [], []
    with Session(cluster.nodes[0].port, group, topic).join() as member:
        while last not in values:
            response = member.fetch(*acks, wait_ms=60_000)
            acks = [(first, final, ACCEPT) for first, final, _ in acquired(response)]
            records = dict(records_in(response["partitions"][0]["records"]))
            values += [records[offset] for first, final, _ in acks for offset in range(first, final + 1)]
    return values


def test_a_share_group_begins_by_time_and_gets_each_record_once(cluster, node):
    values = [value("cold", offset) for offset in range(1000)]
    assert shared(cluster, "queue", "cold", values[-1], auto_offset_reset="by_duration:P1D") == values


def test_aborted_records_stay_hidden_although_their_marker_is_in_a_later_object(cluster):
    cluster.create("ledger")
    producer = Producer({**cluster.cli.settings, "transactional.id": "ledger", "batch.num.messages": 1})
    producer.init_transactions(60)
    for values, commits in [(["a"], True), (["x" * 3000] * 15, False), (["b"], True), (["y"], False), (["c"], True)]:
        producer.begin_transaction()
        for each in values:
            producer.produce("ledger", each)
        assert producer.flush(60) == 0
        (producer.commit_transaction if commits else producer.abort_transaction)(60)
    # The last marker may follow the answer to its commit.
    wait_for(lambda: cluster.offset("ledger", LATEST) == 19 + 5)
    cluster.wait_until_only_tiered("ledger")
    assert cluster.cli.values("ledger") == ["a", "b", "c"]
    assert len(cluster.cli.values("ledger", isolation="read_uncommitted")) == 19
    assert shared(cluster, "auditors", "ledger", b"c", isolation_level="read_committed") == [b"a", b"b", b"c"]


def test_a_formerly_compacted_topic_has_gaps(cluster, node):
    cluster.cli.create("table", cleanup__policy="compact", max__compaction__lag__ms=100, segment__ms=100)
    for keys in ("ab", "b", "b", "b", "c"):
        append(node, "table", [(key.encode(), b"") for key in keys])
    wait_for(lambda: [message.offset() for message in cluster.cli.read("table")] == [0, 4, 5])
    alter(cluster.bootstrap, "table", "cleanup.policy", "delete")
    for name, setting in TIERED.items():
        alter(cluster.bootstrap, "table", name, str(setting))
    cluster.wait_until_only_tiered("table")
    assert [message.offset() for message in cluster.cli.read("table")] == [0, 4, 5]
    assert [fetch(node, {"table": 1}, version)[0][1][0][0] for version in (2, 11)] == [4, 4]


def objects_with(store, value):
    for path in store.objects():
        # The broker deletes objects while they are listed.
        with contextlib.suppress(FileNotFoundError):
            if path.suffix == ".records" and value in path.read_bytes():
                yield path


def test_a_corrupt_or_missing_object_is_reported_and_keeps_no_other_records_back(cluster, node, store):
    fill(cluster, "broken", 1)
    cluster.cli.create("plain")
    cluster.cli.write("plain", numbers(1))
    [path] = objects_with(store, b"broken")
    intact = path.read_bytes()
    path.write_bytes(intact.replace(b"broken", b"Broken"))
    wait_for(lambda: fetch(node, {"broken": 0}) == [(CORRUPT_MESSAGE, [])] and path.name in node.get("/healthz")[1])
    path.unlink()
    wait_for(lambda: fetch(node, {"broken": 0, "plain": 0}) == [(STORAGE_ERROR, []), (0, [(0, b"0")])])
    path.write_bytes(intact)
    assert_reads(node, "broken", 0, 10)
    wait_for(lambda: path.name not in node.get("/healthz")[1])


def test_the_store_serves_records_that_became_corrupt_on_the_only_replica(cluster, node):
    cluster.create("flipped", **{"local.retention.ms": -2})
    append(node, "flipped", [(None, b"intact")])
    cluster.wait_until_copied("flipped")
    with open(node.data / "flipped-0" / f"{0:020}.log", "r+b") as segment:
        segment.seek(segment.read().index(b"intact"))
        segment.write(b"I")
    wait_for(lambda: fetch(node, {"flipped": 0}) == [(0, [(0, b"intact")])])


def test_the_byte_rate_holds_reads_back_until_it_is_raised(cluster, node):
    def set_rate(rate):
        entry = ConfigEntry(FETCH_RATE, str(rate), incremental_operation=AlterConfigOpType.SET)
        [done] = cluster.cli.admin.incremental_alter_configs([ConfigResource("broker", str(node.id), incremental_configs=[entry])]).values()
        done.result(60)

    fill(cluster, "slow", 9)
    set_rate(1)
    with ThreadPoolExecutor(1) as threads:
        reader = threads.submit(assert_reads, node, "slow", 0, 90)
        wait_for(lambda: node.metric("norn_tier_read_queue"))
        assert not reader.done()
        set_rate(2**63 - 1)
        reader.result()


def test_followers_serve_tiered_records_and_leaders_know_their_epochs(tmp_path):
    with TieredCluster(3, tmp_path, Directory(tmp_path / "store"), **SMALL) as cluster:
        fill(cluster, "t", 2)
        first = cluster.leader("t")
        first.stop()
        leader = cluster.leader("t")
        append(leader, "t", [(None, value("t", 20))])
        cluster.wait_until_only_tiered("t")
        with Connection(leader.port) as connection:
            topics = [{"topic": "t", "partitions": [{"partition": 0, "current_leader_epoch": -1, "leader_epoch": 0}]}]
            wait_for(lambda: connection.ask("OffsetForLeaderEpoch", 2, topics=topics)["topics"][0]["partitions"][0]["end_offset"] == 20)
        [follower] = [node for node in cluster.running() if node is not leader]
        wait_for(lambda: fetch(follower, {"t": 0})[0][1] and follower.metric("norn_tier_read_bytes_total"))
        assert_reads(follower, "t", 0, 21)
