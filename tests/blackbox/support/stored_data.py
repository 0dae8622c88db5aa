"""The data directories in tests/fixtures, which earlier releases wrote: unpacks them, and compares what a broker serves from them.

An archive has the directories of its nodes and `expected.json`: their settings, what clients saw before the nodes ended, and the last
batch of each idempotent producer. An archive with tiered topics also has their store.
"""

import contextlib
import fcntl
import json
import pathlib
import re
import socket
import struct
import tarfile
import tempfile

from broker import ROOT, Broker, admin_of, norn, wait_until_healthy
from confluent_kafka import ConsumerGroupTopicPartitions, KafkaException, TopicCollection
from confluent_kafka.admin import ConfigResource
from kafka.record.default_records import DefaultRecordBatchBuilder
from kafka.record.memory_records import MemoryRecords
from profiles import TIMEOUTS
from tiered import Directory
from waiting import wait_for

FIXTURES = ROOT / "tests/fixtures"
PRODUCE, FETCH, LIST_OFFSETS, INIT_PRODUCER_ID = 0, 1, 2, 22
OUT_OF_ORDER_SEQUENCE_NUMBER = 45
# The sources of settings that were set on a topic, on a broker, or for all brokers.
DYNAMIC = (1, 2, 3)


class Refused(Exception):
    """An error code in a response."""


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


def call(address, key, version, body):
    """Sends a request without tagged fields. Returns the body of the response."""
    request = struct.pack(">hhih", key, version, 1, -1) + body
    with socket.create_connection(address, 30) as connection, connection.makefile("rb") as responses:
        connection.sendall(struct.pack(">i", len(request)) + request)
        (size,) = struct.unpack(">i", responses.read(4))
        return responses.read(size)[4:]


def once_accepted(action):
    """Repeats an action while it is refused, as it is until leaders and coordinators are ready."""
    return wait_for(action, lambda _: True, ignoring=(Refused, KafkaException))


class Client:
    """Sends its own Produce requests, since no client library repeats a batch on request."""

    def __init__(self, bootstrap):
        self.admin = admin_of(bootstrap)
        self.metadata = None

    def refresh(self):
        self.metadata = self.admin.list_topics(timeout=30)
        return self.metadata

    def of_partition(self, topic, partition, key, version, head, fields, skip=0):
        """A request about one partition, sent to its leader. Returns the error code and what follows it."""
        found = self.metadata.topics.get(topic)
        leader = found and partition in found.partitions and self.metadata.brokers.get(found.partitions[partition].leader)
        if not leader:
            raise Refused(f"{topic}-{partition} has no leader")
        name = struct.pack(">i", 1) + text(topic) + struct.pack(">ii", 1, partition)
        response = call((leader.host, leader.port), key, version, head + name + fields)[skip + len(name) :]
        return struct.unpack_from(">h", response)[0], response[2:]

    def new_producer_id(self):
        def ask():
            broker = next(iter(self.refresh().brokers.values()))
            response = call((broker.host, broker.port), INIT_PRODUCER_ID, 1, struct.pack(">hi", -1, 1000))
            _, error, producer = struct.unpack_from(">ihq", response)
            if error:
                raise Refused(error)
            return producer

        return once_accepted(ask)

    def produce(self, topic, partition, values, producer=-1, sequence=-1):
        """Appends one batch. Returns its offset; None if its sequence is rejected."""
        builder = DefaultRecordBatchBuilder(2, 0, False, producer, min(producer, 0), sequence, 1 << 20)
        for delta, value in enumerate(values):
            builder.append(delta, None, value.encode(), value.encode(), [])
        batch = bytes(builder.build())

        def send():
            self.refresh()
            head, fields = struct.pack(">hhi", -1, -1, 30_000), struct.pack(">i", len(batch)) + batch
            error, rest = self.of_partition(topic, partition, PRODUCE, 3, head, fields)
            if error not in (0, OUT_OF_ORDER_SEQUENCE_NUMBER):
                raise Refused(error)
            return None if error else struct.unpack_from(">q", rest)[0]

        return once_accepted(send)

    def offset(self, topic, partition, timestamp):
        error, rest = self.of_partition(topic, partition, LIST_OFFSETS, 1, struct.pack(">i", -1), struct.pack(">q", timestamp))
        if error:
            raise Refused(error)
        return struct.unpack_from(">qq", rest)[1]

    def log(self, topic, partition):
        """The start of a log, and its records: offset, timestamp and value."""
        start, end = self.offset(topic, partition, -2), self.offset(topic, partition, -1)
        records, position = [], start
        while position < end:
            head, fields = struct.pack(">iiiib", -1, 0, 0, 1 << 20, 0), struct.pack(">qi", position, 1 << 20)
            error, rest = self.of_partition(topic, partition, FETCH, 4, head, fields, skip=4)
            batches = MemoryRecords(rest[24:])
            if error or not batches.has_next():
                raise Refused(error)
            while batches.has_next():
                records += [[it.offset, it.timestamp, it.value.decode()] for it in batches.next_batch() if it.offset >= position]
            position = records[-1][0] + 1
        return {"start": start, "records": records}

    def settings(self, kind, name):
        (described,) = self.admin.describe_configs([ConfigResource(kind, name)]).values()
        return {name: entry.value for name, entry in described.result(30).items() if entry.source in DYNAMIC}

    def topics(self):
        names = sorted(self.refresh().topics)
        topics = {}
        for name, described in self.admin.describe_topics(TopicCollection(names)).items():
            topic = described.result(30)
            count = len(topic.partitions)
            logs = count if topic.is_internal else [self.log(name, partition) for partition in range(count)]
            topics[name] = {"id": str(topic.topic_id), "settings": self.settings("topic", name), "partitions": logs}
        return topics

    def groups(self):
        listed = self.admin.list_consumer_groups().result(30)
        if listed.errors:
            raise Refused(listed.errors)
        groups = {}
        for group in listed.valid:
            (offsets,) = self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group.group_id)]).values()
            offsets = sorted([it.topic, it.partition, it.offset, it.metadata or ""] for it in offsets.result(30).topic_partitions)
            groups[group.group_id] = {"had_members": not group.is_simple_consumer_group, "offsets": offsets}
        return groups

    def everything(self):
        """All that clients can see of the stored data."""
        topics, groups = once_accepted(self.topics), once_accepted(self.groups)
        settings = once_accepted(lambda: self.settings("broker", str(min(self.refresh().brokers))))
        return {"cluster_id": self.metadata.cluster_id, "settings": settings, "topics": topics, "groups": groups}


class Share:
    """In place of the random choices of a power loss: it keeps no change that was not synced (0), or all, as a kill does (1)."""

    def __init__(self, share):
        self.share = share

    def choice(self, _shares):
        return self.share

    def random(self):
        return 0.5


def node_of(directory, node, profile=TIMEOUTS):
    """A broker with the settings of a fixture's node, and its data directories below `directory`/data."""
    broker = Broker(directory, profile=profile, **node["settings"])
    broker.settings["log.dirs"] = ",".join(str(broker.directory / "data" / name) for name in node["dirs"])
    # The upgrade step for a node with logins and a plaintext peer port.
    protocols = broker.settings.get("listener.security.protocol.map")
    if protocols and "CONTROLLER:" not in protocols:
        broker.settings["listener.security.protocol.map"] += ",CONTROLLER:PLAINTEXT"
    broker.port = int(broker.settings["listeners"].partition(",")[0].rpartition(":")[2])
    return broker


AWAITS_UPGRADE = "waiting for feature level 8"


def upgrade_if_awaited(nodes):
    """Raises the level to 8 if these launched nodes wait for that, and returns once they are ready."""
    first = nodes[0]
    log = wait_for(first.log, lambda log: re.search(f"{AWAITS_UPGRADE}|^kafka ", log, re.MULTILINE) or not first.alive())
    if AWAITS_UPGRADE in log:
        # The command fails until each node has registered.
        wait_for(lambda: norn("cluster", "upgrade", "--to=8", "-b", first.bootstrap), lambda done: done.returncode == 0)
    for node in nodes:
        node.wait_until_ready()


class Fixture:
    """An unpacked archive, with a broker for each of its nodes."""

    def __init__(self, name, directory):
        with tarfile.open(FIXTURES / f"{name}.tar.xz") as archive:
            archive.extractall(directory)
        self.expected = json.loads((directory / "expected.json").read_text())
        self.brokers = [node_of(directory / name, node) for name, node in self.expected["nodes"].items()]
        if (directory / "store").exists():
            self.store = Directory(directory / "store")
            for broker in self.brokers:
                broker.settings |= self.store.settings
        self.broker = self.brokers[0]
        self.data = self.broker.directory / "data"

    @contextlib.contextmanager
    def launched(self):
        """Runs all nodes, without waiting for them."""
        # The nodes have stored their ports, which another run of the tests would use too.
        with open(pathlib.Path(tempfile.gettempdir()) / "norn-fixture-ports.lock", "w") as lock, contextlib.ExitStack() as stack:
            fcntl.flock(lock, fcntl.LOCK_EX)
            for broker in self.brokers:
                stack.push(broker)
                broker.launch()
            yield self.brokers

    @contextlib.contextmanager
    def cluster(self):
        """Runs all nodes as a healthy cluster. If its level is too low for their build, it is raised to 8."""
        with self.launched():
            upgrade_if_awaited(self.brokers)
            wait_until_healthy(self.broker.bootstrap)
            yield self.brokers

    def check(self):
        """The running brokers have all that was stored, and recognise a repeated batch of each producer."""
        client = Client(self.broker.bootstrap)
        assert client.everything() == self.expected["seen"]
        for batch in self.expected["batches"]:
            sent = (batch["topic"], batch["partition"], batch["values"], batch["producer"])
            assert client.produce(*sent, batch["sequence"] + 100) is None, f"a gap after {batch} is accepted"
            assert client.produce(*sent, batch["sequence"]) == batch["offset"], f"{batch} is appended again"
        assert client.new_producer_id() > max(batch["producer"] for batch in self.expected["batches"])
        assert "panicked" not in self.broker.log(), self.broker.log()
        return client
