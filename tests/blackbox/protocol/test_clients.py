"""Tests each client completely: topic, records with each compression type, a group of two with a rebalance, a restart."""

import pytest
from broker import FULL
from clients import CLIENTS, COMPRESSIONS
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from group_of_two import PARTITIONS, assert_complete_and_in_order, read_by_two

COUNT = 10_000 if FULL else 2_000


def round_trip(client_type, compression):
    """Each Java case starts several JVMs, so only one runs by default."""
    marks = pytest.mark.full if client_type.name == "java" and compression != "zstd" else ()
    return pytest.param(client_type, compression, id=f"{compression}-{client_type.name}", marks=marks)


@pytest.mark.parametrize("client_type, compression", [round_trip(client, codec) for codec in COMPRESSIONS for client in CLIENTS])
def test_records_of_every_compression_are_read_by_a_group_of_two(broker_four_partitions, client_type, compression):
    client = client_type(broker_four_partitions.bootstrap)
    topic, half = f"round-{client.name}-{compression}", COUNT // 2
    client.create(topic, PARTITIONS)
    client.produce(topic, 0, half, compression)
    rest = lambda: client.produce(topic, half, half, compression)
    assert_complete_and_in_order(read_by_two(client, topic, f"group-{topic}", 0, COUNT, rest), COUNT)


@pytest.mark.parametrize("client_type", [pytest.param(c, id=c.name, marks=pytest.mark.full if c.name == "java" else ()) for c in CLIENTS])
def test_a_group_continues_at_its_offsets_after_a_restart(broker_four_partitions, client_type):
    broker = broker_four_partitions
    client = client_type(broker.bootstrap)
    topic, group, half = f"restart-{client.name}", f"resuming-{client.name}", COUNT // 2
    client.create(topic, PARTITIONS)
    client.produce(topic, 0, half, "none")
    before = read_by_two(client, topic, group, 0, COUNT, lambda: client.produce(topic, half, half, "none"))
    assert broker.stop() == 0, broker.log()
    broker.start()
    client.produce(topic, COUNT, 500, "lz4")
    after = read_by_two(client, topic, group, COUNT, 1000, lambda: client.produce(topic, COUNT + 500, 500, "lz4"))
    assert_complete_and_in_order(before + after, COUNT + 1000)
    assert min(n for _, _, n in after) == COUNT, "committed records were read again"


def test_each_record_of_a_rejected_batch_has_its_own_error(broker_four_partitions):
    """KIP-467: invalid records and the other ones of their batch get different errors."""
    bootstrap = broker_four_partitions.bootstrap
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.create_topics([NewTopic("keyed", 1, config={"cleanup.policy": "compact"})])["keyed"].result(20)
    producer, errors = Producer({"bootstrap.servers": bootstrap, "linger.ms": 60_000, "compression.type": "lz4"}), {}
    # Records that wait for metadata reach their partition one by one, and a flush could send them in several batches.
    producer.list_topics("keyed", 20)
    for n, key in enumerate([b"k", None, b"k", None]):
        told = lambda error, _, n=n: errors.__setitem__(n, error and error.name())
        producer.produce("keyed", b"v", key, partition=0, on_delivery=told)
    assert producer.flush(20) == 0
    assert [errors[n] for n in range(4)] == ["_INVALID_DIFFERENT_RECORD", "INVALID_RECORD"] * 2
