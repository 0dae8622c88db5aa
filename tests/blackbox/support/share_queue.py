"""A topic with a share group, for tests that make each request themselves."""

import contextlib
import time
import uuid

from acl_server import Connection, codes
from commands import Commands
from kafka.record.default_records import DefaultRecordBatchBuilder
from share_members import configure
from share_session import Session


class Queue(contextlib.ExitStack):
    """A topic with one partition, and a group of the same name."""

    def __init__(self, node):
        super().__init__()
        self.node, self.name, self.commands = node, f"q{uuid.uuid4().hex[:8]}", Commands(node.bootstrap)
        self.commands.create(self.name)
        self.configure()

    def configure(self, **settings):
        configure(self.commands, self.name, **settings)

    def session(self, group=None):
        return self.enter_context(Session(self.node.port, group or self.name, self.name))

    def member(self, group=None):
        return self.session(group).join()

    def append(self, *counts, value=b"v", age_ms=0):
        """Appends a batch with each of these numbers of records."""
        with Connection(self.node.port) as connection:
            for count in counts:
                builder = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1 << 20)
                for delta in range(count):
                    builder.append(delta, int(time.time() * 1000) - age_ms, None, value, [])
                data = [{"name": self.name, "partition_data": [{"index": 0, "records": bytes(builder.build())}]}]
                assert not codes(connection.ask("Produce", 9, acks=-1, timeout_ms=60_000, topic_data=data))


def metric(node, name):
    lines = node.metrics_page().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"norn_share_{name} "))
