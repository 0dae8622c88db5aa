"""Three real processes as one cluster, whose nodes end and return under load."""

import re
import shutil
import signal
import time

import pytest
from broker import Cluster, freeze, norn, wait_until_healthy
from clients import CLIENTS
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from group_of_two import assert_complete_and_in_order, read_by_two
from load import PARTITIONS, Load, Reader, TimedLoad, create_topics
from waiting import wait_for

# Few records on their way leave some of the machine to three brokers.
QUEUE = 30


@pytest.fixture
def cluster(tmp_path):
    with Cluster(3, tmp_path) as running:
        yield running


def assert_each_acked_once(cluster, load):
    """The load's topic has each acknowledged record, and each record once and in order."""
    reader = Reader(cluster.bootstrap, load.topic)
    reader.catch_up()
    reader.assert_each_once_in_order()
    assert not reader.missing(load.acked)


def test_nodes_end_and_return_and_clients_notice_nothing(cluster):
    wait_until_healthy(cluster.bootstrap)
    create_topics(cluster.bootstrap, "orders")
    load = TimedLoad(cluster.bootstrap, "orders", QUEUE, **{"enable.idempotence": True})
    for node in cluster.nodes:
        assert node.stop() == 0, node.logs()
        node.start()
        wait_until_healthy(cluster.bootstrap)
    rolling_gap = max(load.take_gaps().values())
    victim = cluster.nodes[1]
    victim.kill()
    wait_for(lambda: "broker 2 is fenced" in norn("cluster", "health", "-b", cluster.bootstrap).stderr)
    victim.start()
    wait_until_healthy(cluster.bootstrap)
    wait_for(lambda: len(load.acked) > 200 * PARTITIONS)
    load.stop()
    print(f"longest time without an acknowledgement: {rolling_gap:.3f} s in a rolling restart, "
          f"{max(load.take_gaps().values()):.3f} s after a kill")
    assert load.failed == 0
    reader = Reader(cluster.bootstrap, "orders")
    reader.catch_up()
    reader.assert_each_once_in_order()
    for partition in range(PARTITIONS):
        acked = [number for (at, _), number in load.acked.items() if at == partition]
        assert len(acked) > 100 and reader.values(partition) == acked


def test_metrics_tell_what_a_cluster_lacks(cluster):
    """Each metric of the cluster is added up over all nodes, as dashboards do."""
    wait_until_healthy(cluster.bootstrap)
    create_topics(cluster.bootstrap, "orders", partitions=6)
    load = Load(cluster.bootstrap, "orders", QUEUE, acks="all")
    load.await_ack()

    def total(name, nodes=cluster.nodes):
        return sum(node.metric(name) for node in nodes)

    replicas, controller = "kafka_server_replicamanager_", "kafka_controller_kafkacontroller_"
    wait_for(lambda: total(replicas + "underreplicatedpartitions") == 0)
    counts = ("activecontrollercount", "activebrokercount", "globalpartitioncount")
    wait_for(lambda: [total(controller + count) for count in counts] == [1, 3, 6])
    wait_for(lambda: total("norn_leader_elections_total") == 6)
    victim, *rest = cluster.nodes
    victim.kill()
    wait_for(lambda: total(replicas + "underreplicatedpartitions", rest) == 6)
    wait_for(lambda: total(controller + "fencedbrokercount", rest) == 1)
    # Two partitions were led by the node that has ended.
    wait_for(lambda: total(replicas + "isrshrinks_total", rest) == 4)
    wait_for(lambda: total(controller + "offlinepartitionscount", rest) == 0)
    victim.start()
    wait_for(lambda: total(replicas + "underreplicatedpartitions") == 0)
    wait_for(lambda: total(replicas + "isrexpands_total") == 6)
    load.stop()
    wait_for(lambda: total("norn_replication_lag_records") == 0)
    wait_for(lambda: total("kafka_server_brokertopicmetrics_replicationbytesin_total") > 0)
    wait_for(lambda: total("kafka_server_raftmetrics_high_watermark") > 0)


def test_two_empty_nodes_found_no_second_cluster_while_the_third_is_down(cluster):
    """They are a majority of the stated voters. A wiped node does not differ from one that starts for the first time."""
    wait_until_healthy(cluster.bootstrap)
    create_topics(cluster.bootstrap, "orders")
    load = Load(cluster.bootstrap, "orders", QUEUE, **{"enable.idempotence": True})
    load.await_ack()
    load.stop()
    for node in cluster.nodes:
        node.kill()
    first, second, third = cluster.nodes
    for node in (second, third):
        (node.data).rename(node.directory / "former")
        node.launch()
    # Several election timeouts.
    time.sleep(3)
    for node in (second, third):
        assert node.process.poll() is None and "broker started" not in node.log()
    second.kill()
    shutil.rmtree(second.data)
    (second.directory / "former").rename(second.data)
    for node in (first, second):
        node.launch()
    for node in cluster.nodes:
        node.wait_until_ready()
    wait_until_healthy(cluster.bootstrap)
    assert_each_acked_once(cluster, load)


@pytest.mark.parametrize("has_power", [True, False])
def test_a_replica_that_may_have_lost_records_with_the_power_is_not_elected(tmp_path, has_power):
    """Node 2 leaves the ISR and stays eligible. Then node 3 ends, which has all records, and node 2 returns.

    Node 1 is the only voter, so that one controller sees both crashes."""
    cluster = Cluster(3, tmp_path)
    for node in cluster.nodes:
        node.settings["controller.quorum.voters"] = f"1@{cluster.peers[0]}"
    for node in cluster.nodes[1:]:
        node.settings["process.roles"] = "broker"
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
        settings = {"flush.mode": "async", "min.insync.replicas": "2"}
        admin.create_topics([NewTopic("orders", 1, replica_assignment=[[2, 3]], config=settings)])["orders"].result(30)

        def leader():
            # If the client asks a node that has just ended, it waits for that one.
            partitions = wait_for(lambda: admin.list_topics("orders", 2).topics["orders"].partitions, ignoring=(KafkaException,))
            return partitions[0].leader

        second, third = cluster.nodes[1:]
        second.kill()
        wait_for(lambda: leader() == 3)
        third.kill()
        if not has_power:
            (second.data / ".lock").write_text("the boot before this one")
        second.start()
        wait_for(lambda: "broker 3 is fenced" in norn("cluster", "health", "-b", cluster.bootstrap).stderr)
        wait_for(lambda: leader() == (2 if has_power else -1))
        third.start()
        wait_for(lambda: leader() == (2 if has_power else 3))


def test_an_unclean_election_is_counted(cluster):
    wait_until_healthy(cluster.bootstrap)
    first, second, third = cluster.nodes
    admin = AdminClient({"bootstrap.servers": first.bootstrap, "log_level": 0})
    settings = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
    admin.create_topics([NewTopic("orders", 1, replica_assignment=[[2, 3]], config=settings)])["orders"].result(30)
    unclean = "kafka_controller_controllerstats_uncleanleaderelections_total"
    second.kill()
    wait_for(lambda: third.metric("norn_leader_elections_total") == 1)
    assert third.metric(unclean) == 0
    third.kill()
    second.start()
    wait_for(lambda: second.metric(unclean) == 1)


@pytest.mark.parametrize("number, client_type", list(enumerate(CLIENTS)), ids=lambda value: getattr(value, "name", None))
def test_each_client_goes_on_when_a_node_is_killed(cluster, number, client_type):
    """The node leads some of the partitions, and for some client it coordinates the group."""
    client = client_type(cluster.bootstrap)
    wait_until_healthy(client.bootstrap)
    topic, half = f"failover-{client.name}", 2_000
    create_topics(client.bootstrap, topic, partitions=4)
    client.produce(topic, 0, half, "lz4")
    victim = cluster.nodes[number % 3]

    def produce_the_rest_without_a_node():
        victim.kill()
        client.produce(topic, half, half, "lz4")

    records = read_by_two(client, topic, f"group-{topic}", 0, 2 * half, produce_the_rest_without_a_node)
    assert_complete_and_in_order(records, 2 * half)


@pytest.fixture
def patient_cluster(tmp_path):
    """A frozen node stays in the ISR for longer than a client needs to start."""
    with Cluster(3, tmp_path, broker__session__timeout__ms=60_000, broker__silence__timeout__ms=60_000) as cluster:
        yield cluster


def test_the_wait_for_report_names_the_replica_that_holds_up_a_producer(patient_cluster):
    cluster = patient_cluster
    wait_until_healthy(cluster.bootstrap)
    create_topics(cluster.bootstrap, "orders")
    time.sleep(1.2)

    def report(node, *options):
        return norn("debug", "waits", node.http_address, *options).stdout

    # A wait for work that counted as blocked would hide the real ones.
    for node in cluster.nodes:
        wait_for(lambda: "blocked" not in report(node))
    assert "waits for a message to the partition" in report(cluster.nodes[0], "--idle")
    frozen = cluster.nodes[2]
    freeze(frozen.process)
    try:
        producer = Producer({"bootstrap.servers": cluster.nodes[0].bootstrap, "acks": "all", "log_level": 0})
        for partition in range(PARTITIONS):
            producer.produce("orders", b"held up", partition=partition)
        wait_for(lambda: re.search(r"partition orders-\d+ waits for the ISR to flush .* on node 3", report(cluster.nodes[0])))
        assert "does not answer" in norn("debug", "waits", frozen.http_address).stderr
    finally:
        frozen.process.send_signal(signal.SIGCONT)
    assert "http.port" in norn("debug", "waits", cluster.nodes[0].bootstrap).stderr
