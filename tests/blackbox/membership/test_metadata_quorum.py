"""The metadata quorum of three real processes: corrupt logs and snapshots, slow disks, and its timeouts."""

import shutil
import signal
import subprocess
import time

import pytest
from broker import ROOT, Cluster, freeze, norn, start, wait_until_healthy
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from profiles import PRODUCTION
from waiting import wait_for

RECORDS = 20


def metadata(node):
    return node.directory / "data/__cluster_metadata"


def newest(node, pattern):
    return max(metadata(node).glob(pattern))


def roles(nodes):
    """The controller, and then the other nodes."""

    def is_controller(node):
        return node.metric("kafka_controller_kafkacontroller_activecontrollercount") == 1

    controllers = []

    def has_one_controller():
        controllers[:] = filter(is_controller, nodes)
        return len(controllers) == 1

    wait_for(has_one_controller)
    return [*controllers, *(node for node in nodes if node not in controllers)]


def stop(node):
    assert node.stop() == 0, node.logs()


def flip(path, position):
    content = bytearray(path.read_bytes())
    content[position] ^= 4
    path.write_bytes(content)


def create(node, name, **options):
    admin = AdminClient({"bootstrap.servers": node.bootstrap})
    admin.create_topics([NewTopic(name, 1, **options)], operation_timeout=50, request_timeout=55)[name].result()


def produce(bootstrap, topic):
    producer, errors = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True}), []
    for number in range(RECORDS):
        producer.produce(topic, str(number), partition=0, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0 and errors == [None] * RECORDS


def consume(bootstrap, topic):
    command = ["kcat", "-b", bootstrap, "-C", "-t", topic, "-o", "beginning", "-e", "-q"]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout.split()


HARMS = {
    "directory removed": lambda node: shutil.rmtree(metadata(node)),
    "snapshot flipped": lambda node: flip(newest(node, "snapshot-*"), 40),
    "WAL flipped": lambda node: flip(newest(node, "*.wal"), 100),
    "WAL truncated": lambda node: newest(node, "*.wal").write_bytes(newest(node, "*.wal").read_bytes()[:-200]),
    "WAL emptied": lambda node: newest(node, "*.wal").write_bytes(b""),
    "snapshot removed": lambda node: newest(node, "snapshot-*").unlink(),
}


def test_each_node_in_turn_replaces_a_lost_metadata_log_and_keeps_its_partitions(tmp_path):
    # Each round waits for this timeout, and a further election does no harm.
    with Cluster(3, tmp_path, controller__quorum__fetch__timeout__ms=1000) as cluster:
        wait_until_healthy(cluster.bootstrap)
        for node in cluster.nodes:
            create(node, f"only-{node.id}", replica_assignment=[[node.id]], config={"min.insync.replicas": "1"})
            produce(cluster.bootstrap, f"only-{node.id}")
        for (name, harm), node in zip(HARMS.items(), cluster.nodes * 2):
            stop(node)
            harm(node)
            left = {path.name: path.read_bytes() for path in metadata(node).glob("*")}
            before = set((node.data).glob("*-corrupt"))
            start(node)
            assert node.metric("norn_metadata_log_repairs_total") == 1, name
            kept = set((node.data).glob("*-corrupt")) - before
            assert {path.name: path.read_bytes() for directory in kept for path in directory.iterdir()} == left, name
            # Only then it votes again, which the next node needs.
            wait_until_healthy(node.bootstrap)
        for node in cluster.nodes:
            wait_for(lambda: sum("WARN" in line and "copies a new metadata log" in line for line in node.logs().splitlines()) == 2)
            assert consume(cluster.bootstrap, f"only-{node.id}") == [str(number) for number in range(RECORDS)]


@pytest.mark.parametrize("copied", ["data/__cluster_metadata", "data"])
def test_a_voter_with_an_old_copy_of_its_metadata_replaces_it(tmp_path, copied):
    # Of a copy of the whole data directory only the leader knows, so it has to stay.
    with Cluster(3, tmp_path) as cluster:
        wait_until_healthy(cluster.bootstrap)
        _, node, other = roles(cluster.nodes)
        stop(node)
        shutil.copytree(node.directory / copied, tmp_path / "copy")
        start(node)
        create(node, "later", replica_assignment=[[node.id, other.id]])
        stop(node)
        shutil.rmtree(node.directory / copied)
        shutil.move(tmp_path / "copy", node.directory / copied)
        start(node)
        assert node.metric("norn_metadata_log_repairs_total") == 1
        wait_for(lambda: "old copy" in node.logs())
        wait_until_healthy(cluster.bootstrap)


def test_without_a_majority_a_corrupt_log_stays_as_it_is_and_its_node_waits(tmp_path):
    with Cluster(3, tmp_path) as cluster:
        wait_until_healthy(cluster.bootstrap)
        _, absent, node = roles(cluster.nodes)
        absent.kill()
        node.kill()
        flip(newest(node, "*.wal"), 100)
        corrupt = newest(node, "*.wal").read_bytes()
        node.launch()
        wait_for(lambda: "must be up with intact metadata logs" in node.logs())
        wait_for(lambda: f"node {absent.id} has not answered" in node.logs())
        assert newest(node, "*.wal").read_bytes() == corrupt
        start(absent)
        node.wait_until_ready()
        wait_until_healthy(cluster.bootstrap)


def test_a_leader_replaces_its_corrupt_snapshot_and_does_not_send_it(tmp_path):
    with Cluster(3, tmp_path, internal__metadata__snapshot__entries=30, controller__quorum__fetch__timeout__ms=20_000) as cluster:
        wait_until_healthy(cluster.bootstrap)
        leader, follower, _ = roles(cluster.nodes)
        stop(follower)
        # The snapshot after the next is beyond the entries that the leader keeps for followers, and none follows it soon.
        topics = 0
        for _ in range(2):
            before = newest(leader, "snapshot-*")
            while newest(leader, "snapshot-*") == before:
                create(leader, f"topic-{topics}", replica_assignment=[[leader.id]])
                topics += 1
        flip(newest(leader, "snapshot-*"), -50)
        start(follower)
        wait_for(lambda: leader.metric("norn_metadata_snapshot_repairs_total") >= 1)
        wait_for(lambda: "so this node writes a new one" in leader.logs())
        assert f"topic-{topics - 1}" in norn("topic", "list", "-b", follower.bootstrap).stdout
        stop(leader)
        start(leader)
        assert [node.metric("norn_metadata_log_repairs_total") for node in cluster.nodes] == [0, 0, 0]


def test_with_syncs_of_a_second_the_controller_is_replaced_and_commits(tmp_path, monkeypatch):
    library, delay = tmp_path / "slow_disk.so", tmp_path / "delay"
    subprocess.run(["cc", "-std=c23", "-O2", "-shared", "-fPIC", "-o", library, ROOT / "tests/cluster/slow_disk.c"], check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))
    monkeypatch.setenv("NORN_TEST_SLOW_DISK", str(delay))
    with Cluster(3, tmp_path, profile=PRODUCTION) as cluster:
        wait_until_healthy(cluster.bootstrap)
        controller, *rest = roles(cluster.nodes)
        create(controller, "orders", replica_assignment=[[controller.id, *(node.id for node in rest)]])
        produce(cluster.bootstrap, "orders")
        delay.write_text("-1000")
        try:
            controller.kill()
            create(rest[0], "later", replica_assignment=[[rest[0].id]])
            produce(",".join(node.bootstrap for node in rest), "orders")
        finally:
            delay.unlink()


def test_a_silent_controller_stays_for_the_stated_timeout_and_an_ended_one_does_not(tmp_path):
    timeouts = {"fetch.timeout": 600_000, "election.timeout": 500, "election.backoff.max": 2_000, "request.timeout": 10_000}
    with Cluster(3, tmp_path, **{f"controller.quorum.{name}.ms": ms for name, ms in timeouts.items()}) as cluster:
        wait_until_healthy(cluster.bootstrap)
        controller, *rest = roles(cluster.nodes)
        assert "controller.quorum" not in "".join(line for line in controller.logs().splitlines() if "WARN" in line)
        freeze(controller.process)
        try:
            # Several times the default.
            time.sleep(2)
            assert [node.metric("kafka_server_raftmetrics_current_leader") for node in rest] == [controller.id] * 2
        finally:
            controller.process.send_signal(signal.SIGCONT)
        create(controller, "awake", replica_assignment=[[controller.id]])
        controller.kill()
        assert roles(rest)
