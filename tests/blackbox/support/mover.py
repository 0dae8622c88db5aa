"""Creates partitions on chosen nodes, and moves them."""

import time

import kafka
from broker import admin_of
from confluent_kafka import Producer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from voters import bootstrap
from waiting import wait_for

OFFSETS = "__consumer_offsets"
RECORD_BYTES = 10_000


def configure(admin, kind, name, settings):
    """A value of None removes the setting."""
    entries = [
        ConfigEntry(key, None, incremental_operation=AlterConfigOpType.DELETE)
        if value is None
        else ConfigEntry(key, str(value), incremental_operation=AlterConfigOpType.SET)
        for key, value in settings.items()
    ]
    (altered,) = admin.incremental_alter_configs([ConfigResource(kind, str(name), incremental_configs=entries)]).values()
    altered.result(60)


class Mover:
    def __init__(self, nodes):
        self.nodes, self.servers = dict(enumerate(nodes, 1)), bootstrap(nodes)
        self.admin = admin_of(self.servers)

    def create(self, topic, replicas, megabytes=0, **config):
        """Each partition gets so many megabytes."""
        self.admin.create_topics([NewTopic(topic, len(replicas), replica_assignment=replicas, config=config)])[topic].result(60)
        producer = Producer({"bootstrap.servers": self.servers, "batch.size": 50_000, "log_level": 0})
        for n in range(len(replicas) * megabytes * 1_000_000 // RECORD_BYTES):
            producer.produce(topic, b"x" * RECORD_BYTES, partition=n % len(replicas))
        assert producer.flush(60) == 0

    def ask(self, request):
        """Only kafka-python has the requests for reassignments."""
        client = kafka.KafkaAdminClient(bootstrap_servers=[node.bootstrap for node in self.nodes.values() if node.alive()])
        try:
            return request(client)
        finally:
            client.close()

    def begin(self, topic, targets):
        moves = {kafka.TopicPartition(topic, index): target for index, target in enumerate(targets)}
        assert self.ask(lambda client: client.alter_partition_reassignments(moves)) == dict.fromkeys(moves)

    def moving(self):
        return self.ask(lambda client: client.list_partition_reassignments())

    def wait_for_moves(self):
        self.ask(lambda client: wait_for(lambda: not client.list_partition_reassignments()))

    def move(self, topic, targets):
        """Returns the seconds until the moves were seen to be complete."""
        began = time.monotonic()
        self.begin(topic, targets)
        self.wait_for_moves()
        return time.monotonic() - began

    def wait_for_logs(self, topic, replicas):
        """Waits until exactly these replicas have files."""
        expected = {(node, f"{topic}-{index}") for index, nodes in enumerate(replicas) for node in nodes}

        def found():
            return {(node_id, log.name) for node_id, node in self.nodes.items() for log in node.directory.glob(f"data/{topic}-*")}

        wait_for(lambda: found() == expected)

    def metric(self, node, name):
        return self.nodes[node].metric(name)

    def set_rates(self, settings):
        for node in self.nodes:
            configure(self.admin, "broker", node, settings)
