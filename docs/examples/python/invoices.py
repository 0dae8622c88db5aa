"""Turns each order into one invoice, in a transaction. The mistake: after an error it tries again without aborting."""

from collections.abc import Callable
from typing import Any

from confluent_kafka import KafkaException, TopicPartition
from scenario import RECORDS, Scenario, check_exactly_once, poll, work

# Without a timeout, librdkafka can wait for a batch of a failed transaction that it never sends.
STEP_TIMEOUT_S = 5


def complete(step: Callable[..., None], *arguments: Any) -> None:
    """Repeats a step of a transaction while its outcome is unknown, as librdkafka requires."""
    while True:
        try:
            return step(*arguments)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def run(scenario: Scenario) -> None:
    scenario.write_input()
    output = f"{scenario.name}-out"
    # librdkafka waits for a group coordinator that has left the metadata until any connection closes (its issue 5511).
    producer = scenario.producer({"transactional.id": scenario.name, "connections.max.idle.ms": 10_000})
    complete(producer.init_transactions)

    invoiced: set[int] = set()
    with scenario.consumer() as consumer:
        consumer.subscribe([scenario.name])
        while len(invoiced) < RECORDS:
            order = poll(consumer)
            if not order:
                continue
            membership = consumer.consumer_group_metadata()
            producer.begin_transaction()
            try:
                producer.produce(output, str(order.number), partition=order.partition)
                work()
                offsets = [TopicPartition(scenario.name, order.partition, order.offset + 1)]
                complete(producer.send_offsets_to_transaction, offsets, membership)
                complete(producer.commit_transaction, STEP_TIMEOUT_S)
                invoiced.add(order.number)
            except KafkaException as error:
                print(f"{scenario.name}: will try order {order.number} again: {error}")
                if not scenario.has_mistake:
                    complete(producer.abort_transaction, STEP_TIMEOUT_S)
                consumer.seek(TopicPartition(scenario.name, order.partition, order.offset))

    check_exactly_once(scenario.read_all(output))
