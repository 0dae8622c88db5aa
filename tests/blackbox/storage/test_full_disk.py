"""A deletion frees a full disk."""

import pytest
from broker import Broker, Cluster, admin_of, wait_until_healthy
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, OffsetSpec
from peer_links import create, in_sync, produce
from waiting import wait_for

SEGMENT_BYTES = 1 << 20
# Each batch gets a segment of its own.
BATCHES = [SEGMENT_BYTES * 2 // 3] * 4


def segments(broker):
    return sorted(int(path.stem) for path in (broker.directory / "data" / "t-0").glob("*.log"))


def delete_records(broker, offset):
    admin = admin_of(broker.bootstrap)
    (deleted,) = admin.delete_records([TopicPartition("t", 0, offset)]).values()
    return deleted.result(30).low_watermark


def log_start(broker):
    admin = admin_of(broker.bootstrap)
    (listed,) = admin.list_offsets({TopicPartition("t", 0): OffsetSpec.earliest()}).values()
    return listed.result(30).offset


def set_retention(broker, ms):
    admin = admin_of(broker.bootstrap)
    retention = ConfigEntry("retention.ms", str(ms), incremental_operation=AlterConfigOpType.SET)
    (altered,) = admin.incremental_alter_configs([ConfigResource("topic", "t", incremental_configs=[retention])]).values()
    altered.result(30)


@pytest.fixture
def no_inodes(tmp_path):
    return tmp_path / "no-inodes"


@pytest.fixture
def full(tmp_path, preload, no_inodes):
    """A broker with four segments, beside which it can create no file while `no_inodes` exists."""
    env = {**preload, "NORN_TEST_NO_INODES": str(no_inodes)}
    with Broker(tmp_path, env=env, **{"log.retention.check.interval.ms": 200}) as broker:
        create(broker, "t", [broker.id], **{"segment.bytes": str(SEGMENT_BYTES)})
        produce(broker, "t", [*BATCHES, 10])
        # A clean shutdown writes the producer snapshot that may be due.
        broker.stop()
        broker.start()
        assert log_start(broker) == 0
        no_inodes.write_text("/t-0/")
        yield broker


def test_delete_records_needs_no_new_file_and_is_durable(full):
    assert delete_records(full, 4) == 4
    wait_for(lambda: segments(full) == [3])

    full.kill()
    full.start()
    assert log_start(full) == 4


def test_retention_deletes_the_closed_segments_if_it_cannot_roll(full, no_inodes):
    set_retention(full, 1)
    wait_for(lambda: segments(full) == [3])

    no_inodes.unlink()
    wait_for(lambda: segments(full) == [5])
    assert "the log is offline" not in full.log()


def test_a_segment_that_retention_could_not_roll_accepts_records_that_survive_a_crash(full, no_inodes):
    set_retention(full, 1)
    wait_for(lambda: segments(full) == [3])
    set_retention(full, -1)
    produce(full, "t", [20])

    full.kill()
    no_inodes.unlink()
    full.start()
    assert segments(full) == [3]
    consumer = Consumer({"bootstrap.servers": full.bootstrap, "group.id": "g", "enable.auto.commit": False, "check.crcs": True})
    consumer.assign([TopicPartition("t", 0, 3)])
    assert [(record.offset(), len(record.value())) for record in consumer.consume(3, 30)] == [(3, BATCHES[3]), (4, 10), (5, 20)]
    consumer.close()


def test_a_follower_that_refuses_records_still_deletes_those_that_its_leader_has_deleted(tmp_path, preload):
    cluster = Cluster(3, tmp_path)
    follower, leader, _ = cluster.nodes
    follower.env = {**preload, "NORN_TEST_CRAMPED": "cramped"}
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        create(leader, "t", [2, 3, 1], **{"segment.bytes": str(SEGMENT_BYTES)})
        produce(leader, "t", BATCHES)
        wait_for(lambda: segments(follower) == [0, 1, 2, 3])

        cramped = follower.directory / "data" / "cramped"
        cramped.touch()
        follower.wait_for_log("bytes of free space, less than")
        produce(leader, "t", [10])
        wait_for(lambda: in_sync(leader, "t") == {2, 3})

        assert delete_records(leader, 2) == 2
        wait_for(lambda: segments(follower) == [2, 3])

        cramped.unlink()
        wait_for(lambda: in_sync(leader, "t") == {1, 2, 3})
