"""At the limit of producer state, a node expires the producers that it can do without."""

import struct

from broker import Broker, admin_of
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from raw_requests import text
from sasl_clients import TIMEOUT, Bare
from waiting import wait_for

INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, END_TXN = 22, 24, 26
PARTITIONS, TRANSACTIONS, PRODUCER_BYTES = 5, 8, 448
CAPACITY = 10


def init_producer(client, name):
    """Returns the error, the producer id and the epoch."""
    return struct.unpack_from(">hqh", client.ask(INIT_PRODUCER_ID, 1, text(name) + struct.pack(">i", 60_000)), 4)


def abort_without_records(client, name):
    error, producer_id, epoch = init_producer(client, name)
    assert error == 0
    producer = text(name) + struct.pack(">qh", producer_id, epoch)
    topics = struct.pack(">i", 1) + text("t") + struct.pack(f">{PARTITIONS + 1}i", PARTITIONS, *range(PARTITIONS))
    assert client.ask(ADD_PARTITIONS_TO_TXN, 1, producer + topics)[-2:] == b"\0\0"
    assert client.ask(END_TXN, 1, producer + b"\0")[-2:] == b"\0\0"


def test_markers_stay_within_the_limit_and_block_no_producer(tmp_path):
    settings = {"producer.state.max.bytes": CAPACITY * PRODUCER_BYTES, "transaction.state.log.num.partitions": 1}
    with Broker(tmp_path, **settings) as node:
        admin = admin_of(node.bootstrap)
        admin.create_topics([NewTopic("t", PARTITIONS)])["t"].result(TIMEOUT)
        errors = []
        running = Producer({"bootstrap.servers": node.bootstrap, "transactional.id": "running"})
        running.init_transactions(TIMEOUT)
        running.begin_transaction()
        running.produce("t", b"a", partition=0, on_delivery=lambda error, _: errors.append(error))
        assert running.flush(TIMEOUT) == 0

        with Bare(node.port) as client:
            for index in range(TRANSACTIONS):
                abort_without_records(client, f"empty-{index}")
        wait_for(lambda: node.metric("norn_producer_state_early_expirations_total") > TRANSACTIONS * PARTITIONS - CAPACITY)
        wait_for(lambda: node.metric("norn_producer_state_bytes") < CAPACITY * PRODUCER_BYTES)
        node.wait_for_log("producers expire early")

        running.produce("t", b"b", partition=0, on_delivery=lambda error, _: errors.append(error))
        running.commit_transaction(TIMEOUT)
        new = Producer({"bootstrap.servers": node.bootstrap, "enable.idempotence": True})
        new.produce("t", b"c", partition=1, on_delivery=lambda error, _: errors.append(error))
        assert (new.flush(TIMEOUT), errors) == (0, [None] * 3)
