"""Runs the commands of `norn` against a cluster, and checks their effect with librdkafka."""

import json
import os
import subprocess
import time
from contextlib import contextmanager

from broker import NORN, norn
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from waiting import TIMEOUT_S, wait_for


class Commands:
    """`flags` lead `norn` to the cluster, and `settings` lead librdkafka there."""

    def __init__(self, bootstrap, *flags, **settings):
        self.flags = ["-b", bootstrap, *flags]
        self.settings = {"bootstrap.servers": bootstrap, "log_level": 0, **settings}
        self.admin = AdminClient(self.settings)

    def run(self, *words, input=""):
        return norn(*map(str, words), *self.flags, input=input, timeout=180)

    def done(self, *words, input=""):
        result = self.run(*words, input=input)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def failed(self, *words, input=""):
        """The error output of a command that must fail."""
        result = self.run(*words, input=input)
        assert result.returncode in (1, 2) and "panicked" not in result.stderr, (result.returncode, result.stdout, result.stderr)
        return result.stderr

    def json(self, *words):
        return json.loads(self.done(*words, "--json"))

    def consumed(self, *words):
        """The lines that `norn topic consume` prints up to the end."""
        return self.done("topic", "consume", *words, "-e").splitlines()

    @contextmanager
    def running(self, *words, **streams):
        """A command that runs beside the test."""
        with subprocess.Popen([NORN, *map(str, words), *self.flags], text=True, **streams) as process:
            try:
                yield process
            finally:
                process.kill()

    def create(self, topic, partitions=1, replicas=1, **config):
        config = {name.replace("__", "."): str(value) for name, value in config.items()}
        self.admin.create_topics([NewTopic(topic, partitions, replicas, config=config)])[topic].result(60)

    def write(self, topic, values, partition=0, **fields):
        """Produces each value, with its index as its timestamp in seconds after `since_ms`, if that is given."""
        since_ms, errors = fields.pop("since_ms", None), []
        producer = Producer({**self.settings, "max.in.flight": 1, "compression.type": fields.pop("compression", "none")})
        for index, value in enumerate(values):
            timestamp = 0 if since_ms is None else since_ms + 1000 * index
            producer.produce(topic, value, partition=partition, timestamp=timestamp, on_delivery=lambda e, _: errors.append(e), **fields)
        assert producer.flush(60) == 0 and not any(errors), errors

    def read(self, topic, isolation="read_committed"):
        """All records of a topic, by partition and offset."""
        settings = {"group.id": "reader", "enable.partition.eof": True, "enable.auto.commit": False, "check.crcs": True}
        consumer = Consumer({**self.settings, **settings, "isolation.level": isolation, "fetch.wait.max.ms": 10})
        left = set(consumer.list_topics(topic, 60).topics[topic].partitions)
        consumer.assign([TopicPartition(topic, index, -2) for index in left])
        records, deadline = [], time.monotonic() + 120
        while left:
            assert time.monotonic() < deadline, f"partitions {left} did not end"
            for message in consumer.consume(10_000, 0.02):
                if message.error() is None:
                    records.append(message)
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    left.discard(message.partition())
        consumer.close()
        return sorted(records, key=lambda message: (message.partition(), message.offset()))

    def values(self, topic, **options):
        return [message.value().decode() for message in self.read(topic, **options)]

    def committed(self, group, topic, partitions=1):
        consumer = Consumer({**self.settings, "group.id": group})
        offsets = consumer.committed([TopicPartition(topic, index) for index in range(partitions)], 60)
        consumer.close()
        return [max(partition.offset, -1) for partition in offsets]


def kafka_tool(main_class, bootstrap, *args):
    """Runs one of Kafka's tools, which must succeed. The test needs the marker `kafka_tools`."""
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{os.environ['KAFKA_LIBS']}/*", main_class]
    ran = subprocess.run([*java, "--bootstrap-server", bootstrap, *args], capture_output=True, text=True, timeout=TIMEOUT_S)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran


def lines(values):
    return "".join(f"{value}\n" for value in values)


def numbers(*bounds):
    return [str(number) for number in range(*bounds)]


def wait_for_lines(path, count):
    """The lines of a file, once it has so many."""
    wait_for(lambda: path.read_text().count("\n") >= count)
    return path.read_text().splitlines()
