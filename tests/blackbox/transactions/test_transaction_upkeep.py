"""Transactions stay open while an operator moves their partitions and coordinators, deletes records, or creates their topic again."""

import pytest
from confluent_kafka import TopicPartition
from mover import OFFSETS, Mover
from transactional import TIMEOUT_S, begin, consumer_of, producer_of, read, states
from voters import three_voters
from waiting import wait_for

STATE = "__transaction_state"


@pytest.fixture
def cluster(tmp_path):
    def prepare(_, node):
        node.settings.update({"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"})

    with three_voters(tmp_path / "cluster", prepare) as nodes:
        running = Mover(nodes)
        running.bootstrap = running.servers
        yield running


def test_a_transaction_ends_after_its_partition_and_both_coordinators_have_moved(cluster):
    cluster.create("moved", [[1]])
    producer = producer_of(cluster, "moved")
    with consumer_of(cluster, "moved") as consumer:
        for offset, (end, target) in enumerate([(producer.abort_transaction, [2, 3]), (producer.commit_transaction, [1, 3])]):
            begin(producer, "moved", str(offset))
            producer.send_offsets_to_transaction([TopicPartition("moved", 0, offset)], consumer.consumer_group_metadata(), TIMEOUT_S)
            for topic in (STATE, OFFSETS, "moved"):
                cluster.move(topic, [target])
            assert read(cluster, "moved") == []
            end(TIMEOUT_S)
        wait_for(lambda: read(cluster, "moved") == ["1"])
        assert consumer.committed([TopicPartition("moved", 0)], TIMEOUT_S)[0].offset == 1


def test_a_new_replica_hides_the_rest_of_a_transaction_whose_start_is_deleted(cluster):
    cluster.create("cut", [[1]])
    producer = producer_of(cluster, "cut")
    begin(producer, "cut", "deleted")
    producer.produce("cut", "aborted", partition=0)
    assert producer.flush(TIMEOUT_S) == 0
    (deleted,) = cluster.admin.delete_records([TopicPartition("cut", 0, 1)]).values()
    assert deleted.result(TIMEOUT_S).low_watermark == 1
    assert read(cluster, "cut") == []
    cluster.move("cut", [[2]])
    assert read(cluster, "cut") == []
    producer.abort_transaction(TIMEOUT_S)
    begin(producer, "cut", "committed")
    producer.commit_transaction(TIMEOUT_S)
    wait_for(lambda: read(cluster, "cut") == ["committed"])
    assert read(cluster, "cut", isolation="read_uncommitted") == ["aborted", "committed"]


def test_a_transaction_commits_after_its_topic_was_created_again_with_fewer_partitions(cluster):
    cluster.create("kept", [[3]])
    cluster.create("again", [[1], [2]])
    producer = producer_of(cluster, "again")
    begin(producer, "again", "gone", (0, 1))
    producer.produce("kept", "kept", partition=0)
    assert producer.flush(TIMEOUT_S) == 0
    cluster.admin.delete_topics(["again"])["again"].result(TIMEOUT_S)
    cluster.create("again", [[2]])
    producer.commit_transaction(TIMEOUT_S)
    wait_for(lambda: states(cluster)["again"] == "CompleteCommit")
    assert (read(cluster, "kept"), read(cluster, "again")) == (["kept"], [])
