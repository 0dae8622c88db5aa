"""The files of one replica are damaged while its node is stopped. The node repairs itself, and leads afterwards."""

import os
import pathlib
import random
import shutil
from contextlib import suppress

import pytest
from broker import FULL, Broker, Cluster, admin_of, start, wait_until_healthy
from confluent_kafka import ElectionType, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from damage import HARMS, SCOPES, damage
from load import PARTITIONS, Load, Reader, create_topics
from waiting import wait_for

TOPIC = "orders"
SEGMENT_BYTES = 1 << 20


@pytest.fixture
def cluster(tmp_path):
    with Cluster(3, tmp_path) as running:
        yield running


def create(cluster, replicas, **configs):
    wait_until_healthy(cluster.bootstrap)
    configs = {"retention.ms": "-1", "segment.bytes": str(SEGMENT_BYTES), **configs}
    admin = admin_of(cluster.bootstrap)
    admin.create_topics([NewTopic(TOPIC, PARTITIONS, replica_assignment=replicas, config=configs)])[TOPIC].result(30)


def fill(bootstrap, segments):
    """Writes so many segments to partition 0. Returns the acknowledged records as a load does."""
    producer, acked = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "batch.size": 100_000}), {}
    for number in range(segments * SEGMENT_BYTES // 4000):
        producer.produce(TOPIC, str(number).rjust(4000, "0"), partition=0,
                         on_delivery=lambda error, it: error or acked.update({(0, it.offset()): int(it.value())}))
    assert producer.flush(60) == 0 and acked
    return acked


def partitions(node):
    with suppress(KafkaException):
        return admin_of(node.bootstrap).list_topics(TOPIC, 5).topics[TOPIC].partitions
    return {}


def stop(node):
    assert node.stop() == 0


def elect(node, election, partition):
    admin = admin_of(node.bootstrap)
    with suppress(KafkaException):
        admin.elect_leaders(election, [TopicPartition(TOPIC, partition)]).result(30)


def make_leader(cluster, node, partition):
    """Waits until all replicas are in sync, and has the preferred one lead."""
    def leads():
        elect(node, ElectionType.PREFERRED, partition)
        state = partitions(node).get(partition)
        return state and state.leader == node.id and len(state.isrs) == len(state.replicas)

    wait_for(leads)
    wait_until_healthy(cluster.bootstrap)


def records(node, partition):
    """The bytes of a replica's segments; none while one is being replaced."""
    with suppress(FileNotFoundError):
        return b"".join(path.read_bytes() for path in sorted(node.directory.glob(f"*/{TOPIC}-{partition}/*.log")))
    return b""


def copy_open_log(log, to):
    """Its broker may remove a file, such as an old producer snapshot, after the directory has been listed."""
    to.mkdir()
    for path in log.iterdir():
        if path.suffix != ".tmp":
            with suppress(FileNotFoundError):
                shutil.copy2(path, to)


def assert_nothing_lost(cluster, acked, nodes):
    reader = Reader(cluster.bootstrap, TOPIC)
    reader.catch_up()
    assert not reader.missing(acked)
    for partition in range(PARTITIONS):
        wait_for(lambda partition=partition: len({records(node, partition) for node in nodes}) == 1)


@pytest.mark.parametrize("flush_mode", ["sync", pytest.param("async", marks=pytest.mark.full)])
def test_random_damage_under_load_loses_nothing(cluster, tmp_path, flush_mode):
    seed = int(os.environ.get("NORN_TEST_SEED", "1"))
    rng = random.Random(f"{seed} {flush_mode}")
    create(cluster, [[1, 2, 3], [2, 3, 1], [3, 1, 2]], **{"flush.mode": flush_mode, "segment.ms": "500"})
    load = Load(cluster.bootstrap, TOPIC, 300, 0.005, **{"enable.idempotence": True})
    kinds = [(scope, harm) for scope in SCOPES for harm in HARMS]
    for scope, harm in rng.sample(kinds, 20 if FULL else 4):
        partition = rng.randrange(PARTITIONS)
        node = cluster.nodes[partition]
        log, older = node.data / f"{TOPIC}-{partition}", tmp_path / "older"
        shutil.rmtree(older, ignore_errors=True)
        copy_open_log(log, older)
        wait_for(lambda enough=len(load.acked) + 300: len(load.acked) > enough)
        if rng.random() < 0.5:
            stop(node)
        else:
            node.kill()
        print(damage(log, older, scope, harm, rng))
        start(node)
        make_leader(cluster, node, partition)
        load.await_ack()
    load.stop()
    assert load.failed == 0
    assert_nothing_lost(cluster, load.acked, cluster.nodes)


def test_lost_first_segments_are_copied_again_and_told(cluster):
    create(cluster, [[1, 2, 3]] * PARTITIONS)
    acked, node = fill(cluster.bootstrap, 3), cluster.nodes[0]
    stop(node)
    for path in (node.data / f"{TOPIC}-0").glob("0" * 20 + ".*"):
        path.unlink()
    start(node)
    make_leader(cluster, node, 0)
    assert_nothing_lost(cluster, acked, cluster.nodes)
    wait_for(lambda: (node.metric("norn_log_losses_total"), node.metric("norn_incomplete_logs")) == (1, 0))
    wait_for(lambda: "has lost records" in node.logs())


@pytest.mark.parametrize("flush_mode", ["sync", "async"])
def test_the_last_leader_gives_way_if_its_directory_is_removed(cluster, flush_mode):
    create(cluster, [[1, 2]] * PARTITIONS, **{"flush.mode": flush_mode})
    acked, (first, second, _) = fill(cluster.bootstrap, 1), cluster.nodes
    stop(second)
    stop(first)
    shutil.rmtree(first.data / f"{TOPIC}-0")
    start(first)
    start(second)
    make_leader(cluster, first, 0)
    assert_nothing_lost(cluster, acked, [first, second])


def test_the_only_eligible_replica_stays_offline_until_another_is_elected(cluster):
    create(cluster, [[1, 2]] * PARTITIONS, **{"min.insync.replicas": "1", "flush.mode": "async"})
    acked, (first, second, _) = fill(cluster.bootstrap, 1), cluster.nodes
    stop(second)
    stop(first)
    shutil.rmtree(first.data / f"{TOPIC}-0")
    start(first, second)
    wait_for(lambda: "norn topic elect --unclean" in first.logs())
    wait_for(lambda: "offline" in first.get("/healthz")[1])

    def second_leads():
        elect(second, ElectionType.UNCLEAN, 0)
        return any(state.id == 0 and state.leader == 2 for state in partitions(second).values())

    wait_for(second_leads)
    make_leader(cluster, first, 0)
    assert_nothing_lost(cluster, acked, [first, second])


def corrupt_the_only_copy(cluster, min_isr):
    """Leaves node 1 alone in the ISR, with a corrupt record after the acknowledged ones, which it returns."""
    create(cluster, [[1, 2, 3]] * PARTITIONS, **{"min.insync.replicas": min_isr})
    acked, (first, second, third) = fill(cluster.bootstrap, 1), cluster.nodes
    stop(third)
    stop(second)
    producer = Producer({"bootstrap.servers": first.bootstrap, "acks": 1})
    for value in ("corrupt", "later"):
        producer.produce(TOPIC, value, partition=0)
        assert producer.flush(30) == 0
    stop(first)
    segment = max((first.data / f"{TOPIC}-0").glob("*.log"))
    segment.write_bytes(segment.read_bytes().replace(b"corrupt", b"CORRUPT"))
    shutil.rmtree(second.data / f"{TOPIC}-0")
    start(first, second, third)
    first.wait_for_log("repair-impossible")
    assert partitions(first)[0].isrs == [1]
    return acked


def test_followers_rejoin_once_a_record_that_they_cannot_copy_is_deleted(cluster):
    corrupt_offset = max(corrupt_the_only_copy(cluster, "1"))[1] + 1
    admin = admin_of(cluster.bootstrap)
    for deleted in admin.delete_records([TopicPartition(TOPIC, 0, corrupt_offset + 1)]).values():
        deleted.result(30)
    make_leader(cluster, cluster.nodes[0], 0)
    assert all(b"later" in records(node, 0) for node in cluster.nodes)


def test_an_unclean_election_replaces_a_leader_that_no_follower_can_copy(cluster):
    acked, (first, second, _) = corrupt_the_only_copy(cluster, "2"), cluster.nodes

    def another_leads():
        elect(second, ElectionType.UNCLEAN, 0)
        return any(state.id == 0 and state.leader in (2, 3) for state in partitions(second).values())

    stop(first)
    wait_for(another_leads)
    start(first)
    make_leader(cluster, first, 0)
    assert_nothing_lost(cluster, acked, cluster.nodes)


@pytest.mark.parametrize("flush_mode", ["sync", "async"])
def test_a_killed_leader_misses_what_was_cut_from_its_segment(cluster, flush_mode):
    """With syncs, the journal restores the segment's last bytes and its length. Without, no offset counts as flushed."""
    create(cluster, [[1, 2]] * PARTITIONS, **{"flush.mode": flush_mode, "min.insync.replicas": "1"})
    acked, (first, second, _) = fill(cluster.bootstrap, 1), cluster.nodes
    load = Load(cluster.bootstrap, TOPIC, 30, 0.01, **{"enable.idempotence": True})
    wait_for(lambda: len(load.acked) > 600)
    load.stop()
    stop(second)
    first.kill()
    os.truncate(min((first.data / f"{TOPIC}-0").glob("*.log")), 5000)
    start(first, second)
    wait_for(lambda: first.metric("norn_log_losses_total") == 1)
    make_leader(cluster, first, 0)
    assert_nothing_lost(cluster, acked | load.acked, [first, second])


def test_an_older_copy_on_the_last_leader_gets_the_records_after_a_deletion(cluster, tmp_path):
    create(cluster, [[1, 2]] * PARTITIONS, **{"min.insync.replicas": "1"})
    first, second, _ = cluster.nodes
    log = first.data / f"{TOPIC}-0"
    fill(cluster.bootstrap, 1)
    copy_open_log(log, tmp_path / "older")
    log_start = max(fill(cluster.bootstrap, 2))[1] - 100
    admin = admin_of(cluster.bootstrap)
    for deleted in admin.delete_records([TopicPartition(TOPIC, 0, log_start)]).values():
        deleted.result(30)
    stop(second)
    stop(first)
    shutil.rmtree(log)
    shutil.copytree(tmp_path / "older", log)
    start(first, second)
    # The files are read once for both conditions, since the log is empty for a moment when it begins anew.
    wait_for(lambda: len(copied := records(first, 0)) > 100 * 4000 and records(second, 0).endswith(copied))


def test_a_log_that_was_moved_and_cut_is_copied_again(tmp_path):
    cluster = Cluster(3, tmp_path)
    node = cluster.nodes[0]
    node.settings["log.dirs"] += f",{node.directory / 'other'}"
    with cluster:
        create(cluster, [[1, 2, 3]] * PARTITIONS)
        acked = fill(cluster.bootstrap, 1)
        stop(node)
        (log,) = node.directory.glob(f"*/{TOPIC}-0")
        moved = shutil.move(log, node.directory / ("data" if log.parent.name == "other" else "other"))
        os.truncate(min(pathlib.Path(moved).glob("*.log")), 5000)
        start(node)
        make_leader(cluster, node, 0)
        wait_for(lambda: node.metric("norn_log_losses_total") == 1)
        assert_nothing_lost(cluster, acked, cluster.nodes)


def test_a_single_replica_whose_directory_is_removed_reuses_no_offset(tmp_path):
    with Broker(tmp_path) as broker:
        create_topics(broker.bootstrap, TOPIC, partitions=1)
        end = len(fill(broker.bootstrap, 1))
        assert broker.stop() == 0
        shutil.rmtree(tmp_path / "data" / f"{TOPIC}-0")
        broker.start()
        broker.wait_for_log(f"begins anew at offset {end},")
        assert min(fill(broker.bootstrap, 1)) == (0, end)
        broker.kill()
        broker.start()
        assert min(fill(broker.bootstrap, 1)) == (0, 2 * end)
