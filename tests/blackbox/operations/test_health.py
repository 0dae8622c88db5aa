"""What the nodes of a cluster tell their operator, what an isolated node does, and what a planned change of leader keeps."""

import signal
import socket
import struct

import pytest
from acl_server import Connection, batch, codes
from broker import Cluster, freeze, get, norn, start, wait_until_healthy
from confluent_kafka import Consumer, ElectionType, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from load import PARTITIONS, QUICK, Load
from profiles import QUICK_DETECTION
from relayed import REPLICATION, RelayedCluster
from waiting import wait_for

# Readers create the offsets topic.
SETTINGS = {**QUICK_DETECTION, "offsets.topic.num.partitions": 1}
GAUGES = ("quorum_unreachable", "unreachable_peers", "fenced", "fenced_brokers", "stuck_replicas", "isolated_partitions")


def admin_at(node):
    return AdminClient({"bootstrap.servers": node.bootstrap, **QUICK})


def create(cluster, topic, *assignment):
    wait_until_healthy(cluster.bootstrap)
    admin = admin_at(cluster.nodes[0])
    admin.create_topics([NewTopic(topic, len(assignment), replica_assignment=list(assignment))])[topic].result(30)


def producer_at(node):
    return Producer({"bootstrap.servers": node.bootstrap, "acks": 1, "linger.ms": 0, **QUICK})


def send(producer, topic, value):
    """The error code of one record, or None."""
    results = []
    producer.produce(topic, value, partition=0, on_delivery=lambda error, _: results.append(error and error.code()))
    assert producer.flush(60) == 0
    return results[0]


def read(node, topic):
    return [value for _, value in read_with_partitions(node, topic, 1)]


def read_with_partitions(node, topic, partitions):
    """All committed values, each with its partition."""
    settings = {"group.id": "none", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": node.bootstrap, **settings, **QUICK})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
    values, ended = [], set()
    while len(ended) < partitions:
        message = consumer.poll(60)
        if message.error():
            assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
            ended.add(message.partition())
        else:
            values.append((message.partition(), message.value()))
    consumer.close()
    return values


def assert_told(node, text, gauge, value=1, asked=None):
    """The node tells of a trouble in all four places. `asked` is the node that `norn cluster health` connects to."""
    wait_for(lambda: text in node.get("/healthz")[1] and node.metric(f"norn_{gauge}") >= value)
    wait_for(lambda: any("WARN" in line and text in line for line in node.logs().splitlines()))
    # The command omits a node that does not answer within 3 s.
    wait_for(lambda: (health := norn("cluster", "health", "-b", (asked or node).bootstrap)).returncode != 0 and text in health.stderr)


def assert_all_is_well(cluster):
    wait_until_healthy(cluster.bootstrap)
    for node in cluster.nodes:
        wait_for(lambda: node.get("/healthz") == (200, "ok\n") and not any(node.metric(f"norn_{it}") for it in GAUGES))
        assert node.get("/readyz") == (200, "ready\n")


def test_the_last_node_tells_what_it_has_lost_and_still_serves_readers(tmp_path):
    with Cluster(3, tmp_path, **SETTINGS) as cluster:
        last, second, third = cluster.nodes
        create(cluster, "orders", [1, 2, 3])
        producer = producer_at(last)
        assert send(producer, "orders", b"committed") is None
        wait_for(lambda: read(last, "orders") == [b"committed"])
        third.kill()
        assert_told(last, "broker 3 is fenced", "fenced_brokers")
        second.kill()
        assert_told(last, "reaches no metadata quorum", "quorum_unreachable")
        assert_told(last, "node 2 is unreachable for Raft", "unreachable_peers", 2)
        assert_told(last, "accepts no records for", "isolated_partitions")
        assert read(last, "orders") == [b"committed"]
        producer.produce("orders", b"at risk", partition=0)
        wait_for(lambda: last.metric("kafka_server_brokertopicmetrics_failedproducerequests_total") > 0)
        assert producer.flush(0) == 1, "it retries"
        status, reason = last.get("/stoppablez")
        assert status == 503 and "no metadata quorum" in reason
        start(second, third)
        assert_all_is_well(cluster)
        assert producer.flush(60) == 0
        wait_for(lambda: read(last, "orders") == [b"committed", b"at risk"])


def test_an_isolated_node_sends_its_clients_to_the_new_leader(tmp_path):
    with RelayedCluster(tmp_path, **SETTINGS) as cluster:
        isolated, second, _ = cluster.nodes
        create(cluster, "orders", [1, 2, 3])
        create(cluster, "local", [1])
        producer = producer_at(isolated)
        assert send(producer, "orders", b"before") is None
        wait_for(lambda: read(second, "orders") == [b"before"])
        cluster.is_silent = lambda nodes, _: 1 in nodes
        assert_told(isolated, "accepts no records for", "isolated_partitions")
        assert_told(second, "broker 1 is fenced", "fenced_brokers")
        assert isolated.get("/readyz") == (503, "isolated from the cluster\n")
        assert send(producer, "orders", b"after") is None
        wait_for(lambda: read(isolated, "orders") == [b"before", b"after"])
        # A real client might ask another node, for which this partition has no leader.
        with Connection(isolated.port) as connection:
            assert connection.ask("Metadata", 9, topics=[{"name": "local"}])["topics"][0]["partitions"][0]["leader_id"] == isolated.id
            data = [{"name": "local", "partition_data": [{"index": 0, "records": batch(b"nobody else can lead")}]}]
            assert not codes(connection.ask("Produce", 9, acks=1, timeout_ms=30_000, topic_data=data))
        cluster.is_silent = lambda *_: False
        assert_all_is_well(cluster)
        assert read(isolated, "local") == [b"nobody else can lead"]


def heartbeat_error(node):
    """The error code of a Heartbeat v0 for an unknown member."""
    request = struct.pack(">hhih", 12, 0, 1, -1) + struct.pack(">h1sih1s", 1, b"g", 1, 1, b"m")
    with socket.create_connection(("127.0.0.1", node.port), 30) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        return struct.unpack(">iih", connection.recv(10, socket.MSG_WAITALL))[2]


def test_an_isolated_coordinator_sends_its_members_away(tmp_path):
    with RelayedCluster(tmp_path, **SETTINGS) as cluster:
        create(cluster, "orders", [1, 2, 3])
        assert read(cluster.nodes[0], "orders") == []

        coordinators = []

        def has_one_coordinator():
            coordinators[:] = [node for node in cluster.nodes if heartbeat_error(node) == KafkaError.UNKNOWN_MEMBER_ID]
            return len(coordinators) == 1

        wait_for(has_one_coordinator)
        (isolated,) = coordinators
        cluster.is_silent = lambda nodes, _: isolated.id in nodes
        wait_for(lambda: heartbeat_error(isolated) == KafkaError.NOT_COORDINATOR)


def test_a_replica_that_gets_no_records_is_told_although_its_node_is_in_the_quorum(tmp_path):
    with RelayedCluster(tmp_path) as cluster:
        leader, second, _ = cluster.nodes
        create(cluster, "orders", [1, 2, 3])
        cluster.is_silent = lambda nodes, purpose: nodes == {1, 3} and purpose == REPLICATION
        assert send(producer_at(leader), "orders", b"unreplicated") is None
        assert_told(leader, "node 3 is unreachable for replication", "unreachable_peers", asked=second)
        assert_told(leader, "orders-0 on node 3 make no progress", "stuck_replicas", asked=second)
        assert leader.get("/readyz")[0] == 200
        cluster.is_silent = lambda *_: False
        assert_all_is_well(cluster)


def test_a_node_is_stoppable_only_while_the_others_can_do_without_it(tmp_path):
    with RelayedCluster(tmp_path) as cluster:
        first, _, third = cluster.nodes
        create(cluster, "orders", [1, 2, 3])
        wait_for(lambda: first.get("/stoppablez") == (200, "stoppable\n"))
        freeze(third.process)
        assert first.get("/stoppablez")[0] == 503, "it is neither fenced nor out of the ISR yet"
        third.process.send_signal(signal.SIGCONT)
        assert third.stop() == 0
        wait_for(lambda: "would lose its majority: 1 of 3 voters" in first.get("/stoppablez")[1])
        cluster.is_silent = lambda nodes, purpose: 3 in nodes and purpose == REPLICATION
        third.start()
        behind = (503, "too few other replicas are in sync and reachable for orders-0\n")
        wait_for(lambda: first.get("/stoppablez") == behind)
        assert first.get("/stoppablez?ignore=permanent")[0] == 503
        cluster.is_silent = lambda *_: False
        wait_for(lambda: first.get("/stoppablez")[0] == 200)
        create(cluster, "local", [1])
        wait_for(lambda: "local-0 (permanent" in first.get("/stoppablez")[1])
        wait_for(lambda: first.get("/stoppablez?ignore=permanent")[0] == 200)


def test_a_single_node_is_stoppable_only_for_who_accepts_an_outage(broker):
    address = f"127.0.0.1:{broker.http}"
    wait_for(lambda: "0 of 1 voters" in get(address, "/stoppablez")[1])
    assert get(address, "/stoppablez")[0] == 503
    assert get(address, "/stoppablez?ignore=permanent") == (200, "stoppable\n")
    assert get(address, "/stoppablez?ignore=all") == (400, "the only parameter is ignore=permanent\n")


class LeaderAcked(Load):
    """Also remembers the values whose offsets a later leader has given to others."""

    def __init__(self, *args, **config):
        self.values = set()
        super().__init__(*args, acks=1, pause=0.01, **config)

    def delivered(self, error, message):
        if not error:
            self.values.add((message.partition(), message.value()))
        super().delivered(error, message)

    def await_acks(self):
        wanted = len(self.values) + 20 * PARTITIONS
        wait_for(lambda: len(self.values) > wanted)


@pytest.mark.parametrize("election", [pytest.param("requested", marks=pytest.mark.full), "periodic"])
def test_a_clean_stop_and_a_preferred_election_lose_no_record_of_acks_1(tmp_path, election):
    """The followers are always some records behind."""
    balancing = {"leader.imbalance.check.interval.seconds": 1} if election == "periodic" else {"auto.leader.rebalance.enable": "false"}
    with RelayedCluster(tmp_path, **balancing) as cluster:
        first, second, _ = cluster.nodes
        create(cluster, "orders", *[[1, 2, 3]] * PARTITIONS)
        admin = admin_at(second)

        def is_led_by_first():
            partitions = [TopicPartition("orders", partition) for partition in range(PARTITIONS)]
            try:
                if election == "requested":
                    admin.elect_leaders(ElectionType.PREFERRED, partitions).result(30)
                return all(it.leader == 1 for it in admin.list_topics("orders", 5).topics["orders"].partitions.values())
            except KafkaException:
                return False

        cluster.delay = lambda _, purpose: 0.15 if purpose == REPLICATION else 0
        load = LeaderAcked(cluster.bootstrap, "orders")
        load.await_acks()
        assert first.stop() == 0
        first.start()
        load.await_acks()
        wait_for(is_led_by_first)
        load.await_acks()
        load.stop()
        wait_for(lambda: sum(node.metric("norn_replication_lag_records") for node in cluster.nodes) == 0)
        assert load.values <= set(read_with_partitions(second, "orders", PARTITIONS))
