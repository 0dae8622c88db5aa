"""Clusters with tiered topics, whose store is a directory."""

import contextlib
import ctypes
import struct

from acl_server import Connection
from broker import Cluster, wait_until_healthy
from commands import Commands
from waiting import wait_for

# The timestamps of ListOffsets.
LATEST, EARLIEST, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD = -1, -2, -4, -5, -6
# Brokers copy and delete at once.
QUICK = {"log.retention.check.interval.ms": 100, "remote.log.copy.interval.ms": 100, "offsets.topic.num.partitions": 1}
# A topic whose records leave the disks as soon as the store has them.
TIERED = {"remote.storage.enable": "true", "local.retention.ms": 1}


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
        self.cli = Commands(self.bootstrap)
        self.id = self.cli.admin.list_topics(timeout=60).cluster_id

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


def list_offset(port, topic, timestamp, partition=0):
    """Asks one broker with ListOffsets 11, the first version with all timestamps above. `None` after an error."""
    name = bytes([len(topic) + 1]) + topic.encode()
    body = struct.pack(">ibb", -1, 0, 2) + name + struct.pack(">biiq", 2, partition, -1, timestamp) + struct.pack(">2xix", 60_000)
    with contextlib.suppress(OSError, struct.error), Connection(port) as connection:
        connection.send_frame(struct.pack(">hhihb", 2, 11, 1, -1, 0) + body)
        error, _, offset, _ = struct.unpack(">hqqi", connection.receive_frame()[-25:-3])
        return None if error else offset
    return None
