"""No batch overtakes a rejected one of its producer, and the errors that ensure this harm no client."""

import struct
import time

import pytest
from acl_server import Connection
from broker import Broker, Cluster, admin_of, wait_until_healthy
from confluent_kafka.admin import NewTopic
from kafka.record.default_records import DefaultRecordBatchBuilder
from waiting import TIMEOUT_S, wait_for

UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER, MESSAGE_TOO_LARGE, OUT_OF_ORDER_SEQUENCE_NUMBER = 3, 6, 10, 45
RETRY = (NOT_LEADER_OR_FOLLOWER, -1)
LAST_OFFSET_DELTA_AT = 23
EXPIRATION_S = 4


def batch(sequence, producer=7, value=b"record"):
    builder = DefaultRecordBatchBuilder(2, 0, False, producer, 0, sequence, 1 << 20)
    builder.append(0, int(time.time() * 1000), None, value, [])
    return bytes(builder.build())


def send(connection, sequence, **options):
    return produce(connection, batch(sequence, **options))


def produce(connection, records, topic="t"):
    """The error code and the offset."""
    data = [{"name": topic, "partition_data": [{"index": 0, "records": records}]}]
    response = connection.ask("Produce", 8, acks=-1, timeout_ms=60_000, topic_data=data)
    answer = response["responses"][0]["partition_responses"][0]
    return answer["error_code"], answer["base_offset"]


def create(node, replicas):
    admin = admin_of(node.bootstrap)
    topic = NewTopic("t", 1, replica_assignment=[replicas], config={"max.message.bytes": "1000", "min.insync.replicas": "1"})
    admin.create_topics([topic])["t"].result(TIMEOUT_S)
    wait_until_leading(node)


def wait_until_leading(node):
    """Another producer writes the record at offset 0, or repeats it."""
    with Connection(node.port) as connection:
        wait_for(lambda: send(connection, 0, producer=1) == (0, 0))


def check_order(connection):
    assert [send(connection, sequence) for sequence in [1, 2]] == [RETRY, RETRY]
    assert [send(connection, sequence) for sequence in [0, 1, 2]] == [(0, 1), (0, 2), (0, 3)]


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path) as started:
        yield started


def test_the_first_batch_came_before_its_topic(node):
    with Connection(node.port) as connection:
        assert send(connection, 0) == (UNKNOWN_TOPIC_OR_PARTITION, -1)
        create(node, [1])
        check_order(connection)


def test_the_first_batch_was_too_large_and_is_split(node):
    create(node, [1])
    with Connection(node.port) as connection:
        assert send(connection, 0, value=bytes(2000)) == (MESSAGE_TOO_LARGE, -1)
        check_order(connection)


def test_a_known_producer_gets_a_transient_error_behind_a_rejected_batch(node):
    create(node, [1])
    with Connection(node.port) as connection:
        assert send(connection, 0) == (0, 1)
        assert send(connection, 1, value=bytes(2000)) == (MESSAGE_TOO_LARGE, -1)
        assert [send(connection, sequence) for sequence in [2, 3]] == [RETRY, RETRY]
        # A client that gives the first batch up learns of the gap.
        assert send(connection, 2) == (OUT_OF_ORDER_SEQUENCE_NUMBER, -1)
        assert [send(connection, sequence) for sequence in [1, 2, 3]] == [(0, 2), (0, 3), (0, 4)]


def test_the_first_batch_went_to_the_previous_leader(tmp_path):
    with Cluster(3, tmp_path, **{"producer.id.expiration.ms": EXPIRATION_S * 1000}) as cluster:
        wait_until_healthy(cluster.bootstrap)
        previous, successor, _ = cluster.nodes
        create(previous, [1, 2])
        wait_until_healthy(cluster.bootstrap)
        previous.stop()
        wait_until_leading(successor)
        with Connection(successor.port) as connection:
            check_order(connection)
            # An expired producer has no first batch to send.
            assert [send(connection, 40, producer=8) for _ in range(2)] == [RETRY, (0, 4)]

        # Two producers write to another topic here, for longer than a request is in flight. Only Java's may still overtake.
        admin = admin_of(successor.bootstrap)
        admin.create_topics([NewTopic("busy", 1, replica_assignment=[[2]])])["busy"].result(TIMEOUT_S)
        with Connection(successor.port) as connection, Connection(successor.port) as java:
            java.ask("ApiVersions", 3, client_software_name="apache-kafka-java", client_software_version="4")
            wait_for(lambda: produce(connection, batch(0, producer=9), "busy") == (0, 0))
            assert produce(java, batch(0, producer=10), "busy") == (0, 1)
            time.sleep(EXPIRATION_S / 4)
            assert send(java, 40, producer=10) == RETRY
        with Connection(successor.port) as connection:
            assert send(connection, 40, producer=9) == (0, 5)
            assert send(connection, 40, producer=11) == RETRY


def test_an_expired_producer_needs_no_retry_on_a_single_node(node):
    create(node, [1])
    node.stop()
    node.start()
    wait_until_leading(node)
    with Connection(node.port) as connection:
        assert send(connection, 40) == (0, 1)


def test_a_gauge_counts_producer_ids_until_they_expire(tmp_path):
    settings = {"producer.id.expiration.ms": 3000, "log.retention.check.interval.ms": 100, "transaction.max.timeout.ms": 1000}
    with Broker(tmp_path, **settings) as node, Connection(node.port) as connection:
        def count():
            return node.metric("kafka_server_replicamanager_produceridcount")

        create(node, [1])
        assert [send(connection, 0, producer=producer)[0] for producer in [7, 8]] == [0, 0]
        wait_for(count, lambda ids: ids == 3)
        wait_for(count, lambda ids: ids == 0)


@pytest.mark.parametrize("last_offset_delta", [-(2**31), -1, 2**31 - 1])
def test_a_connection_survives_the_gap_of_a_batch_that_was_never_validated(node, last_offset_delta):
    records = bytearray(batch(2**31 - 1))
    struct.pack_into(">i", records, LAST_OFFSET_DELTA_AT, last_offset_delta)
    with Connection(node.port) as connection:
        assert [produce(connection, bytes(records)) for _ in range(2)] == [(UNKNOWN_TOPIC_OR_PARTITION, -1)] * 2
