"""Clients that take no responses do not keep a broker from opening files."""

import socket
import struct
from contextlib import ExitStack

from broker import Broker, norn
from confluent_kafka import Producer
from profiles import AUTO_CREATE

CLIENTS = 40


def fetch(topic, offset):
    """Fetch v4 of partition 0, without a wait."""
    body = struct.pack(">hhih", 1, 4, 1, -1) + struct.pack(">iiiib", -1, 0, 1, 1 << 30, 0)
    body += struct.pack(">ih", 1, len(topic)) + topic.encode() + struct.pack(">iiqi", 1, 0, offset, 1 << 30)
    return struct.pack(">i", len(body)) + body


def topic(broker, *words, lines=None):
    done = norn("topic", *words, "-b", broker.bootstrap, input=lines, timeout=120)
    assert done.returncode == 0, done.stderr


def test_a_log_is_created_while_fetches_of_old_segments_wait_behind_unread_responses(tmp_path):
    with Broker(tmp_path, **AUTO_CREATE) as broker, ExitStack() as clients:
        topic(broker, "create", "old", "--config", "internal.segment.bytes=256")
        producer = Producer({"bootstrap.servers": broker.bootstrap, "batch.num.messages": 1, "log_level": 0})
        for _ in range(CLIENTS):
            producer.produce("old", b"x" * 150)
        assert producer.flush(120) == 0
        assert broker.stop() == 0
        # A start loads no index of a closed segment.
        broker.start()
        topic(broker, "produce", "long", lines=("x" * 500_000 + "\n") * 32)
        for offset in range(CLIENTS):
            client = clients.enter_context(socket.socket())
            client.settimeout(60)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            client.connect(("127.0.0.1", broker.port))
            client.sendall(fetch("long", 0) + fetch("old", offset))
            assert client.recv(1)
        topic(broker, "produce", "new", "--timeout", "60", lines="record\n")
