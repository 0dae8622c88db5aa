"""What administrators and new clients can do while a node is down, and after it has lost its disk."""

import shutil
from collections import Counter

import pytest
from broker import Broker, Cluster, admin_of, norn, wait_until_healthy
from confluent_kafka import Consumer, ElectionType, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewPartitions, NewTopic
from profiles import AUTO_CREATE
from waiting import wait_for

SECONDS = 60


def partitions(admin, topic):
    """Empty if the broker that answers does not know the topic yet."""
    found = admin.list_topics(timeout=SECONDS).topics.get(topic)
    return list(found.partitions.values()) if found else []


def produce(address, topic, partition=0):
    """The offset of a new record."""
    results = []
    producer = Producer({"bootstrap.servers": address, "acks": "all", "log_level": 0})
    producer.produce(topic, b"one", partition=partition, on_delivery=lambda error, record: results.append((error, record.offset())))
    producer.flush(SECONDS)
    [(error, offset)] = results
    assert error is None
    return offset


def commits(consumer, offset):
    """Whether the offset is committed. A new coordinator loads its log first."""
    try:
        [committed] = consumer.commit(offsets=[offset], asynchronous=False)
    except KafkaException:
        return False
    return committed.error is None


def test_topics_and_groups_begin_while_a_node_is_stopped(tmp_path):
    with Cluster(3, tmp_path, **AUTO_CREATE) as cluster:
        wait_until_healthy(cluster.bootstrap)
        first, _, third = cluster.nodes
        assert third.stop() == 0
        admin = admin_of(first.bootstrap)
        admin.create_topics([NewTopic("skewed", 8, replica_assignment=[[1]] * 8)])["skewed"].result(SECONDS)
        wait_for(lambda: sorted(admin.list_topics(timeout=SECONDS).brokers) == [1, 2])
        assert admin.list_consumer_groups().result(SECONDS).errors == []
        assert norn("group", "list", "-b", first.bootstrap).returncode == 0
        admin.create_topics([NewTopic("orders", 4, 3)])["orders"].result(SECONDS)
        admin.create_partitions([NewPartitions("orders", 6)])["orders"].result(SECONDS)
        wait_for(lambda: Counter(partition.leader for partition in partitions(admin, "orders")) == {1: 3, 2: 3})
        assert produce(first.bootstrap, "orders", 5) == produce(first.bootstrap, "automatic") == 0
        consumer = Consumer({"bootstrap.servers": first.bootstrap, "group.id": "first", "log_level": 0})
        wait_for(lambda: commits(consumer, TopicPartition("orders", 5, 1)))
        consumer.close()
        third.start()
        wait_for(lambda: all(len(partition.isrs) == 3 for partition in partitions(admin, "orders")))


def elect_uncleanly(admin, topic):
    [error] = admin.elect_leaders(ElectionType.UNCLEAN, [TopicPartition(topic, 0)]).result(SECONDS).values()
    assert error is None


@pytest.fixture
def two_disks(tmp_path):
    """A stopped broker, and the data directory that has the only replica of `orders`, with one record."""
    disks = [tmp_path / "one", tmp_path / "two"]
    broker = Broker(tmp_path, log__dirs=",".join(map(str, disks)))
    with broker:
        admin = admin_of(broker.bootstrap)
        for name in ("others", "orders"):
            admin.create_topics([NewTopic(name, 1, 1)])[name].result(SECONDS)
            assert produce(broker.bootstrap, name) == 0
        assert broker.stop() == 0
    assert (disks[1] / "orders-0").exists()
    return broker, disks[1]


def test_an_unclean_election_brings_back_a_partition_whose_disk_is_lost(two_disks):
    broker, disk = two_disks
    shutil.rmtree(disk)
    with broker:
        admin = admin_of(broker.bootstrap)
        assert partitions(admin, "orders")[0].leader == -1
        elect_uncleanly(admin, "orders")
        assert (produce(broker.bootstrap, "orders"), produce(broker.bootstrap, "others")) == (0, 1)
        wait_for(lambda: broker.get("/healthz")[1].strip() == "ok")
    with broker:
        assert produce(broker.bootstrap, "orders") == 1


def test_an_unclean_election_keeps_the_records_on_a_disk_that_cannot_be_opened(two_disks, tmp_path):
    broker, disk = two_disks
    disk.rename(tmp_path / "away")
    disk.write_text("no directory")
    with broker:
        admin = admin_of(broker.bootstrap)
        elect_uncleanly(admin, "orders")
        wait_for(lambda: partitions(admin, "orders")[0].leader == -1)
    disk.unlink()
    (tmp_path / "away").rename(disk)
    with broker:
        assert produce(broker.bootstrap, "orders") == 1
