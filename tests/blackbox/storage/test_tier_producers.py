"""A batch that only the store has is not appended again, and a stored state never harms a new producer with the same id."""

import time

import pytest
from acl_server import Connection
from broker import start
from commands import Commands
from confluent_kafka.admin import NewTopic
from kafka.record.default_records import DefaultRecordBatchBuilder
from tiered import KEPT_LOCALLY, LATEST, LATEST_TIERED, NOT_LEADER_OR_FOLLOWER, TASK_INTERVAL, TIERED, TieredCluster, as_clone, owning
from transactional import begin, producer_of
from waiting import wait_for

OUT_OF_ORDER_SEQUENCE_NUMBER, INVALID_PRODUCER_EPOCH = 45, 47
TRANSACTIONS = {"transaction.state.log.num.partitions": 1, "transaction.state.log.min.isr": 1}
# After a start without the store, only idempotent producers wait for it.
NO_STARTUP_WAIT = {"remote.log.startup.wait.ms": 1}


def create(cluster, replicas):
    config = {name: str(value) for name, value in {**TIERED, "min.insync.replicas": 1, "unclean.leader.election.enable": "true"}.items()}
    cluster.cli.admin.create_topics([NewTopic("t", 1, replica_assignment=[replicas], config=config)])["t"].result(60)


def new_id(node):
    with Connection(node.port) as connection:
        answer = wait_for(
            lambda: connection.ask("InitProducerId", 1, transactional_id=None, transaction_timeout_ms=60_000),
            lambda answer: answer["error_code"] == 0,
        )
    return answer["producer_id"]


def batch(value, producer, sequence, epoch=0, codec=0):
    builder = DefaultRecordBatchBuilder(2, codec, False, producer, epoch, sequence, 1 << 20)
    builder.append(0, int(time.time() * 1000), None, value.encode(), [])
    return bytes(builder.build())


def send_once(cluster, records):
    """The error code and the offset."""
    data = [{"name": "t", "partition_data": [{"index": 0, "records": records}]}]
    with Connection(cluster.leader("t").port) as connection:
        response = connection.ask("Produce", 8, acks=-1, timeout_ms=60_000, topic_data=data)
    answer = response["responses"][0]["partition_responses"][0]
    return answer["error_code"], answer["base_offset"]


def send(cluster, records):
    """The same from a leader that is ready."""
    return wait_for(lambda: send_once(cluster, records), lambda answer: answer[0] != NOT_LEADER_OR_FOLLOWER)


def known_producers(node):
    with Connection(node.port) as connection:
        answer = connection.ask("DescribeProducers", 0, topics=[{"name": "t", "partition_indexes": [0]}])
    return [producer["producer_id"] for producer in answer["topics"][0]["partitions"][0]["active_producers"]]


def stop_and_lose_snapshots(*nodes):
    """Afterwards only the store knows the producers."""
    wait_for(lambda: not any((node.data / "t-0" / f"{0:020}.log").exists() for node in nodes))
    for node in nodes:
        node.stop()
        snapshots = list((node.data / "t-0").glob("*.snapshot"))
        assert snapshots
        for path in snapshots:
            path.unlink()


def test_a_log_that_resets_to_the_tier_has_the_states_at_exactly_its_end(tmp_path, store):
    with TieredCluster(3, tmp_path, store, **TRANSACTIONS) as cluster:
        leader, follower, other = cluster.nodes
        create(cluster, [1, 2])
        cluster.cli = Commands(other.bootstrap)
        producer = new_id(other)
        early, late = producer_of(other, "early"), producer_of(other, "late")
        assert send(cluster, batch("first", producer, 0, epoch=1)) == (0, 0)
        follower.stop()

        # The transactions delay the upload of "second" until the leader has forgotten it, and prevent that of all later records.
        begin(early, "t", "aborted")
        assert send(cluster, batch("second", producer, 1, epoch=1)) == (0, 2)
        begin(late, "t", "open")
        for sequence in range(2, 9):
            assert send(cluster, batch("lost", producer, sequence, epoch=1)) == (0, sequence + 2)
        early.abort_transaction(60)
        wait_for(lambda: cluster.offset("t", LATEST_TIERED) == 2)
        leader.kill()
        follower.start()

        assert send(cluster, batch("second", producer, 1, epoch=1)) == (0, 2)
        assert send(cluster, batch("first", producer, 0, epoch=1)) == (0, 0)
        assert send(cluster, batch("zombie", producer, 0, epoch=0))[0] == INVALID_PRODUCER_EPOCH
        assert send(cluster, batch("gap", producer, 3, epoch=1))[0] == OUT_OF_ORDER_SEQUENCE_NUMBER
        assert send(cluster, batch("third", producer, 2, epoch=1))[0] == 0
        # The abort's marker is lost, and the last stable offset does not wait for it.
        assert cluster.cli.values("t") == ["first", "second", "third"]


def test_only_idempotent_producers_wait_for_the_store_and_restarts_do_not_end_the_wait(tmp_path, store):
    with TieredCluster(1, tmp_path, store, **NO_STARTUP_WAIT) as cluster:
        [node] = cluster.nodes
        create(cluster, [1])
        first = batch("first", new_id(node), 0)
        assert send(cluster, first) == (0, 0)
        stop_and_lose_snapshots(node)
        with store.down():
            for end_process in (node.kill, node.stop, None):
                node.start()
                wait_for(lambda: cluster.try_write("t", "plain") == 0)
                assert send_once(cluster, first)[0] == NOT_LEADER_OR_FOLLOWER
                if end_process:
                    end_process()
            cluster.wait_for_problem("the idempotent producers of t-0")
        assert send(cluster, first) == (0, 0)

        node.stop()
        with store.down():
            node.start()
            assert send(cluster, first) == (0, 0)
        assert cluster.offset("t", LATEST) == 4


def test_a_follower_gets_the_states_that_its_leader_loads_late(tmp_path, store):
    with TieredCluster(3, tmp_path, store, **NO_STARTUP_WAIT) as cluster:
        replicas = cluster.nodes[:2]
        create(cluster, [1, 2])
        producer = new_id(replicas[0])
        assert send(cluster, batch("first", producer, 0)) == (0, 0)
        stop_and_lose_snapshots(*replicas)
        with store.down():
            start(*replicas)
            wait_for(lambda: cluster.try_write("t", "plain") == 0)
            segments = [node.data / "t-0" / f"{1:020}.log" for node in replicas]
            wait_for(lambda: all(b"plain" in path.read_bytes() for path in segments), ignoring=(FileNotFoundError,))
            assert [known_producers(node) for node in replicas] == [[], []]
        wait_for(lambda: all(known_producers(node) == [producer] for node in replicas))

        with store.down():
            cluster.leader("t").stop()
            assert send(cluster, batch("first", producer, 0)) == (0, 0)


def test_producers_go_on_without_the_states_of_a_lost_manifest(tmp_path, store):
    with TieredCluster(1, tmp_path, store) as cluster:
        [node] = cluster.nodes
        create(cluster, [1])
        producer = new_id(node)
        assert send(cluster, batch("first", producer, 0)) == (0, 0)
        stop_and_lose_snapshots(node)
        for path in store.objects():
            if path.suffix == ".manifest":
                path.unlink()
        node.start()
        assert send(cluster, batch("second", producer, 1)) == (0, 1)


@pytest.mark.parametrize(
    ("timestamps", "before", "after"), [("CreateTime", "producer", "lz4"), ("LogAppendTime", "zstd", "producer")]
)
def test_a_restored_topic_knows_a_retry_from_a_new_producer_with_the_same_id(tmp_path, store, timestamps, before, after):
    """The clusters differ in their compression.type."""
    same = "same" * 100
    with TieredCluster(1, tmp_path / "lost", store, **{"compression.type": before}) as lost:
        lost.create("t", **{"message.timestamp.type": timestamps})
        ids = [new_id(lost.nodes[0]) for _ in range(2)]
        unanswered = batch(same, ids[0], 0, codec=DefaultRecordBatchBuilder.CODEC_GZIP)
        assert send(lost, unanswered) == (0, 0)
        assert send(lost, batch("old", ids[1], 0, epoch=3)) == (0, 1)
        lost.wait_until_copied("t")
    with TieredCluster(1, tmp_path / "new", store, **{"compression.type": after}) as new:
        assert new_id(new.nodes[0]) == ids[0]
        new.cli.done("tier", "restore", f"--from={lost.id}")
        assert new_id(new.nodes[0]) == ids[1]
        assert send(new, unanswered) == (0, 0)
        assert send(new, batch(same, ids[0], 0)) == (0, 2)
        assert send(new, batch("new", ids[1], 0)) == (0, 3)
        assert new.cli.values("t") == [same, "old", same, "new"]


@pytest.mark.parametrize("config", [{}, KEPT_LOCALLY], ids=["short local retention", "kept locally"])
def test_a_backup_drops_no_batch_of_an_id_that_its_original_has_given_out_since(tmp_path, store, config):
    original, backup = (TieredCluster(1, tmp_path / name, store) for name in ("original", "backup"))
    with original:
        original.create("t", **config)
        original.upload("t", "before")
        original.stop()
    original.clone_into(backup)
    with original:
        producer = new_id(original.nodes[0])
        unanswered = batch("original", producer, 0)
        assert send(original, unanswered) == (0, 1)
        original.wait_until_copied("t")
    with backup.unchecked():
        assert new_id(backup.nodes[0]) == producer
        assert send(backup, unanswered) == (0, 1)
        assert send(backup, batch("backup", producer, 0)) == (0, 2)
        assert backup.cli.values("t") == ["before", "original", "backup"]


def test_the_followers_of_a_padded_log_know_the_producers_of_the_adopted_records(tmp_path, store):
    with TieredCluster(3, tmp_path, store, **{TASK_INTERVAL: 100}) as cluster:
        cluster.create("t", **KEPT_LOCALLY)
        cluster.upload("t", "kept")
        producer = new_id(cluster.nodes[0])
        cluster.stop()
    unanswered = batch("adopted", producer, 0)
    with as_clone(cluster):
        assert send(cluster, unanswered) == (0, 1)
        cluster.wait_until_copied("t")
    with owning(cluster):
        cluster.upload("t", "later")
        assert cluster.leader("t").stop() == 0
        assert send(cluster, unanswered) == (0, 1)
