"""A leader whose disk is full or hangs hands its partition to a replica that can write."""

import time

import pytest
from acl_server import Connection, batch
from broker import Cluster, admin_of, wait_until_healthy
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from peer_links import create, in_sync, produce
from profiles import QUICK_DETECTION
from waiting import wait_for

KAFKA_STORAGE_ERROR = 56


@pytest.fixture(scope="module")
def cluster(module_path, preload):
    """Three nodes. The disk of the first is full while it has the file `cramped`, and hangs at the paths that `hang` names."""
    cluster = Cluster(3, module_path, **{"log.dir.stall.timeout.ms": 2000})
    first = cluster.nodes[0]
    first.env = {**preload, "NORN_TEST_CRAMPED": "cramped", "NORN_TEST_HANG_AT": str(first.directory / "hang")}
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        yield cluster


@pytest.fixture
def hang(cluster):
    path = cluster.nodes[0].directory / "hang"
    yield path
    path.unlink(missing_ok=True)


def leader(admin, topic):
    found = admin.list_topics(timeout=30).topics.get(topic)
    return found.partitions[0].leader if found else None


def test_a_leader_that_hangs_in_a_deletion_hands_over(cluster, hang):
    second = cluster.nodes[1]
    admin = admin_of(second.bootstrap)
    create(second, "trimmed", [1, 2, 3])
    produce(second, "trimmed", [10, 10])
    assert leader(admin, "trimmed") == 1

    hang.write_text("trimmed-0/log-start-offset")
    # The request blocks its connection until its timeout, so it gets a client of its own.
    trimmer = admin_of(second.bootstrap)
    trimmer.delete_records([TopicPartition("trimmed", 0, 1)])
    wait_for(lambda: leader(admin, "trimmed") == 2)
    produce(second, "trimmed", [10])
    assert in_sync(second, "trimmed") == {2, 3}


def test_a_leader_whose_log_does_not_open_hands_over(cluster, hang):
    second = cluster.nodes[1]
    admin = admin_of(second.bootstrap)
    hang.write_text("unopened-0")
    create(second, "unopened", [1, 2, 3])
    wait_for(lambda: leader(admin, "unopened") == 2)
    produce(second, "unopened", [10])


def produce_once(node, *topics):
    """Sends one request with a record for each topic, and returns the error codes."""
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batch()}]} for topic in topics]
    with Connection(node.port) as connection:
        response = connection.ask("Produce", 8, acks=-1, timeout_ms=10_000, topic_data=data)
    return [topic["partition_responses"][0]["error_code"] for topic in response["responses"]]


def test_an_only_replica_whose_log_does_not_open_is_reported_and_fails_alone(tmp_path, preload):
    cluster = Cluster(3, tmp_path, **{"log.dir.stall.timeout.ms": 2000})
    first, second, _ = cluster.nodes
    hang = tmp_path / "hang"
    first.env = {**preload, "NORN_TEST_HANG_AT": str(hang)}
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        create(second, "healthy", [1])
        hang.write_text("alone-0")
        create(second, "alone", [1])
        first.wait_for_log("have not opened within log.dir.stall.timeout.ms")
        issue = f"1 partitions wait for a disk that does not respond (alone-0 in {first.data}: the log has not opened"
        wait_for(lambda: issue in first.get("/healthz")[1])
        assert produce_once(first, "alone", "healthy") == [KAFKA_STORAGE_ERROR, 0]

        hang.unlink()
        wait_for(lambda: produce_once(first, "alone", "healthy") == [0, 0])
        assert first.metric("norn_stalled_partitions") == 0


def test_only_the_first_partition_of_a_hung_directory_waits_for_the_stall_timeout(tmp_path, preload):
    stall_timeout_s = 8
    cluster = Cluster(3, tmp_path, **{"log.dir.stall.timeout.ms": stall_timeout_s * 1000})
    first, second, _ = cluster.nodes
    hang = tmp_path / "hang"
    disk = tmp_path / "second-disk"
    disk.mkdir()
    first.settings["log.dirs"] = f"{first.data},{disk}"
    first.env = {**preload, "NORN_TEST_HANG_AT": str(hang)}
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        topics = [f"t{number}" for number in range(6)]
        for topic in topics:
            create(second, topic, [2, 3, 1])
            wait_for(lambda topic=topic: produce_once(second, topic) == [0])
        earlier, later, *_ = [topic for topic in topics if (disk / f"{topic}-0").exists()]

        hang.write_text(str(disk))
        produce(second, earlier, [10])
        began = time.monotonic()
        assert produce_once(second, later) == [0]
        assert time.monotonic() - began < stall_timeout_s / 2
        wait_for(lambda: in_sync(second, later) == {2, 3})
        hang.unlink()


def test_a_full_leader_hands_over_and_rejoins_the_isr_once_it_has_space(cluster):
    first, second, _ = cluster.nodes
    admin = admin_of(second.bootstrap)
    create(second, "full", [1, 2, 3])
    produce(second, "full", [10])
    assert leader(admin, "full") == 1

    cramped = first.directory / "data" / "cramped"
    cramped.touch()
    wait_for(lambda: leader(admin, "full") == 2)
    produce(second, "full", [10])
    assert in_sync(second, "full") == {2, 3}

    admin.create_topics([NewTopic("placed", 4, 1)])["placed"].result(30)
    placed = wait_for(lambda: admin.list_topics(timeout=30).topics.get("placed"))
    assert sorted(partition.leader for partition in placed.partitions.values()) == [2, 2, 3, 3]

    cramped.unlink()
    wait_for(lambda: in_sync(second, "full") == {1, 2, 3})


def test_a_node_whose_only_disk_hangs_hands_over_and_is_fenced(tmp_path, preload):
    """The node repeats its resignation, since its image never shows the outcome. That must not keep its session alive."""
    stalls = {"log.dir.stall.timeout.ms": 3000, "metadata.log.stall.timeout.ms": 2000}
    # The session timeout has its default, which is longer than the interval of the retries.
    cluster = Cluster(3, tmp_path, **{**QUICK_DETECTION, **stalls, "broker.session.timeout.ms": 9000})
    first, second, _ = cluster.nodes
    hang = tmp_path / "hang"
    first.env = {**preload, "NORN_TEST_HANG_AT": str(hang)}
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        admin = admin_of(second.bootstrap)
        create(second, "t", [1, 2, 3])
        errors = []
        producer = Producer({"bootstrap.servers": second.bootstrap, "acks": "all", "log_level": 0})
        producer.produce("t", b"before", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0

        hang.write_text(str(first.directory / "data"))
        producer.produce("t", b"during", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0
        assert errors == [None, None]
        assert leader(admin, "t") == 2
        wait_for(lambda: sorted(admin.list_topics(timeout=30).brokers) == [2, 3], timeout=40)
