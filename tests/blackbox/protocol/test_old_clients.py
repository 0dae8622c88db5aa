"""Real clients that speak as before Kafka 0.11, with message formats v0 and v1."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import confluent_kafka
import kafka
import pytest
from broker import Cluster, admin_of, wait_until_healthy
from load import create_topics
from waiting import wait_for

PYTHON_VERSIONS = [(0, 9), (0, 10, 0), (0, 10, 1), (0, 10, 2)]
CODECS = [None, "gzip", "snappy", "lz4"]
TIMEOUT = 60
COUNT = 20


def records_of(codec):
    """Keys and values that compress well, with null and empty ones."""
    numbered = [(f"{codec}-{n}".encode(), f"value {n} ".encode() * 30) for n in range(COUNT - 2)]
    return [*numbered, (None, b""), (b"tombstone", None)]


def librdkafka(broker, fallback):
    """Settings for librdkafka, which speaks as to the release `fallback`, or as usual. From 0.10 on it would ask for versions."""
    old = {"api.version.request": False, "broker.version.fallback": fallback} if fallback else {}
    return {"bootstrap.servers": broker.bootstrap, "log_level": 0, **old}


def produce_with_librdkafka(broker, fallback, topic, codec, **extra):
    errors = []
    producer = confluent_kafka.Producer({**librdkafka(broker, fallback), "compression.type": codec or "none", "linger.ms": 50})
    # Otherwise the flush may wait for the client's next scan of its topics.
    producer.list_topics(topic, TIMEOUT)
    for key, value in records_of(codec):
        producer.produce(topic, value, key, 0, on_delivery=lambda error, _: errors.append(error), **extra)
    assert producer.flush(TIMEOUT) == 0 and errors == [None] * COUNT


def read_with_librdkafka(broker, fallback, topic, count, **config):
    """Reads as the only member of a group with the topic's name, and commits."""
    group = {"group.id": f"{topic}-{fallback}", "auto.offset.reset": "earliest", "fetch.wait.max.ms": 20, "check.crcs": True}
    consumer = confluent_kafka.Consumer({**librdkafka(broker, fallback), **group, **config})
    consumer.subscribe([topic])
    messages = consumer.consume(count, TIMEOUT)
    assert [(message.error(), message.offset()) for message in messages] == [(None, n) for n in range(count)]
    consumer.commit(asynchronous=False)
    assert consumer.committed([confluent_kafka.TopicPartition(topic, 0)], TIMEOUT)[0].offset == count
    consumer.close()
    return messages


def python_consumer(bootstrap, version, topic, group):
    return kafka.KafkaConsumer(topic, bootstrap_servers=bootstrap, api_version=version, group_id=group, auto_offset_reset="earliest",
                               enable_auto_commit=False, fetch_max_wait_ms=50, session_timeout_ms=10000, heartbeat_interval_ms=300)


def poll(consumer):
    # See `KafkaPythonMember` for the timeout.
    return [record for records in consumer.poll(1000).values() for record in records]


def conversions(broker, direction):
    name = f"kafka_server_brokertopicmetrics_{direction}messageconversions_total "
    lines = broker.metrics_page().splitlines()
    return next(int(line.removeprefix(name)) for line in lines if line.startswith(name))


def stored_codecs(broker, topic):
    """The codecs of the batches in a log, which must all be of format v2."""
    log, at, codecs = (broker.data / f"{topic}-0" / f"{0:020}.log").read_bytes(), 0, set()
    while length := int.from_bytes(log[at + 8 : at + 12], "big"):
        assert log[at + 16] == 2
        codecs.add([*CODECS, "zstd"][log[at + 22] & 7])
        at += 12 + length
    return codecs


def python_round_trip(broker, version):
    topic = "python-" + "-".join(map(str, version))
    # For LZ4 in format v0, kafka-python needs the package xxhash. The protocol's golden bytes have that case.
    codecs = [codec for codec in CODECS if codec != "lz4" or version >= (0, 10) or kafka.codec.xxhash]
    create_topics(broker.bootstrap, topic, partitions=1)
    began_ms = int(time.time() * 1000)
    for index, codec in enumerate(codecs):
        producer = kafka.KafkaProducer(bootstrap_servers=broker.bootstrap, api_version=version, compression_type=codec, linger_ms=20)
        sent = [producer.send(topic, value, key, timestamp_ms=began_ms - 7) for key, value in records_of(codec)]
        assert [future.get(TIMEOUT).offset for future in sent] == list(range(index * COUNT, (index + 1) * COUNT))
        producer.close()
    assert stored_codecs(broker, topic) == set(codecs)
    produce_with_librdkafka(broker, None, topic, "zstd", headers={"lost": b"on the way"}, timestamp=began_ms - 7)
    expected = [record for codec in [*codecs, "zstd"] for record in records_of(codec)]

    consumer, read, deadline = python_consumer(broker.bootstrap, version, topic, topic), [], time.monotonic() + TIMEOUT
    while len(read) < len(expected):
        assert time.monotonic() < deadline, len(read)
        read += poll(consumer)
    assert [(record.offset, record.key, record.value) for record in read] == [(n, *record) for n, record in enumerate(expected)]
    assert {record.timestamp for record in read} == {began_ms - 7 if version >= (0, 10) else None}
    consumer.commit()
    assert consumer.committed(kafka.TopicPartition(topic, 0)) == len(expected)
    consumer.close()

    messages = read_with_librdkafka(broker, None, topic, len(expected))
    assert [(message.key(), message.value()) for message in messages] == expected
    timestamp = messages[0].timestamp()[1]
    assert timestamp == began_ms - 7 if version >= (0, 10) else began_ms <= timestamp <= time.time() * 1000


def librdkafka_round_trip(broker, fallback):
    topic = f"librdkafka-{fallback}"
    create_topics(broker.bootstrap, topic, partitions=1)
    for codec in CODECS:
        produce_with_librdkafka(broker, fallback, topic, codec)
    assert stored_codecs(broker, topic) == set(CODECS)
    # The client raises a limit that is smaller than a message.
    for version, config in [(fallback, {"max.partition.fetch.bytes": 100}), (None, {})]:
        messages = read_with_librdkafka(broker, version, topic, len(CODECS) * COUNT, **config)
        assert [(message.key(), message.value()) for message in messages] == [record for codec in CODECS for record in records_of(codec)]


@pytest.mark.parametrize(("round_trip", "versions"), [(python_round_trip, PYTHON_VERSIONS), (librdkafka_round_trip, ["0.9.0"])])
def test_old_and_new_clients_read_each_others_records_with_each_compression(broker, round_trip, versions):
    before = [conversions(broker, direction) for direction in ("produce", "fetch")]
    # Clients spend most of their time in pauses.
    with ThreadPoolExecutor(len(versions)) as pool:
        list(pool.map(lambda version: round_trip(broker, version), versions))
    for direction, count in zip(("produce", "fetch"), before, strict=True):
        wait_for(lambda: conversions(broker, direction) >= count + 3 * COUNT)


def test_kafka_python_produces_and_consumes_in_a_group_through_a_failover(tmp_path):
    version, topic, acked, read, done = (0, 10, 0), "orders", {}, {}, threading.Event()

    def produce(bootstrap):
        producer = kafka.KafkaProducer(bootstrap_servers=bootstrap, api_version=version, acks="all", retries=1000, compression_type="gzip")
        while not done.is_set():
            values = [str(len(acked) + n).encode() for n in range(3)]
            sent = [producer.send(topic, value, partition=n) for n, value in enumerate(values)]
            for value, future in zip(values, sent, strict=True):
                place = future.get(TIMEOUT)
                acked[place.partition, place.offset] = value
        producer.close()

    def read_until(is_enough):
        deadline = time.monotonic() + TIMEOUT
        while not is_enough():
            assert time.monotonic() < deadline, (len(acked), len(read))
            if producing.done():
                producing.result()
            for record in poll(consumer):
                assert read.setdefault((record.partition, record.offset), record.value) == record.value

    def has_committed():
        with suppress(kafka.errors.KafkaError):
            consumer.commit()
            return True
        return False

    with Cluster(3, tmp_path) as cluster, ThreadPoolExecutor(1) as pool:
        wait_until_healthy(cluster.bootstrap)
        create_topics(cluster.bootstrap, topic, partitions=3)
        producing = pool.submit(produce, cluster.bootstrap)
        try:
            consumer = python_consumer(cluster.bootstrap, version, topic, "group")
            read_until(lambda: len(read) >= 30 and has_committed())
            admin = admin_of(cluster.bootstrap)
            # The coordinator also leads one of the three partitions.
            coordinator = admin.describe_consumer_groups(["group"])["group"].result(TIMEOUT).coordinator.id
            cluster.nodes[coordinator - 1].kill()
            before = len(acked)
            wait_for(lambda: producing.done() or len(acked) >= before + 30)
        finally:
            done.set()
        producing.result()
        read_until(lambda: acked.items() <= read.items() and has_committed())
        for partition, last in acked:
            assert (partition, 0) in read and (last == 0 or (partition, last - 1) in read)
        for partition in range(3):
            assert consumer.committed(kafka.TopicPartition(topic, partition)) > max(offset for at, offset in acked if at == partition)
        consumer.close()
