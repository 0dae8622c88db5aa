"""A restore brings back groups' offsets and former defaults, overwrites no offset, and says what stays lost."""

import contextlib
import struct

import share_group_wire
from acl_server import Connection, codes
from commands import numbers
from confluent_kafka import Consumer, Producer, TopicPartition
from tiered import TASK_INTERVAL, TieredCluster
from waiting import wait_for

DELAYED = {"remote.log.delete.delay.ms": 86_400_000}


def consumer(cluster, group):
    return contextlib.closing(Consumer({**cluster.cli.settings, "group.id": group, "enable.auto.commit": False}))


def commit(cluster, group, offset):
    """Returns the offset's metadata, which no other commit has."""
    metadata = f"{group} at {offset}."
    with consumer(cluster, group) as committer:
        committer.commit(offsets=[TopicPartition("t", 0, offset, metadata)], asynchronous=False)
    return metadata


def snapshots(bucket):
    return [content for name, content in bucket.contents.copy().items() if name.endswith(".offsets")]


def store_commit(cluster, bucket, group, offset):
    metadata = commit(cluster, group, offset)
    wait_for(lambda: any(metadata.encode() in content for content in snapshots(bucket)))


def fill(cluster, topic="t"):
    cluster.create(topic)
    cluster.cli.write(topic, numbers(10))
    cluster.wait_until_copied(topic)


def test_a_new_cluster_gets_offsets_and_defaults_and_hears_what_is_lost(tmp_path, bucket):
    # Their coordinators are on all nodes of the new cluster.
    offsets = {"a": 2, "b": 3, "c": 99}
    with TieredCluster(1, tmp_path / "old", bucket, **{"offsets.topic.num.partitions": 2}) as old:
        old.cli.done("cluster", "config", "message.max.bytes=3000000")
        fill(old)
        for group, offset in offsets.items():
            store_commit(old, bucket, group, offset)

    with TieredCluster(3, tmp_path / "new", bucket, **{TASK_INTERVAL: 200, "offsets.topic.num.partitions": 3}) as new:
        restored = new.cli.run("tier", "restore", "--from", old.id, "--take-over")
        assert restored.returncode == 0, restored.stderr
        for text in ("3 offsets of 3 groups", "max.message.bytes=3000000", "users, ACLs, quotas", "without tiering", "not uploaded"):
            assert text in restored.stderr
        assert [new.cli.committed(group, "t") for group in offsets] == [[2], [3], [10]]
        with consumer(new, "a") as reader:
            assert reader.committed([TopicPartition("t", 0)], 60)[0].metadata == "a at 2."

        errors = []
        producer = Producer({**new.cli.settings, "message.max.bytes": 3_000_000})
        producer.produce("t", bytes(2_000_000), on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0 and errors == [None]


def test_a_group_processes_again_the_records_whose_results_were_not_uploaded(tmp_path, bucket):
    with TieredCluster(1, tmp_path / "old", bucket) as old:
        fill(old)
        fill(old, "results")
        store_commit(old, bucket, "g", 4)
        bucket.fault = lambda request: 403 if request.kind == "PUT" and request.name.endswith(".records") else None
        old.cli.write("results", ["lost"])
        store_commit(old, bucket, "g", 5)

    with TieredCluster(1, tmp_path / "new", bucket) as new:
        new.cli.done("tier", "restore", "--from", old.id)
        assert new.cli.committed("g", "t") == [4]
        new.cli.done("tier", "restore", "--from", old.id, "t", "--as", "alone")
        assert new.cli.committed("g", "alone") == [5]


def test_a_group_with_members_is_named_and_a_repetition_overwrites_no_offset(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket, **DELAYED) as cluster:
        cli = cluster.cli
        fill(cluster)
        for group in ("busy", "moved"):
            store_commit(cluster, bucket, group, 4)

        with Connection(cluster.nodes[0].port) as member:
            subscription = struct.pack(">hih1si", 0, 1, 1, b"t", -1)
            joined = member.ask("JoinGroup", 2, group_id="busy", member_id="", session_timeout_ms=300_000, rebalance_timeout_ms=300_000,
                                protocol_type="consumer", protocols=[{"name": "range", "metadata": subscription}])
            cli.done("topic", "delete", "t")
            assert "groups busy (NonEmptyGroup)" in cli.failed("tier", "restore", "t")
            assert not codes(member.ask("LeaveGroup", 1, group_id="busy", member_id=joined["member_id"]))
        assert cli.committed("moved", "t") == [4]
        commit(cluster, "moved", 1)

        repeated = cli.run("tier", "restore", "t")
        assert repeated.returncode == 0 and "existing offsets in this cluster: moved" in repeated.stderr, repeated.stderr
        assert [cli.committed(group, "t") for group in ("busy", "moved")] == [[4], [1]]
        assert not bucket.names("/restored-")


def test_offsets_are_put_only_when_they_change_and_stay_as_long_as_their_deleted_topic(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket, internal__remote__log__deletion__grace__ms=100, **DELAYED) as cluster:
        fill(cluster)
        for offset in (3, 4):
            store_commit(cluster, bucket, "g", offset)
        with Connection(cluster.nodes[0].port) as connection:
            starts = share_group_wire.alter_offsets("queue", {"t": {0: 7}})
            wait_for(lambda: not codes(connection.ask("AlterShareGroupOffsets", 0, body=starts)))
        wait_for(lambda: [struct.pack(">iqi", 0, 7, 0) in content for content in snapshots(bucket)] == [True])
        names = bucket.names(".offsets")
        commit(cluster, "g", 4)
        bucket.wait_for_checks(6)
        assert bucket.names(".offsets") == names
        cluster.cli.done("topic", "delete", "t")
        cluster.stop()

    with cluster, Connection(cluster.nodes[0].port) as connection:
        bucket.wait_for_checks(10)
        cluster.cli.done("tier", "restore", "t")
        assert cluster.cli.committed("g", "t") == [4]
        described = connection.ask("DescribeShareGroupOffsets", 0, body=share_group_wire.describe_offsets("queue", {"t": [0]}))
        assert described["topics"][0]["partitions"][0]["start_offset"] == 7

        cluster.cli.done("topic", "delete", "t")
        cluster.cli.done("tier", "purge", "t")
        wait_for(lambda: not snapshots(bucket))
