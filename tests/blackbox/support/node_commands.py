"""Runs `norn node` and `norn cluster`, and slows down the moves that they cause."""

import json
import socket
import struct
import subprocess
from contextlib import contextmanager

from broker import NORN, admin_of, norn
from confluent_kafka import Producer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from load import PARTITIONS, QUICK
from voters import create

SECONDS = 120


def exchange(through, request):
    """The response without its correlation id."""
    with socket.create_connection(("127.0.0.1", through.port), 40) as connection, connection.makefile("rb") as responses:
        connection.sendall(struct.pack(">i", len(request)) + request)
        return responses.read(int.from_bytes(responses.read(4), "big"))[4:]


def private(through, body=b'{"command":"list"}'):
    return json.loads(exchange(through, struct.pack(">hhih", 30_000, 0, 1, -1) + body))


def attempt(through, command):
    return norn(*command.split(), "--bootstrap-server", through.bootstrap, timeout=SECONDS)


def run(through, command):
    done = attempt(through, command)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextmanager
def begun(through, command):
    arguments = [NORN, *command.split(), "--bootstrap-server", through.bootstrap]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def listed(through, column):
    """One column of `norn node list`, by node."""
    heading, *rows = (line.split() for line in run(through, "node list").splitlines())
    return {int(row[0]): row[heading.index(column)] for row in rows if row[0].isdigit()}


def throttle(through, rate, nodes=None):
    """Limits the copies of all moves, or with None lifts the limit. `nodes` are the brokers, if not all nodes are."""
    operation = AlterConfigOpType.SET if rate else AlterConfigOpType.DELETE
    entry = ConfigEntry("reassignment.rate", rate and str(rate), incremental_operation=operation)
    admin = admin_of(through.bootstrap)
    for each in nodes or listed(through, "STATE"):
        [altered] = admin.incremental_alter_configs([ConfigResource("broker", str(each), incremental_configs=[entry])]).values()
        altered.result(SECONDS)


def fill(through, topic):
    """Gives each partition of a new topic 4 MB, which a move at 1 kB/s does not copy during a test."""
    create(through, topic, replication_factor=3)
    producer = Producer({"bootstrap.servers": through.bootstrap, "linger.ms": 0, "batch.size": 100_000, **QUICK})
    for n in range(40 * PARTITIONS):
        producer.produce(topic, bytes(100_000), partition=n % PARTITIONS)
    assert producer.flush(SECONDS) == 0


def is_moving(through, topic):
    return any(move["topic"] == topic for move in private(through)["moves"])
