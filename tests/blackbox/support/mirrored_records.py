"""Writes the kinds of records that a mirror has to copy, and compares two clusters."""

from confluent_kafka import Producer
from tiered import LATEST, list_offset
from waiting import wait_for

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
COMPACTED = {"cleanup.policy": "compact", "segment.ms": 100, "min.cleanable.dirty.ratio": 0}


def offset(commands, topic, timestamp=LATEST, partition=0):
    """None while the partition is not served. It asks each broker, since librdkafka would keep such an answer in its cache."""
    ports = [int(address.split(":")[1]) for address in commands.settings["bootstrap.servers"].split(",")]
    return next((found for port in ports if (found := list_offset(port, topic, timestamp, partition)) is not None), None)


def wait_until_copied(source, target, topic, partitions=1):
    for index in range(partitions):
        wait_for(lambda: offset(source, topic, partition=index) == offset(target, topic, partition=index) is not None)


def write_batch(producer, topic, keys, value="v"):
    for key in keys:
        producer.produce(topic, value, key, partition=0, headers=[("h", key), ("none", None)])
    assert producer.flush(60) == 0


def producer_of(commands, topic, **settings):
    """A producer that makes one batch of all that it has at a flush."""
    producer = Producer({**commands.settings, "linger.ms": 2000, "enable.idempotence": True, **settings})
    producer.list_topics(topic, 60)
    return producer


def write_codecs(commands, topic):
    for codec in CODECS:
        write_batch(producer_of(commands, topic, **{"compression.type": codec, "enable.idempotence": False}), topic, "abc", codec * 20)


def write_transactions(commands, topic):
    """Two producers commit and abort in turns, with their transactions interleaved. Returns one of them."""
    patient = {"transaction.timeout.ms": 600_000}
    producers = [producer_of(commands, topic, **patient, **{"transactional.id": f"{topic}-{number}"}) for number in range(2)]
    for producer in producers:
        producer.init_transactions(60)
    for outcomes in (["abort", "commit"], ["commit", "abort"]):
        for producer, outcome in zip(producers, outcomes):
            producer.begin_transaction()
            write_batch(producer, topic, ["shared", f"{outcome}-{outcomes[0]}"], outcome)
        for producer, outcome in zip(producers, outcomes):
            getattr(producer, f"{outcome}_transaction")(60)
    return producers[0]


def write_until_compacted(commands, topic):
    """The cleaner leaves a gap, batches without their first or last record, and a tombstone."""
    producer = producer_of(commands, topic, **{"enable.idempotence": False})
    for keys in ("xy", "xa", "xy", "by", "cxd"):
        write_batch(producer, topic, keys)
    write_batch(producer, topic, "xy", None)

    def is_compacted():
        write_batch(producer, topic, ["roll"])
        return sum(record.key() == b"x" for record in commands.read(topic)) == 1

    wait_for(is_compacted)
