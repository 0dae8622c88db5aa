"""Mirrored partitions whose replicas move, lose records, or are repaired."""

import pytest
from acl_server import Connection, codes
from broker import Broker, partitions_of, wait_until_healthy
from commands import Commands, numbers
from mirrored import QUICK, Mirror, records
from mirrored_records import wait_until_copied, write_transactions
from tiered import Directory, TieredCluster
from waiting import wait_for

pytestmark = pytest.mark.full


@pytest.fixture
def source(tmp_path):
    with Broker(tmp_path / "source", **QUICK) as broker:
        yield Commands(broker.bootstrap)


@pytest.fixture
def cluster(tmp_path):
    with TieredCluster(3, tmp_path, Directory(tmp_path / "store"), min__insync__replicas=1, **QUICK) as running:
        yield running


def mirror_transactions(source, cluster, topic):
    source.create(topic)
    write_transactions(source, topic)
    source.write(topic, ["last"])
    wait_for(lambda: "last" in source.values(topic))
    return Mirror(topic, source, cluster.cli).create(topic, "--wait")


def move(cluster, topic, replicas):
    with Connection(cluster.nodes[0].port) as connection:
        moves = [{"name": topic, "partitions": [{"partition_index": 0, "replicas": replicas}]}]
        wait_for(lambda: not codes(connection.ask("AlterPartitionReassignments", 0, timeout_ms=30_000, topics=moves)))
    wait_for(lambda: partitions_of(cluster.cli.admin, topic)[0], lambda it: it.replicas == sorted(it.isrs) == replicas)


def test_a_repair_passes_the_offsets_of_aborted_records(source, cluster):
    mirror_transactions(source, cluster, "repaired")
    wait_until_healthy(cluster.bootstrap)
    leader = cluster.leader("repaired")
    path = leader.data / "repaired-0" / f"{0:020}.log"
    intact = path.read_bytes()
    with open(path, "r+b") as segment:
        segment.write(b"x" * intact.index(b"last"))
    asked = [{"topic": "repaired", "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}]}]
    with Connection(leader.port) as connection:
        wait_for(lambda: connection.ask("Fetch", 11, replica_id=-1, topics=asked) and path.read_bytes() == intact)
    assert records(cluster.cli, "repaired") == records(source, "repaired")


def test_copying_goes_on_after_moves_and_brings_back_what_an_unclean_election_lost(source, cluster):
    mirror = mirror_transactions(source, cluster, "moved")
    cluster.cli.done("topic", "config", "moved", "unclean.leader.election.enable=true")
    for replicas in ([3], [1], [1, 2]):
        source.write("moved", numbers(3))
        move(cluster, "moved", replicas)
    first, second, third = cluster.nodes
    second.kill()
    source.write("moved", ["only on the first"])
    wait_until_copied(source, cluster.cli, "moved")
    first.kill()
    second.start()
    mirror.target = Commands(third.bootstrap)
    mirror.promote("--accept", "setting:moved:unclean.leader.election.enable")
    assert records(mirror.target, "moved") == records(source, "moved")
