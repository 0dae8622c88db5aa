"""A consumer with a rack reads from the follower in that rack (KIP-392)."""

import json

from broker import admin_of, wait_until_healthy
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from voters import bootstrap, three_voters
from waiting import wait_for

SELECTOR = "org.apache.kafka.common.replica.RackAwareReplicaSelector"


def in_own_rack(node_id, node):
    node.settings |= {"broker.rack": f"rack-{node_id}", "replica.selector.class": SELECTOR}


class RackConsumer:
    """Reads the topic's only partition, and knows from librdkafka's statistics which broker it fetches from."""

    def __init__(self, servers, rack):
        self.broker, self.values = None, []
        self.consumer = Consumer({"bootstrap.servers": servers, "group.id": "reader", "client.rack": rack, "log_level": 0,
                                  "enable.auto.commit": False, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 100,
                                  "statistics.interval.ms": 50, "stats_cb": self.on_statistics})
        self.consumer.assign([TopicPartition("orders", 0, 0)])

    def on_statistics(self, text):
        self.broker = json.loads(text)["topics"].get("orders", {}).get("partitions", {}).get("0", {}).get("broker")

    def read(self, count, broker):
        """Polls until it has so many records, and fetches from this broker."""

        def poll():
            self.values += [int(message.value()) for message in self.consumer.consume(100, 0.05) if not message.error()]
            return {"records": len(self.values), "broker": self.broker}

        wait_for(poll, lambda seen: seen["records"] >= count and seen["broker"] == broker)


def test_a_consumer_reads_in_its_rack_while_the_replica_there_is_in_sync(tmp_path):
    with three_voters(tmp_path, in_own_rack) as nodes:
        admin, producer = admin_of(bootstrap(nodes)), Producer({"bootstrap.servers": nodes[0].bootstrap, "enable.idempotence": True})
        admin.create_topics([NewTopic("orders", 1, replica_assignment=[[1, 2, 3]])])["orders"].result(30)

        def produce(values):
            for value in values:
                producer.produce("orders", str(value))
            assert producer.flush(60) == 0

        produce(range(10))
        wait_until_healthy(nodes[0].bootstrap)
        near, beside_leader = RackConsumer(nodes[0].bootstrap, "rack-3"), RackConsumer(nodes[0].bootstrap, "rack-1")
        near.read(10, broker=3)
        produce(range(10, 20))
        near.read(20, broker=3)
        beside_leader.read(20, broker=1)
        # The follower sends the consumer to the leader, whose error resets it.
        near.consumer.seek(TopicPartition("orders", 0, 1000))
        near.read(40, broker=3)
        assert nodes[2].stop() == 0
        produce(range(20, 30))
        near.read(50, broker=1)
        assert near.values == [*range(20), *range(30)]
        near.consumer.close()
        beside_leader.consumer.close()
