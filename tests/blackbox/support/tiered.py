"""Clusters with tiered topics, and a directory as their store. bucket.py has an S3 server."""

import contextlib
import ctypes
import shutil
import signal
import struct
from collections.abc import Iterator
from typing import Self

from acl_server import Connection, batch
from broker import Broker, Cluster, freeze, running, wait_until_healthy
from commands import Commands
from waiting import wait_for

# The timestamps of ListOffsets.
LATEST, EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD = -1, -2, -4, -5, -6
NOT_LEADER_OR_FOLLOWER = 6
# Brokers upload at once. Each release with tiered storage knows these settings.
QUICK_UPLOADS = {"log.retention.check.interval.ms": 100, "remote.log.copy.interval.ms": 100, "offsets.topic.num.partitions": 1}
# Brokers also delete at once, so no delay hides a wrong deletion.
QUICK = {**QUICK_UPLOADS, "remote.log.delete.delay.ms": 0}
TASK_INTERVAL = "remote.log.manager.task.interval.ms"
# A topic whose records leave the disks as soon as the store has them.
TIERED = {"remote.storage.enable": "true", "local.retention.ms": 1}
# With this, they stay on the disks too.
KEPT_LOCALLY = {"local.retention.ms": -2}
SWITCH_OFF = ("remote.storage.enable=false", "remote.log.delete.on.disable=true")


class Directory:
    """A store in the file system."""

    def __init__(self, path):
        self.path = path
        path.mkdir(parents=True, exist_ok=True)
        self.settings = {"remote.log.storage.url": path.as_uri()}

    def objects(self, prefix=""):
        """The paths of the objects. A name with # is a put under way."""
        while True:
            with contextlib.suppress(FileNotFoundError):
                return sorted(path for path in (self.path / prefix).rglob("*") if path.is_file() and "#" not in path.name)

    @contextlib.contextmanager
    def down(self):
        """Puts a file in the directory's place, so that each operation fails."""
        away = self.path.with_suffix(".away")
        away.touch()
        exchange(self.path, away)
        try:
            yield
        finally:
            exchange(self.path, away)


def fetch_error(cluster, offset):
    """The error code of a Fetch of the topic `t` from the first node."""
    topics = [{"topic": "t", "partitions": [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]}]
    with Connection(cluster.nodes[0].port) as connection:
        response = connection.ask("Fetch", 11, replica_id=-1, max_wait_ms=60_000, min_bytes=1, max_bytes=1 << 20, topics=topics)
    return response["responses"][0]["partitions"][0]["error_code"]


def exchange(one, other):
    """Swaps two paths in one step. Between two steps a broker's put could create the directory again."""
    at_fdcwd, rename_exchange = -100, 2
    libc = ctypes.CDLL(None, use_errno=True)
    assert libc.renameat2(at_fdcwd, bytes(one), at_fdcwd, bytes(other), rename_exchange) == 0, ctypes.get_errno()


class TieredCluster(Cluster):
    """Nodes that share a store. Within its context, `cli` leads `norn` and librdkafka to them."""

    def __init__(self, count, data, store, **settings):
        super().__init__(count, data, **{**QUICK, **store.settings, **settings})

    def start(self):
        super().start()
        wait_until_healthy(self.bootstrap)
        self._connect()

    @contextlib.contextmanager
    def unchecked(self) -> Iterator[Self]:
        """The context of a cluster that need not become healthy."""
        with running(*self.nodes):
            self._connect()
            yield self

    def _connect(self) -> None:
        self.cli = Commands(self.bootstrap)
        self.id = self.cli.admin.list_topics(timeout=60).cluster_id

    def stop(self) -> None:
        for node in self.running():
            assert node.stop() == 0, node.log()

    def clone_into(self, clone: Self) -> None:
        """Copies the data of a single node: a backup if the node is stopped, and a snapshot of its disk if it runs."""
        [node], [target] = self.nodes, clone.nodes
        if node.alive():
            freeze(node.process)
        shutil.copytree(node.data, target.data)
        node.process.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def reclaimed(self) -> Iterator[Self]:
        """The context of a cluster with other addresses than the store's last owner, whose operator confirms that it is no drill."""
        with self.unchecked():
            self.cli.done("tier", "reclaim")
            yield self

    def wait_for_problem(self, text: str) -> None:
        wait_for(lambda: self.nodes[0].get("/healthz")[1], lambda health: text in health)

    def is_owner(self) -> bool:
        """Whether all running brokers act for the store's owner."""
        return all(node.metric("norn_tier_owner") == 1 for node in self.running())

    def try_write(self, topic: str, value: str, leader: Broker | None = None) -> int:
        """Sends a record to its leader once, and returns the error code."""
        data = [{"name": topic, "partition_data": [{"index": 0, "records": batch(value.encode())}]}]
        with Connection((leader or self.leader(topic)).port) as connection:
            response = connection.ask("Produce", 8, acks=-1, timeout_ms=30_000, topic_data=data)
        return response["responses"][0]["partition_responses"][0]["error_code"]

    def upload(self, topic: str, *values: str) -> None:
        """Writes each value once the store has the one before it, so that each gets an object."""
        for value in values:
            wait_for(lambda: self.try_write(topic, value), lambda error: error == 0)
            self.wait_until_copied(topic)

    def drop_local(self, topic: str) -> None:
        """Makes the store serve all records."""
        self.cli.done("topic", "config", topic, "local.retention.ms=1")
        self.wait_until_only_tiered(topic)

    def create(self, topic, partitions=1, **config):
        """Creates a tiered topic with a replica on each node."""
        self.cli.create(topic, partitions, len(self.nodes), **{**TIERED, **config})

    def offset(self, topic, timestamp, partition=0):
        """The leader's answer to ListOffsets."""
        return self._ask_leader(topic, timestamp, partition)[1]

    def leader(self, topic, partition=0):
        return self._ask_leader(topic, LATEST, partition)[0]

    def _ask_leader(self, topic, timestamp, partition):
        def answers():
            asked = ((node, list_offset(node.port, topic, timestamp, partition)) for node in self.running())
            return [(node, offset) for node, offset in asked if offset is not None]

        return wait_for(answers)[0]

    def wait_until_copied(self, topic, partition=0):
        """Waits until the store has all records."""
        end = self.offset(topic, LATEST, partition)
        wait_for(lambda: self.offset(topic, LATEST_TIERED, partition) >= end - 1)

    def wait_until_only_tiered(self, topic, partition=0):
        """Waits until the leader's disk has no record left."""
        end = self.offset(topic, LATEST, partition)
        wait_for(lambda: self.offset(topic, EARLIEST_LOCAL, partition) >= end)


@contextlib.contextmanager
def owning(cluster):
    with cluster.unchecked():
        wait_for(cluster.is_owner)
        yield
        cluster.stop()


@contextlib.contextmanager
def as_clone(cluster):
    """Runs a copy of the stopped cluster's disks at the same addresses. The first use makes that copy."""
    for node in cluster.nodes:
        if not node.data.with_name("clone").exists():
            shutil.copytree(node.data, node.data.with_name("clone"))
        node.data.rename(node.data.with_name("original"))
        node.data.with_name("clone").rename(node.data)
    with owning(cluster):
        yield
    for node in cluster.nodes:
        node.data.rename(node.data.with_name("clone"))
        node.data.with_name("original").rename(node.data)


def list_offset(port, topic, timestamp, partition=0):
    """Asks one broker with ListOffsets 11, the first version with all timestamps above. `None` after an error."""
    name = bytes([len(topic) + 1]) + topic.encode()
    body = struct.pack(">ibb", -1, 0, 2) + name + struct.pack(">biiq", 2, partition, -1, timestamp) + struct.pack(">2xix", 60_000)
    with contextlib.suppress(OSError, struct.error), Connection(port) as connection:
        connection.send_frame(struct.pack(">hhihb", 2, 11, 1, -1, 0) + body)
        error, _, offset, _ = struct.unpack(">hqqi", connection.receive_frame()[-25:-3])
        return None if error else offset
    return None
