"""Copies a topic exactly once with confluent-kafka: `copier.py BOOTSTRAP INPUT OUTPUT INSTANCE`.

Each fifth transaction is aborted after its records and offsets are written, and repeated. The copier runs until it is killed
or its parent ends, and exits with 1 after a fatal error or when its client hangs.
"""

import faulthandler
import itertools
import os
import sys
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

TIMEOUT_S = 60
BATCH_S = 0.05
# Longer than the timeout of a transaction.
HUNG_S = 30


def retrying(call, *args):
    while True:
        try:
            return call(*args, TIMEOUT_S)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


class Copier:
    def __init__(self, bootstrap, source, target, instance):
        common = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 200, "retry.backoff.max.ms": 200}
        # The first node that is asked may not know a new topic yet.
        common["topic.metadata.refresh.interval.ms"] = 5000
        self.target = target
        self.batch = []
        self.generation = None
        self.producer = Producer({**common, "transactional.id": instance, "transaction.timeout.ms": 20000})
        retrying(self.producer.init_transactions)
        member = {"group.id": "copier", "group.instance.id": instance, "heartbeat.interval.ms": 300}
        self.consumer = Consumer({**common, **member, "enable.auto.commit": False, "auto.offset.reset": "earliest"})
        self.consumer.subscribe([source], on_assign=self.assigned, on_revoke=lambda *_: self.batch.clear())

    def assigned(self, consumer, _):
        # Offsets are sent in the generation in which their records were read, so that the coordinator can reject a zombie.
        self.generation = consumer.consumer_group_metadata()

    def read(self):
        self.batch.clear()
        end = time.monotonic() + BATCH_S
        while time.monotonic() < end:
            record = self.consumer.poll(BATCH_S)
            if record is not None and record.error() is None:
                self.batch.append(record)
            elif record is not None and record.error().fatal():
                raise KafkaException(record.error())

    def send_offsets(self, offsets):
        # librdkafka may wait for ever for a group coordinator that the metadata no longer lists (its issues 5511 and 5456).
        faulthandler.dump_traceback_later(HUNG_S, exit=True)
        try:
            retrying(self.producer.send_offsets_to_transaction, offsets, self.generation)
        finally:
            faulthandler.cancel_dump_traceback_later()

    def copy(self, commits):
        """Copies the batch in one transaction, or returns to its start."""
        self.producer.begin_transaction()
        try:
            for record in self.batch:
                self.producer.produce(self.target, record.value(), record.key())
            ends = {it.partition(): TopicPartition(it.topic(), it.partition(), it.offset() + 1) for it in self.batch}
            self.send_offsets(list(ends.values()))
            if commits:
                return retrying(self.producer.commit_transaction)
            self.producer.flush(TIMEOUT_S)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
        retrying(self.producer.abort_transaction)
        for first in {it.partition(): it for it in reversed(self.batch)}.values():
            self.consumer.seek(TopicPartition(first.topic(), first.partition(), first.offset()))


def main():
    parent, copier, numbers = os.getppid(), Copier(*sys.argv[1:]), itertools.count(1)
    while os.getppid() == parent:
        copier.read()
        if copier.batch:
            copier.copy(commits=next(numbers) % 5 != 0)


if __name__ == "__main__":
    main()
