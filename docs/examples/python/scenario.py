"""What the applications share: clients, input records, and the checks of their results."""

import os
import time
from collections import Counter
from dataclasses import dataclass
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition

PARTITIONS = 3
# Each application handles the numbers below this one.
RECORDS = 60
END = -1
WORK_S = 0.03
POLL_S = 0.1


@dataclass
class Record:
    partition: int
    offset: int
    number: int


@dataclass
class Scenario:
    """One run of an application. Its name is also that of its topic, its group and its clients."""

    name: str
    protocol: str
    has_mistake: bool

    def connection(self) -> dict[str, Any]:
        return {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "client.id": self.name, "log_level": 2}

    def producer(self, settings: dict[str, Any]) -> Producer:
        return Producer(self.connection() | settings)

    def consumer(self) -> Consumer:
        settings = {"group.id": self.name, "group.protocol": self.protocol, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        if self.protocol == "classic":
            # The applications would otherwise end before their second heartbeat.
            settings |= {"heartbeat.interval.ms": 300, "session.timeout.ms": 10_000}
        return Consumer(self.connection() | settings)

    def write_input(self) -> None:
        producer = self.producer({"enable.idempotence": True})
        for number in range(RECORDS):
            send(producer, self.name, number)
        producer.flush()

    def read_all(self, topic: str) -> list[int]:
        """Appends a last record to each partition, and reads up to it. End offsets could lag behind what was acknowledged."""
        producer = self.producer({"enable.idempotence": True})
        for partition in range(PARTITIONS):
            producer.produce(topic, str(END), partition=partition, on_delivery=raise_on_error)
        producer.flush()

        numbers: list[int] = []
        with self.consumer() as consumer:
            consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
            while numbers.count(END) < PARTITIONS:
                if record := poll(consumer):
                    numbers.append(record.number)
        return [number for number in numbers if number != END]


def raise_on_error(error: Any, _message: Any) -> None:
    if error:
        raise KafkaException(error)


def send(producer: Producer, topic: str, number: int) -> None:
    producer.produce(topic, str(number), partition=number % PARTITIONS, on_delivery=raise_on_error)


def poll(consumer: Consumer) -> Record | None:
    """The next record, if one arrives soon. The client recovers by itself from errors that are not fatal."""
    message: Any = consumer.poll(POLL_S)
    if message is None:
        return None
    if error := message.error():
        if error.fatal():
            raise KafkaException(error)
        return None
    return Record(message.partition(), message.offset(), int(message.value()))


def work() -> None:
    """Takes the time of a call to another service."""
    time.sleep(WORK_S)


def check_at_least_once(numbers: list[int]) -> None:
    lost = sorted(set(range(RECORDS)) - set(numbers))
    assert not lost, f"lost: {lost}"


def check_exactly_once(numbers: list[int]) -> None:
    duplicated = sorted(number for number, count in Counter(numbers).items() if count > 1)
    assert not duplicated, f"duplicated: {duplicated}"
    check_at_least_once(numbers)
