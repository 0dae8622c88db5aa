"""Kafka Streams and a confluent-kafka copier process each record exactly once, while nodes and applications are killed."""

import collections
import contextlib
import random
import subprocess
import sys
import time

import pytest
from broker import ROOT, admin_of, norn
from clients import streams_counter
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from profiles import CLEANER
from voters import bootstrap, three_voters

PARTITIONS = 2
STALLED_S = 180
# Records that are sent and not yet in the output. The limit keeps the backlog short on a slow machine.
BACKLOG_MAX = 500
SETTINGS = {"min.insync.replicas": 2, "transaction.state.log.num.partitions": 2, **CLEANER, "log.cleaner.backoff.ms": 500}
CLIENT = {"log_level": 0, "reconnect.backoff.max.ms": 200, "retry.backoff.max.ms": 200, "topic.metadata.refresh.interval.ms": 5000}


class Streams:
    """Record n adds 1 to the count of n mod 7, and gives the output "count n" with that key."""

    command = staticmethod(streams_counter)

    @staticmethod
    def check(key, values):
        assert [value[0] for value in values] == list(range(1, len(values) + 1)), f"the counts of key {key}"


class Copier:
    """Record n is copied with its key."""

    @staticmethod
    def command(addresses, name, _):
        return [sys.executable, ROOT / "tests/blackbox/support/copier.py", addresses, "input", "output", name]

    @staticmethod
    def check(key, values):
        assert values == sorted(values), f"the order of key {key}"


class Instance:
    """A process of the application. Like a service, it is started again whenever it has ended."""

    def __init__(self, command, log):
        self.command, self.log = command, log
        self.start()

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def kill(self):
        self.process.kill()
        self.process.communicate()

    def supervise(self):
        if self.process.poll() is not None:
            self.process.stdin.close()
            self.start()


class Output:
    """What a read_committed consumer gets from the start of the output: the values by key, each a list of numbers."""

    def __init__(self, addresses):
        settings = {"group.id": "reader", "isolation.level": "read_committed", "enable.auto.commit": False}
        self.consumer = Consumer({"bootstrap.servers": addresses, "auto.offset.reset": "error", **settings, **CLIENT})
        self.consumer.assign([TopicPartition("output", partition, 0) for partition in range(PARTITIONS)])
        self.values = collections.defaultdict(list)
        self.numbers = set()

    def read(self):
        for record in self.consumer.consume(2000, 0.05):
            if record.error() is not None:
                assert record.error().code() != KafkaError._AUTO_OFFSET_RESET, record.error()
                continue
            value = [int(word) for word in record.value().split()]
            assert value[-1] not in self.numbers, f"{value[-1]} again, at offset {record.offset()} of partition {record.partition()}"
            self.numbers.add(value[-1])
            self.values[record.key()].append(value)

    def close(self):
        self.consumer.close()


class Pipeline:
    """Sends numbers, keeps the application running and reads its output, while the test waits for something."""

    def __init__(self, addresses, instances, output):
        self.addresses, self.instances, self.output = addresses, instances, output
        self.producer = Producer({"bootstrap.servers": addresses, "enable.idempotence": True, "message.timeout.ms": 0, **CLIENT})
        self.sent = 0
        self.errors = []

    def run_until(self, what, condition, sends=True):
        deadline = time.monotonic() + STALLED_S
        while not condition():
            assert time.monotonic() < deadline and not self.errors, self.report(what)
            if sends and self.sent < len(self.output.numbers) + BACKLOG_MAX:
                self.send(20)
            self.producer.poll(0)
            for instance in self.instances:
                instance.supervise()
            self.output.read()

    def send(self, count):
        for number in range(self.sent, self.sent + count):
            self.producer.produce("input", str(number), str(number % 10), on_delivery=lambda error, _: error and self.errors.append(error))
        self.sent += count

    def catch_up(self, what, sends=True):
        """Waits until the output has all numbers so far, and some that are sent now."""
        self.send(20)
        wanted = set(range(self.sent)) - self.output.numbers
        self.run_until(what, lambda: wanted <= self.output.numbers, sends)

    def report(self, what):
        logs = [instance.log.read_text(errors="replace")[-3000:] for instance in self.instances]
        transactions = norn("transaction", "list", "-b", self.addresses)
        head = f"waiting for {what}: {len(self.output.numbers)} of {self.sent} numbers, errors {self.errors[:3]}"
        return "\n".join([head, transactions.stdout + transactions.stderr, *logs])

    def kill(self, node, instance):
        """Kills a node, an instance or both. The application must go on before the node returns."""
        for victim in filter(None, (node, instance)):
            victim.kill()
        self.catch_up("output after a kill")
        if node:
            node.launch()
            self.run_until("a healthy cluster", lambda: node.answers() and norn("cluster", "health", "-b", self.addresses).returncode == 0)


@contextlib.contextmanager
def exactly_once(application, instances, directory):
    """Gives three nodes and a pipeline at work. Afterwards each number must be in the output once."""
    with three_voters(directory, lambda _, node: node.settings.update(SETTINGS)) as nodes, contextlib.ExitStack() as stack:
        addresses = bootstrap(nodes)
        admin = admin_of(addresses)
        for created in admin.create_topics([NewTopic(name, PARTITIONS, 3) for name in ("input", "output")]).values():
            created.result(STALLED_S)
        running = []
        for name in (f"instance-{number}" for number in range(instances)):
            running.append(Instance(application.command(addresses, name, directory), directory / f"{name}.log"))
            stack.callback(running[-1].kill)
        pipeline = Pipeline(addresses, running, stack.enter_context(contextlib.closing(Output(addresses))))
        pipeline.catch_up("the first output")
        yield nodes, pipeline
        pipeline.catch_up("the last output", sends=False)
        # A consumer that comes later gets the aborted transactions from what the nodes have recovered, and must read the same.
        first, pipeline.output = pipeline.output, stack.enter_context(contextlib.closing(Output(addresses)))
        pipeline.run_until("a second reader", lambda: len(pipeline.output.numbers) >= pipeline.sent, sends=False)
        assert first.numbers == set(range(pipeline.sent))
        assert pipeline.output.values == first.values
        for key, values in first.values.items():
            application.check(key, values)


@pytest.mark.parametrize("application, instances", [pytest.param(Streams, 1, marks=pytest.mark.full), (Copier, 2)])
def test_counts_are_exact_after_each_node_and_the_application_were_killed(tmp_path, application, instances):
    with exactly_once(application, instances, tmp_path) as (nodes, pipeline):
        pipeline.kill(nodes[0], None)
        pipeline.kill(nodes[1], pipeline.instances[0])
        pipeline.kill(nodes[2], None)


@pytest.mark.full
@pytest.mark.parametrize("application", [Streams, Copier])
def test_counts_are_exact_after_five_minutes_of_kills(tmp_path, application):
    dice, kills = random.Random(1), collections.Counter()
    with exactly_once(application, 2, tmp_path) as (nodes, pipeline):
        end = time.monotonic() + 300
        while time.monotonic() < end:
            moment = time.monotonic() + dice.uniform(0, 3)
            pipeline.run_until("the next kill", lambda: time.monotonic() > moment)
            node, instance = dice.choice(nodes), dice.choice(pipeline.instances)
            node, instance = dice.choice([(node, None), (None, instance), (node, instance)])
            pipeline.kill(node, instance)
            kills.update(nodes=bool(node), instances=bool(instance))
    print(f"{application.__name__}: {pipeline.sent} records, killed {kills['nodes']} nodes and {kills['instances']} instances")
