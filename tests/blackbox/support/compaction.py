"""Creates, writes and reads compacted topics."""

import re

import confluent_kafka
from broker import admin_of
from confluent_kafka import KafkaError, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from load import QUICK
from profiles import CLEANER

QUICK_CLEANER = {**CLEANER, "log.cleaner.backoff.ms": 50, "log.retention.check.interval.ms": 100}
# Each record is compacted soon, also in the active segment.
PROMPT = {"cleanup.policy": "compact", "internal.segment.bytes": "4000", "max.compaction.lag.ms": "200", "delete.retention.ms": "100"}


def create(servers, topic, replicas=(1,), **config):
    admin = admin_of(servers)
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[list(replicas)], config={**PROMPT, **config})])[topic].result(60)


def produce(servers, topic, pairs, **config):
    """Writes keys and values in batches of up to seven. Returns (offset, key, value) of each."""
    reports = []
    producer = confluent_kafka.Producer({"bootstrap.servers": servers, "batch.num.messages": 7, "max.in.flight": 1, **QUICK, **config})
    for key, value in pairs:
        producer.produce(topic, value, key, partition=0, on_delivery=lambda error, message: reports.append(error or message.offset()))
    assert producer.flush(60) == 0
    assert all(isinstance(report, int) for report in reports), reports
    return [(offset, key, value) for offset, (key, value) in zip(reports, pairs, strict=True)]


def rounds(count, keys=10):
    return [(f"k{n % keys}", f"v{n}") for n in range(count * keys)]


def text(data):
    return None if data is None else data.decode()


def read(servers, topic, **config):
    """All records, by librdkafka, which says when it is at the end."""
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 20, "check.crcs": True}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": servers, **settings, **QUICK, **config})
    consumer.assign([TopicPartition(topic, 0, confluent_kafka.OFFSET_BEGINNING)])
    records = []
    while (message := consumer.poll(60)) is not None and not message.error():
        records.append((message.offset(), text(message.key()), text(message.value())))
    consumer.close()
    assert message is not None and message.error().code() == KafkaError._PARTITION_EOF, message and message.error()
    return records


def metric(node, name):
    """The sum over all labels."""
    return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (\S+)$", node.metrics_page(), re.M)))


def alter(servers, topic, name, value):
    entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
    admin = admin_of(servers)
    for altered in admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[entry])]).values():
        altered.result(60)
