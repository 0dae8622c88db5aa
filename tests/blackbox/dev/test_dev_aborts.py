"""Producers abort a transaction that a fault has failed, and commit the next one."""

import contextlib

import pytest
from commands import Commands
from confluent_kafka import KafkaException, Producer
from dev_cluster import DevCluster
from kafka import KafkaProducer
from kafka.errors import InvalidRecordError
from waiting import TIMEOUT_S, wait_for


def is_aborted(producer):
    """Each call purges the records that have returned to the queue since the last."""
    try:
        producer.abort_transaction(1)
    except KafkaException as error:
        assert error.args[0].retriable(), error
        return False
    return True


def is_committed(producer, values):
    producer.begin_transaction()
    for value in values:
        producer.produce("orders", value)
    try:
        producer.commit_transaction(TIMEOUT_S)
    except KafkaException as error:
        assert error.args[0].txn_requires_abort(), error
        wait_for(lambda: is_aborted(producer))
        return False
    return True


@pytest.mark.parametrize("values", [["a"], ["a", "b"]])
def test_the_transaction_after_a_lost_response_and_an_abort_keeps_its_records(tmp_path, values):
    """librdkafka gives the sequences of an aborted batch without a response to its next records."""
    with DevCluster(tmp_path, "--topic", "orders:1") as dev:
        # With these settings, the abort comes before the retry, and a transaction's records are one batch.
        slow = {"retry.backoff.ms": 1000, "linger.ms": 500}
        producer = Producer({"bootstrap.servers": dev.address, "transactional.id": "t", "metadata.recovery.strategy": "none", **slow})
        producer.init_transactions(TIMEOUT_S)
        _, fault = dev.control("/faults", {"fault": "lose-response", "request": "Produce"})
        producer.begin_transaction()
        producer.produce("orders", "aborted")
        assert dev.control(f"/faults/{fault['id']}?wait={int(TIMEOUT_S)}&until=healed")[1]["state"] == "healed"
        wait_for(lambda: is_aborted(producer))

        assert is_committed(producer, values) or is_committed(producer, values)
        assert wait_for(lambda: Commands(dev.address).values("orders")) == values


def test_kafka_python_can_abort_after_fail_transaction(tmp_path):
    with DevCluster(tmp_path, "--topic", "orders:1") as dev:
        with contextlib.closing(KafkaProducer(bootstrap_servers=dev.address, transactional_id="t")) as producer:
            producer.init_transactions()
            dev.control("/faults", {"fault": "fail-transaction"})
            producer.begin_transaction()
            with pytest.raises(InvalidRecordError):
                producer.send("orders", b"aborted").get(TIMEOUT_S)
            producer.abort_transaction()

            producer.begin_transaction()
            producer.send("orders", b"committed").get(TIMEOUT_S)
            producer.commit_transaction()
        assert wait_for(lambda: Commands(dev.address).values("orders")) == ["committed"]
        assert dev.stop()["findings"] == []
