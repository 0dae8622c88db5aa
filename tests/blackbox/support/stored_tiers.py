"""A cluster with what feature level 6 keeps in an object store.

| topic | state |
| --- | --- |
| events | two partitions with several objects, a trim within an object, and a group's offsets |
| ledger | committed and aborted transactions |
| recent | records that the disks have too, of which the last awaits its upload |
| inherited, borrowed | restored from an earlier cluster, with and without a take-over, and then continued |
| deleted, off | deleted, and no longer tiered; the store still has their objects |
"""

import contextlib
from pathlib import Path

from broker import Broker
from commands import Commands, numbers
from confluent_kafka import Consumer, Producer, TopicPartition
from tiered import QUICK_UPLOADS, SWITCH_OFF, TASK_INTERVAL, TIERED, Directory
from voters import bootstrap
from waiting import wait_for

SETTINGS = {
    **QUICK_UPLOADS,
    TASK_INTERVAL: 200,
    "internal.remote.log.chunk.bytes": 100,
    "transaction.state.log.num.partitions": 1,
    # No record expires, however old an archive is.
    "log.retention.ms": -1,
}
# A timestamp in the future would hold back local retention on a machine whose clock is behind that of the archive's writer.
SINCE_MS = 1_700_000_000_000
GROUP_OFFSETS = [7, 2]


class Tiers:
    """Writes that state through the running nodes, and observes it. `values` has what consumers must get of each tiered topic."""

    def __init__(self, nodes: list[Broker]) -> None:
        self.values = {
            "events": [*numbers(4, 12), *numbers(100, 106)],
            "ledger": ["committed 0", "committed 2"],
            "recent": ["uploaded", "only local"],
            "inherited": ["of the origin", "own"],
            "borrowed": ["of the origin", "own"],
        }
        self.connect(nodes)

    def connect(self, nodes: list[Broker]) -> None:
        self.commands = Commands(bootstrap(nodes))

    def write(self, store: Directory, scratch: Path) -> None:
        with Broker(scratch, **SETTINGS, **store.settings) as node:
            origin = Tiers([node])
            for topic in ("inherited", "borrowed"):
                origin.commands.create(topic, **TIERED)
                origin.upload(topic, ["of the origin"])
            restore = ("tier", "restore", f"--from={origin.cluster_id()}", "--replication-factor=3")
        self.commands.done(*restore, "inherited", "--take-over")
        self.commands.done(*restore, "borrowed")
        for topic in ("deleted", "off"):
            self.commands.create(topic, 1, 3, **TIERED)
        for topic in ("inherited", "borrowed", "deleted", "off"):
            self.upload(topic, ["own"])

        self.write_events()
        self.commands.create("ledger", 1, 3, **TIERED)
        self.write_transactions("committed 0", "aborted 1", "committed 2", "aborted 3")
        self.wait_until_at_end("localStart")
        self.commands.create("recent", 1, 3, remote__storage__enable="true")
        self.upload("recent", ["uploaded"])

    def write_pending(self) -> None:
        """The changes that the store lacks, since it is down meanwhile."""
        self.commands.write("recent", ["only local"], since_ms=SINCE_MS)
        self.commands.done("topic", "delete", "deleted")
        self.commands.done("topic", "config", "off", *SWITCH_OFF)

    def write_events(self) -> None:
        self.commands.create("events", 2, 3, **TIERED, max__message__bytes=77_777)
        for first in (0, 3, 6):
            self.upload("events", numbers(first, first + 3))
        self.commands.done("topic", "trim", "events", "--partition=0", "--before=4")
        self.upload("events", numbers(9, 12))
        for first in (100, 103):
            self.upload("events", numbers(first, first + 3), partition=1)
        with contextlib.closing(Consumer({**self.commands.settings, "group.id": "billing"})) as consumer:
            offsets = [TopicPartition("events", index, offset) for index, offset in enumerate(GROUP_OFFSETS)]
            consumer.commit(offsets=offsets, asynchronous=False)

    def write_transactions(self, *values: str) -> None:
        """Writes each value in a transaction, whose outcome is the value's first word."""
        self.wait_until_at_end("tieredEnd", "ledger")
        end = self.commands.json("tier", "status", "ledger")[0]["end"] + 2 * len(values)
        producer = Producer({**self.commands.settings, "transactional.id": "writer"})
        producer.init_transactions(60)
        for value in values:
            producer.begin_transaction()
            producer.produce("ledger", value)
            assert producer.flush(60) == 0
            (producer.commit_transaction if value.startswith("committed") else producer.abort_transaction)(60)
        # The last marker may follow the response to its request.
        wait_for(lambda: self.commands.json("tier", "status", "ledger")[0]["tieredEnd"] >= end)

    def upload(self, topic: str, values: list[str], partition: int = 0) -> None:
        self.commands.write(topic, values, partition, since_ms=SINCE_MS)
        self.wait_until_at_end("tieredEnd", topic)

    def wait_until_at_end(self, column: str, *topics: str) -> None:
        """Waits until this column of `norn tier status` has reached the end of each partition of these topics, or of all."""
        wait_for(
            lambda: self.commands.json("tier", "status", *topics),
            lambda rows: all(row["end"] is not None and row[column] == row["end"] for row in rows),
        )

    def cluster_id(self) -> str:
        return self.commands.admin.list_topics(timeout=60).cluster_id

    def check(self) -> None:
        """The cluster serves all that was written, and the store has each object intact. This changes nothing."""
        assert {topic: self.commands.values(topic) for topic in self.values} == self.values
        assert self.commands.values("ledger", isolation="read_uncommitted")[1:4] == ["aborted 1", "committed 2", "aborted 3"]
        assert self.commands.read("events")[0].offset() == 4
        assert "77777" in self.commands.done("topic", "config", "events")
        self.commands.done("tier", "verify", *self.values)

    def check_group(self) -> None:
        assert self.commands.committed("billing", "events", 2) == GROUP_OFFSETS

    def go_on(self, label: str) -> None:
        """Appends a record to the last partition of each topic, and waits for its upload."""
        value = f"committed {label}"
        for topic, values in self.values.items():
            if topic == "ledger":
                self.write_transactions(f"aborted {label}", value)
            else:
                self.commands.write(topic, [value], 1 if topic == "events" else 0)
            values.append(value)
        self.wait_until_at_end("tieredEnd", *self.values)
        self.check()
