"""Brokers as the voters of one cluster, each with settings and a binary of its own."""

import contextlib

from broker import Broker, Cluster, admin_of, partitions_of, wait_until_healthy
from cluster import free_port
from confluent_kafka.admin import NewTopic
from kafka.protocol.admin import DescribeQuorumRequest, DescribeQuorumResponse
from load import PARTITIONS
from raw_requests import ask
from waiting import wait_for

BOOTSTRAP_SERVERS = "controller.quorum.bootstrap.servers"
VOTERS = "controller.quorum.voters"


def bootstrap(nodes):
    return ",".join(node.bootstrap for node in nodes)


@contextlib.contextmanager
def three_voters(directory, prepare):
    """A healthy cluster. `prepare` gets the id and the broker of each node before its first start."""
    cluster = Cluster(3, directory)
    for node in cluster.nodes:
        prepare(node.id, node)
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        yield cluster.nodes


def node(tmp_path, number, settings):
    return Broker(tmp_path / str(number), **{"node.id": number, **settings})


def founders(tmp_path, count, settings=()):
    """Nodes with a static list of voters, and their addresses for other nodes."""
    cluster = Cluster(count, tmp_path, **dict(settings))
    return cluster.nodes, cluster.peers


def name_peers(first, own, servers=None):
    """Restarts the first node of a cluster with bootstrap servers, as `norn node add` requires. `own` is its peer address."""
    assert first.stop() == 0
    listeners = f"{first.settings['listeners']},CONTROLLER://{own}"
    # A node that has its metadata log needs no answer from its bootstrap servers.
    first.settings = first.settings | {VOTERS: "", BOOTSTRAP_SERVERS: servers or f"127.0.0.1:{free_port()}", "listeners": listeners}
    first.start()


def directory_id(of):
    lines = (of.directory / "data/meta.properties").read_text().splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line)["directory.id"]


def quorum(through):
    """The leader, the voters, the observers, and the address of each."""
    topic = DescribeQuorumRequest.TopicData
    request = DescribeQuorumRequest(topics=[topic(topic_name="__cluster_metadata", partitions=[topic.PartitionData(partition_index=0)])])
    described = wait_for(lambda: ask(through.port, request, 2, DescribeQuorumResponse),
                         lambda response: response.topics[0].partitions[0].error_code == 0)
    log = described.topics[0].partitions[0]
    addresses = {each.node_id: f"{at.host}:{at.port}" for each in described.nodes for at in each.listeners}
    return log.leader_id, {each.replica_id for each in log.current_voters}, {each.replica_id for each in log.observers}, addresses


def create(through, name, **options):
    admin = admin_of(through.bootstrap)
    admin.create_topics([NewTopic(name, PARTITIONS, **options)], operation_timeout=30, request_timeout=40)[name].result()
    return [set(partition.replicas) for partition in partitions_of(admin, name).values()]
