"""Books each record once, by storing batches together with their offsets, as in one database transaction.

The mistake: it ignores revoked partitions. Their records stay in the batch, and are read again from the stored offsets.
"""

from confluent_kafka import Consumer, TopicPartition
from scenario import RECORDS, Record, Scenario, check_exactly_once, poll, work

BATCH = 20


def run(scenario: Scenario) -> None:
    batch: list[Record] = []
    booked: list[int] = []
    stored_offsets: dict[int, int] = {}

    def on_assign(consumer: Consumer, partitions: list[TopicPartition]) -> None:
        starts = [TopicPartition(scenario.name, assigned.partition, stored_offsets.get(assigned.partition, 0)) for assigned in partitions]
        if scenario.protocol == "classic":
            consumer.assign(starts)
        else:
            consumer.incremental_assign(starts)

    def on_revoke(_consumer: Consumer, partitions: list[TopicPartition]) -> None:
        if scenario.has_mistake:
            return
        revoked = {partition.partition for partition in partitions}
        batch[:] = [record for record in batch if record.partition not in revoked]

    scenario.write_input()
    with scenario.consumer() as consumer:
        consumer.subscribe([scenario.name], on_assign=on_assign, on_revoke=on_revoke)
        while sum(stored_offsets.values()) < RECORDS:
            if record := poll(consumer):
                work()
                batch.append(record)
            if len(batch) >= min(BATCH, RECORDS - len(booked)):
                for entry in batch:
                    booked.append(entry.number)
                    stored_offsets[entry.partition] = entry.offset + 1
                batch.clear()

    check_exactly_once(booked)
