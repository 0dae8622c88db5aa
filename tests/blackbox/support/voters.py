"""Brokers as the voters of one cluster, each with settings and a binary of its own."""

import contextlib
from contextlib import ExitStack, contextmanager

from broker import Broker, admin_of, free_port, get, wait_until_healthy
from cluster import wait_for
from confluent_kafka.admin import NewTopic
from kafka.protocol.admin import DescribeQuorumRequest, DescribeQuorumResponse
from load import PARTITIONS
from raw_requests import ask

BOOTSTRAP_SERVERS = "controller.quorum.bootstrap.servers"


def bootstrap(nodes):
    return ",".join(node.bootstrap for node in nodes)


@contextlib.contextmanager
def three_voters(directory, prepare):
    """A healthy cluster. `prepare` gets the id and the broker of each node before its first start."""
    voters = ",".join(f"{node_id}@127.0.0.1:{free_port()}" for node_id in (1, 2, 3))
    # Each partition adds to the time of a restart.
    settings = {"controller.quorum.voters": voters, "offsets.topic.num.partitions": 2}
    nodes = [Broker(directory / str(node_id), node__id=node_id, **settings) for node_id in (1, 2, 3)]
    with contextlib.ExitStack() as running:
        for node_id, node in enumerate(nodes, 1):
            prepare(node_id, node)
            running.push(node).launch()
        for node in nodes:
            node.wait_until_answered(60)
        wait_until_healthy(bootstrap(nodes))
        yield nodes
    assert not [log for log in directory.glob("*/*.log") if "panicked" in log.read_text(errors="replace")]


def node(tmp_path, number, settings):
    return Broker(tmp_path / str(number), **{"node.id": number, **settings})


def founders(tmp_path, count, settings=()):
    """Nodes with a static list of voters, and their addresses for other nodes."""
    peers = [f"127.0.0.1:{free_port()}" for _ in range(count)]
    voters = ",".join(f"{number}@{peer}" for number, peer in enumerate(peers, 1))
    return [node(tmp_path, number, {"controller.quorum.voters": voters, **dict(settings)}) for number in range(1, count + 1)], peers


@contextmanager
def running(*nodes):
    with ExitStack() as stack:
        for each in nodes:
            stack.push(each)
        start(*nodes)
        yield


def http(of, path):
    try:
        return get(f"127.0.0.1:{of.http}", path)
    except OSError:
        return None, ""


def start(*nodes):
    def is_ready(each):
        assert each.alive(), each.log()
        return http(each, "/readyz")[0] == 200

    for each in nodes:
        each.launch()
    wait_for(lambda: all(map(is_ready, nodes)))


def number(of):
    return int(of.settings["node.id"])


def directory_id(of):
    lines = (of.directory / "data/meta.properties").read_text().splitlines()
    return dict(line.split("=", 1) for line in lines if "=" in line)["directory.id"]


def quorum(through):
    """The leader, the voters, the observers, and the address of each."""
    topic = DescribeQuorumRequest.TopicData
    found = []

    def has_leader():
        request = DescribeQuorumRequest(topics=[topic(topic_name="__cluster_metadata", partitions=[topic.PartitionData(partition_index=0)])])
        found[:] = [ask(through.port, request, 2, DescribeQuorumResponse)]
        return found[0].topics[0].partitions[0].error_code == 0

    wait_for(has_leader)
    log = found[0].topics[0].partitions[0]
    addresses = {each.node_id: f"{at.host}:{at.port}" for each in found[0].nodes for at in each.listeners}
    return log.leader_id, {each.replica_id for each in log.current_voters}, {each.replica_id for each in log.observers}, addresses


def create(through, name, **options):
    admin = admin_of(through.bootstrap)
    admin.create_topics([NewTopic(name, PARTITIONS, **options)], operation_timeout=30, request_timeout=40)[name].result()
    # Each request may go to another broker, and one of them may not know the topic yet.
    topics = {}
    wait_for(lambda: topics.update(admin.list_topics(timeout=30).topics) or name in topics)
    return [set(partition.replicas) for partition in topics[name].partitions.values()]
