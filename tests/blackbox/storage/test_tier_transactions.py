"""Committed records stay visible when the objects of a partition disagree about a transaction.

In each test a second transaction stays open, so that an object ends between the first one's record and its marker.
"""

from acl_server import Connection
from commands import Commands
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from tiered import EARLIEST_LOCAL, LATEST, LATEST_TIERED, TIERED, TieredCluster
from waiting import wait_for

SETTINGS = {"transaction.state.log.num.partitions": 1, "transaction.state.log.min.isr": 1}


def create(cluster, replicas):
    config = {name: str(value) for name, value in {**TIERED, "min.insync.replicas": 1, "unclean.leader.election.enable": "true"}.items()}
    cluster.cli.admin.create_topics([NewTopic("ledger", 1, replica_assignment=[replicas], config=config)])["ledger"].result(60)


def send(producer, value):
    producer.produce("ledger", value)
    assert producer.flush(60) == 0
    return producer


def begin(cluster, name, value):
    producer = Producer({**cluster.cli.settings, "transactional.id": name, "transaction.timeout.ms": 600_000})
    producer.init_transactions(60)
    producer.list_topics("ledger", 60)
    producer.begin_transaction()
    return send(producer, value)


def assert_the_store_serves(cluster, end, values):
    # The last marker may follow the answer to its commit.
    wait_for(lambda: cluster.offset("ledger", LATEST) >= end)
    cluster.wait_until_only_tiered("ledger")
    # The second reader finds all chunks in the cache, so one response could have them all.
    assert [cluster.cli.values("ledger") for _ in range(2)] == [values] * 2


def test_a_replica_that_begins_within_an_aborted_transaction_hides_no_later_commit(tmp_path, store):
    with TieredCluster(3, tmp_path, store, **SETTINGS, **{"follower.fetch.last.tiered.offset.enable": "true"}) as cluster:
        create(cluster, [1])
        first, second = begin(cluster, "first", "aborted"), begin(cluster, "second", "open")
        send(first, "aborted too").abort_transaction(60)
        wait_for(lambda: cluster.offset("ledger", LATEST_TIERED) == 0)
        # A running node could copy the whole log before the leader has deleted the uploaded record.
        assert cluster.nodes[1].stop() == 0
        with Connection(cluster.nodes[0].port) as connection:
            topics = [{"name": "ledger", "partitions": [{"partition_index": 0, "replicas": [2]}]}]
            connection.ask("AlterPartitionReassignments", 0, timeout_ms=60_000, topics=topics)
        wait_for(lambda: cluster.offset("ledger", EARLIEST_LOCAL) == 1)
        cluster.nodes[1].start()
        wait_for(lambda: cluster.leader("ledger").id == 2 and cluster.offset("ledger", EARLIEST_LOCAL) == 1)
        first.begin_transaction()
        send(first, "committed").commit_transaction(60)
        second.commit_transaction(60)
        assert_the_store_serves(cluster, 7, ["open", "committed"])


def test_an_abort_whose_marker_a_restore_has_lost_hides_no_later_commit(tmp_path, store):
    with TieredCluster(1, tmp_path / "lost", store, **SETTINGS) as lost:
        create(lost, [1])
        first, _second = begin(lost, "first", "aborted"), begin(lost, "second", "open")
        first.abort_transaction(60)
        wait_for(lambda: lost.offset("ledger", LATEST_TIERED) == 0)
    with TieredCluster(1, tmp_path / "new", store, **SETTINGS) as new:
        new.cli.done("tier", "restore", f"--from={lost.id}")
        # The first producer of each cluster gets the same id.
        begin(new, "later", "committed").commit_transaction(60)
        assert_the_store_serves(new, 3, ["committed"])


def test_a_copied_commit_stays_although_an_unclean_election_loses_its_marker(tmp_path, store):
    with TieredCluster(3, tmp_path, store, **SETTINGS) as cluster:
        leader, follower, other = cluster.nodes
        create(cluster, [1, 2])
        cluster.cli = Commands(other.bootstrap)
        # After an earlier abort, the coordinator cannot tell the new leader which outcome the record had.
        first = begin(cluster, "first", "aborted")
        first.abort_transaction(60)
        wait_for(lambda: cluster.offset("ledger", LATEST_TIERED) == 1)
        first.begin_transaction()
        send(first, "committed")
        follower.stop()
        _second = begin(cluster, "second", "open")
        first.commit_transaction(60)
        wait_for(lambda: cluster.offset("ledger", LATEST_TIERED) == 2)
        leader.kill()
        follower.start()
        cluster.leader("ledger")
        cluster.cli.write("ledger", ["later"])
        assert_the_store_serves(cluster, 4, ["committed", "later"])
