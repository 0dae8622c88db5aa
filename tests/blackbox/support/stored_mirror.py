"""A node with what feature levels 6 and 7 store about a mirror, and a node that is the mirror's source.

| topic | state |
| --- | --- |
| orders | being copied, with a setting of its own and a group's offset |
| outrun | being copied; the source deleted records before they were copied, which is an accepted difference |
| taken | not copied, since the target has a topic of this name, which is an accepted difference |
| scratch | excluded |
| moved | promoted |
| dropped | promoted, and then deleted at the target |
"""

import contextlib

from commands import Commands, numbers
from confluent_kafka import Consumer, TopicPartition
from load import commit
from mirrored import QUICK, Mirror
from waiting import wait_for

# No record expires, however old an archive is.
SETTINGS = {**QUICK, "log.retention.ms": -1}
SINCE_MS = 1_700_000_000_000
DIFFERENCES = {"records:outrun:skipped": True, "taken:taken": True}
EXCLUSIONS = {"topics": "__.*|scratch", "groups": "console-.*"}


class StoredMirror:
    """Writes that state through the running nodes, and observes it."""

    def __init__(self, target_node, source_node):
        self.target_node = target_node
        self.target = Commands(target_node.bootstrap)
        self.source = Commands(source_node.bootstrap)
        self.mirror = Mirror("old", self.source, self.target)
        self.orders = numbers(3)
        self.offset = 2

    def write(self):
        self.source.create("orders", max__message__bytes=77_777)
        for topic in ("outrun", "taken", "scratch", "moved", "dropped"):
            self.source.create(topic)
        for topic in ("orders", "outrun", "moved"):
            self.source.write(topic, numbers(3), since_ms=SINCE_MS)
        self.commit_at_source()
        self.target.create("taken")

        exclusions = [f"--exclude-{kind}={pattern}" for kind, pattern in EXCLUSIONS.items()]
        self.mirror.create(".*", *exclusions, "--accept=taken:taken", "--wait")
        self.mirror.promote("moved", "dropped")
        self.target.done("topic", "delete", "dropped")
        self.target.write("moved", ["own"], since_ms=SINCE_MS)

        assert self.target_node.stop() == 0
        self.source.write("outrun", numbers(3, 8), since_ms=SINCE_MS)
        self.source.done("topic", "trim", "outrun", "--partition=0", "--before=7")
        self.target_node.start()
        wait_for(lambda: self.differences().keys() == DIFFERENCES.keys())
        self.target.done("mirror", "accept", "old", "records:outrun:skipped")

    def commit_at_source(self):
        for group in ("billing", "console-1"):
            with contextlib.closing(Consumer({**self.source.settings, "group.id": group})) as consumer:
                commit(consumer, TopicPartition("orders", 0, self.offset))

    def differences(self):
        return {entry["name"]: entry["accepted"] for entry in self.mirror.status()["differences"]}

    def check(self):
        """The target has all that was written. This changes nothing."""
        wait_for(self.differences, lambda differences: differences == DIFFERENCES)
        status = self.mirror.status()
        states = {topic["name"]: topic["state"] for topic in status["topics"]}
        assert states == {"orders": "copying", "outrun": "copying", "moved": "promoted"}
        assert status["exclusions"] == EXCLUSIONS
        assert status["deletedTopics"] == ["dropped"]

        wait_for(lambda: self.target.values("orders") == self.orders)
        assert self.target.values("outrun")[-1] == "7"
        assert self.target.values("moved") == [*numbers(3), "own"]
        assert "77777" in self.target.done("topic", "config", "orders")
        wait_for(lambda: self.target.committed("billing", "orders") == [self.offset])
        assert self.target.committed("console-1", "orders") == [-1]

    def go_on(self, value):
        """The mirror copies a new record and a new offset."""
        self.source.write("orders", [value], since_ms=SINCE_MS)
        self.orders.append(value)
        self.offset += 1
        self.commit_at_source()
        self.check()

    def promote(self):
        """A planned promotion needs no further acceptance, and makes the copy writable."""
        self.mirror.promote()
        self.target.write("orders", ["own"], since_ms=SINCE_MS)
        assert self.target.values("orders") == [*self.orders, "own"]
