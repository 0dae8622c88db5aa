"""Transactional producers, and readers of their records and states."""

import contextlib

from broker import admin_of, norn
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import NewTopic

TIMEOUT_S = 60


def create(node, topic, partitions=1):
    admin = admin_of(node.bootstrap)
    admin.create_topics([NewTopic(topic, partitions)])[topic].result(TIMEOUT_S)


def producer_of(node, transactional_id, timeout_ms=600_000):
    settings = {"transactional.id": transactional_id, "transaction.timeout.ms": timeout_ms, "log_level": 0}
    producer = Producer({"bootstrap.servers": node.bootstrap, **settings})
    producer.init_transactions(TIMEOUT_S)
    # Otherwise librdkafka asks for the leaders of a new topic only after a second.
    producer.list_topics(transactional_id, TIMEOUT_S)
    return producer


def begin(producer, topic, value, partitions=(0,)):
    """Begins a transaction, and writes a record to each partition."""
    producer.begin_transaction()
    for partition in partitions:
        producer.produce(topic, value, partition=partition)
    assert producer.flush(TIMEOUT_S) == 0


def consumer_of(node, group, isolation="read_committed"):
    settings = {"group.id": group, "isolation.level": isolation, "enable.auto.commit": False, "enable.partition.eof": True}
    return contextlib.closing(Consumer({"bootstrap.servers": node.bootstrap, "fetch.wait.max.ms": 10, "log_level": 0, **settings}))


def read(node, topic, partition=0, isolation="read_committed"):
    """The values up to the end that this isolation level has now."""
    values = []
    with consumer_of(node, "reader", isolation) as consumer:
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
        while (record := consumer.poll(TIMEOUT_S)).error() is None:
            values.append(record.value().decode())
        assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
    return values


def command(node, *args):
    done = norn("transaction", *args, "-b", node.bootstrap)
    assert done.returncode == 0, done.stderr
    return done.stdout


def states(node, *flags):
    return {row.split()[0]: row.split()[1] for row in command(node, "list", *flags).splitlines()[1:]}
