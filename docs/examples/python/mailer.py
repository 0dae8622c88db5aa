"""Sends a mail for each record, in batches. The mistake: it commits before the work, so a revoked batch is never sent."""

import time

from confluent_kafka import Consumer, KafkaException, TopicPartition
from scenario import PARTITIONS, RECORDS, Record, Scenario, check_at_least_once, poll, work

BATCH = 20
# An incomplete batch waits this long for its next record.
LINGER_S = 1.5


class Mailer:
    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.outbox: list[Record] = []
        self.uncommitted: dict[int, int] = {}
        self.sent: list[int] = []
        self.send_at = 0.0

    def on_revoke(self, _consumer: Consumer, partitions: list[TopicPartition]) -> None:
        """Leaves the unsent mails to the next owner of their partitions."""
        for revoked in partitions:
            self.outbox = [record for record in self.outbox if record.partition != revoked.partition]
            self.uncommitted.pop(revoked.partition, None)

    def prepare(self, record: Record) -> None:
        if self.scenario.has_mistake:
            self.uncommitted[record.partition] = record.offset + 1
        work()
        self.outbox.append(record)
        self.send_at = time.monotonic() + LINGER_S

    def send_outbox(self) -> None:
        for record in self.outbox:
            self.sent.append(record.number)
            self.uncommitted[record.partition] = record.offset + 1
        self.outbox.clear()

    def commit(self, consumer: Consumer) -> None:
        offsets = [TopicPartition(self.scenario.name, partition, offset) for partition, offset in self.uncommitted.items()]
        for result in consumer.commit(offsets=offsets, asynchronous=False):
            if not result.error:
                del self.uncommitted[result.partition]

    def has_lag(self, consumer: Consumer) -> bool:
        committed = consumer.committed([TopicPartition(self.scenario.name, partition) for partition in range(PARTITIONS)], 5)
        return sum(partition.offset for partition in committed) < RECORDS


def run(scenario: Scenario) -> None:
    scenario.write_input()
    mailer = Mailer(scenario)
    with scenario.consumer() as consumer:
        consumer.subscribe([scenario.name], on_revoke=mailer.on_revoke)
        while True:
            record = poll(consumer)
            if record:
                mailer.prepare(record)
            if len(mailer.outbox) >= BATCH or time.monotonic() >= mailer.send_at:
                mailer.send_outbox()
            try:
                if mailer.uncommitted:
                    mailer.commit(consumer)
                if not record and not mailer.outbox and consumer.assignment() and not mailer.has_lag(consumer):
                    break
            except KafkaException as error:
                print(f"{scenario.name}: will try again after the next poll: {error}")

    check_at_least_once(mailer.sent)
