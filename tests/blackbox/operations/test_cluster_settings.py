"""The ways in which operators of Kafka configure a cluster, and what their platforms add."""

import re
import subprocess

import pytest
from broker import Broker, Cluster, free_port, norn, wait_until_healthy
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from kafka.protocol.admin import DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse
from kafka.protocol.metadata import MetadataRequest, MetadataResponse
from packaged import defaults_of_image
from raw_requests import ask
from waiting import wait_for

LEADER_NOT_AVAILABLE, LISTENER_NOT_FOUND = 5, 72


def create(node, name, replicas):
    admin = AdminClient({"bootstrap.servers": node.bootstrap, "log_level": 0})
    admin.create_topics([NewTopic(name, 1, replica_assignment=[replicas], config={"min.insync.replicas": "3"})])[name].result(60)


def test_nodes_replicate_however_their_controller_listeners_are_spelt(tmp_path):
    cluster = Cluster(3, tmp_path)
    ports = re.findall(r":(\d+)", cluster.voters)
    # Bound and advertised: a name that must be resolved, no host, and a wildcard.
    spellings = [("127.1", None), ("127.0.0.1", ""), ("127.0.0.1", "0.0.0.0")]
    for node, port, (bound, advertised) in zip(cluster.nodes, ports, spellings):
        clients = f"PLAINTEXT://{node.bootstrap}"
        node.settings |= {"listeners": f"{clients},CONTROLLER://{bound}:{port}", "controller.listener.names": "CONTROLLER"}
        if advertised is not None:
            node.settings["advertised.listeners"] = f"{clients},CONTROLLER://{advertised}:{port}"
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        create(cluster.nodes[0], "orders", [1, 2, 3])
        errors = []
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
        producer.produce("orders", b"one", on_delivery=lambda error, _: errors.append(error))
        producer.flush(60)
        assert errors == [None]


def test_a_new_node_refuses_ssl_between_nodes_and_one_that_has_run_warns(tmp_path):
    port = free_port()
    broker = Broker(tmp_path, controller__quorum__voters=f"1@127.0.0.1:{port}", controller__listener__names="CONTROLLER")
    broker.settings["listeners"] += f",CONTROLLER://127.0.0.1:{port}"
    protocols = "listener.security.protocol.map"
    broker.settings[protocols] = "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL"
    # A refused start does not count as a run.
    for _ in range(2):
        try:
            assert broker.launch().wait(30) == 2
        except subprocess.TimeoutExpired:
            broker.kill()
            pytest.fail("the node runs")
        assert "listener CONTROLLER uses SSL" in broker.log()
    broker.settings[protocols] = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"
    with broker:
        wait_for(lambda: broker.get("/healthz")[1].strip() == "ok")
    broker.settings[protocols] = "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL"
    with broker:
        broker.wait_for_log("listener CONTROLLER is set to SSL")
        wait_for(lambda: "listener CONTROLLER is set to SSL" in broker.get("/healthz")[1])


def test_a_leader_without_the_listener_of_a_client_is_not_named(tmp_path):
    cluster, port = Cluster(3, tmp_path), free_port()
    first = cluster.nodes[0]
    first.settings["listeners"] += f",OUTSIDE://127.0.0.1:{port}"
    first.settings["listener.security.protocol.map"] = "PLAINTEXT:PLAINTEXT,OUTSIDE:PLAINTEXT"
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        create(first, "orders", [2, 3, 1])

        def partition(port, version):
            request = MetadataRequest(topics=[MetadataRequest.MetadataRequestTopic(name="orders")])
            [found] = ask(port, request, version, MetadataResponse).topics[0].partitions
            return found.error_code, found.leader_id, list(found.offline_replicas)

        wait_for(lambda: "orders" in norn("topic", "list", "-b", first.bootstrap).stdout)
        assert partition(first.port, 6) == (0, 2, [])
        assert partition(port, 5) == (LEADER_NOT_AVAILABLE, -1, [2, 3])
        assert partition(port, 6) == (LISTENER_NOT_FOUND, -1, [2, 3])
        request = DescribeTopicPartitionsRequest(topics=[], response_partition_limit=10, cursor=None)
        [found] = ask(port, request, 0, DescribeTopicPartitionsResponse).topics[0].partitions
        assert (found.error_code, found.leader_id, list(found.offline_replicas)) == (0, -1, [2, 3])


def test_the_defaults_of_the_image_are_valid_beside_the_variables_of_kubernetes(tmp_path):
    image = defaults_of_image(tmp_path)
    services = {"NORN_BOOTSTRAP_SERVICE_HOST": "10.0.0.1", "NORN_1_PORT_9092_TCP_ADDR": "10.0.0.2", "NORN_HTTP_PORT": "tcp://10.0.0.3:80"}
    # All errors are reported together. This one keeps the node from listening on all interfaces.
    refused = norn("serve", "--set", "num.partitions=0", "--set", f"log.dirs={tmp_path}", env={**image, **services})
    [error] = refused.stderr.splitlines()
    assert "num.partitions" in error


def test_the_path_of_a_data_directory_is_escaped_in_labels(tmp_path):
    with Broker(tmp_path, log__dirs=tmp_path / 'a"b\\c\nd') as broker:
        wait_for(lambda: "norn_budget_bytes" in broker.metrics_page())
        assert rf'log_directory="{tmp_path}/a\"b\\c\nd"' in broker.metrics_page()
