"""Three brokers whose connections to each other pass through relays, which can be slow or lose one end of a connection."""

import socket
import threading
import time
from contextlib import ExitStack, contextmanager, suppress

from broker import Broker, free_port, start, wait_until_healthy
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic


class Relay:
    """Stands before a node's port for other nodes. `rate` limits each connection in both directions, in bytes a second.
    `calls` counts the connections for gRPC."""

    def __init__(self, target):
        self.target, self.port, self.rate, self.passed = target, free_port(), None, 0
        self.pairs, self.abandoned, self.calls = [], set(), 0
        self.server = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError):
            while near := self.server.accept()[0]:
                try:
                    far = socket.create_connection(("127.0.0.1", self.target))
                except OSError:
                    near.close()
                    continue
                self.pairs.append((near, far))
                for ends in ((near, far), (far, near)):
                    ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source, sink):
        with suppress(OSError):
            while data := source.recv(8 << 10 if self.rate else 1 << 20):
                self.calls += data.startswith(b"PRI ")
                if source not in self.abandoned:
                    sink.sendall(data)
                self.passed += len(data)
                time.sleep(len(data) / self.rate if self.rate else 0)
        self.abandoned.discard(source)
        if sink not in self.abandoned:
            with suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)

    def established(self):
        return [(near, far) for near, far in list(self.pairs) if far.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == b"\x01"]

    def abandon(self):
        """Ends each connection for the node that has opened it. The other end is in `abandoned` until its node closes it."""
        for near, far in self.established():
            self.abandoned.add(far)
            with suppress(OSError):
                near.shutdown(socket.SHUT_RDWR)

    def close(self):
        for end in [self.server, *(end for pair in self.pairs for end in pair)]:
            with suppress(OSError), end:
                end.shutdown(socket.SHUT_RDWR)


@contextmanager
def linked_cluster(directory, host="127.0.0.1", **settings):
    """Yields the brokers, which are not started. Each has its `relay`, and knows the others under the name `host`."""
    with ExitStack() as ends:
        relays = [Relay(free_port()) for _ in range(3)]
        voters = ",".join(f"{node}@{host}:{relay.port}" for node, relay in enumerate(relays, 1))
        brokers = []
        for node, relay in enumerate(relays, 1):
            broker = Broker(directory / str(node), node__id=node, controller__quorum__voters=voters, **settings)
            clients = broker.settings["listeners"]
            broker.settings["listeners"] = f"{clients},CONTROLLER://127.0.0.1:{relay.target}"
            broker.settings["advertised.listeners"] = f"{clients},CONTROLLER://{host}:{relay.port}"
            broker.settings["controller.listener.names"] = "CONTROLLER"
            broker.relay = relay
            brokers.append(broker)
            ends.callback(relay.close)
            ends.push(broker)
        yield brokers


def start_all(brokers):
    start(*brokers)
    wait_until_healthy(brokers[0].bootstrap)


def create(broker, topic, replicas, partitions=1, **config):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    new = NewTopic(topic, partitions, replica_assignment=[replicas] * partitions, config=config)
    admin.create_topics([new])[topic].result(60)


def produce(broker, topic, sizes, partitions=1):
    """Writes one batch of each size to each partition, and waits until all replicas in sync have them."""
    errors = []
    config = {"message.max.bytes": 500 << 20, "batch.num.messages": 1, "message.timeout.ms": 90_000, "log_level": 0}
    producer = Producer({"bootstrap.servers": broker.bootstrap, "enable.idempotence": True, **config})
    for size in sizes:
        for partition in range(partitions):
            producer.produce(topic, b"x" * size, partition=partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(100) == 0 and not any(errors), errors


def in_sync(broker, topic):
    """The nodes that are in the ISR of each partition."""
    try:
        found = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0}).list_topics(topic, timeout=10)
    except KafkaException:
        return set()
    return set.intersection(*[set(partition.isrs) for partition in found.topics[topic].partitions.values()] or [set()])
