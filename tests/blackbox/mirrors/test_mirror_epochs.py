"""What a copy tells consumers that come with a leader epoch of its source."""

from contextlib import closing

import pytest
from acl_server import Connection
from broker import Broker
from commands import Commands, numbers
from confluent_kafka import Consumer, KafkaError, TopicPartition
from heartbeats import answered, beat, share_beat
from mirrored import QUICK, Mirror
from mirrored_records import wait_until_copied
from tiered import Directory, TieredCluster
from waiting import wait_for

# Epochs that both clusters have used, that only the source has used, and that the mirror has never seen.
EPOCHS = [*range(12), 3_000_000]


def leader_epoch(node):
    with Connection(node.port) as connection:
        return connection.ask("Metadata", 7, topics=[{"name": "t"}])["topics"][0]["partitions"][0]["leader_epoch"]


def ends(node, epochs):
    """The distinct offsets at which these epochs end."""
    found = set()
    with Connection(node.port) as connection:
        for epoch in epochs:
            topics = [{"topic": "t", "partitions": [{"partition": 0, "current_leader_epoch": -1, "leader_epoch": epoch}]}]
            answer = wait_for(lambda: connection.ask("OffsetForLeaderEpoch", 3, replica_id=-1, topics=topics)["topics"][0]["partitions"][0],
                              lambda answer: answer["error_code"] == 0)
            assert 0 <= answer["leader_epoch"] <= min(epoch, leader_epoch(node)), (epoch, answer)
            found.add(answer["end_offset"])
    return found


def restart(node):
    node.stop()
    node.start()


@pytest.fixture
def orphan(tmp_path):
    """A node and its mirror, whose source is gone. Each side has written the ten records in two epochs."""
    with Broker(tmp_path / "source", **QUICK) as old, Broker(tmp_path / "target", **QUICK) as new:
        source, target = Commands(old.bootstrap), Commands(new.bootstrap)
        source.create("t")
        source.write("t", numbers(4))
        mirror = Mirror("old", source, target).create("t", "--wait")
        for node in (old, old, old, new):
            restart(node)
        source.write("t", numbers(4, 10))
        wait_until_copied(source, target, "t")
        old.kill()
        yield new, mirror


def test_each_epoch_of_the_source_ends_with_the_copy_and_later_epochs_keep_their_ends(orphan):
    node, mirror = orphan
    assert ends(node, EPOCHS) == {10}
    mirror.promote("--force")
    assert ends(node, EPOCHS) == {10}

    # The epoch of the promotion itself stays without records.
    restart(node)
    mirror.target.write("t", numbers(10, 15))
    own = leader_epoch(node)
    assert own > max(EPOCHS)
    mirror.target.done("mirror", "delete", "old")
    restart(node)
    mirror.target.write("t", numbers(15, 20))
    assert ends(node, EPOCHS) == {10}
    assert ends(node, [own]) == {15}

    for start, end in [(7, 10), (12, 12)]:
        mirror.target.done("topic", "trim", "t", f"--before={start}")
        assert ends(node, EPOCHS) == {end}


def test_an_offset_that_is_committed_with_an_epoch_of_the_source_can_be_validated(orphan):
    node, mirror = orphan

    def stored_epoch(group):
        with closing(Consumer({**mirror.target.settings, "group.id": group})) as consumer:
            consumer.committed([TopicPartition("t", 0)], 60)
            consumer.commit(offsets=[TopicPartition("t", 0, 13, leader_epoch=50)], asynchronous=False)
            epoch = consumer.committed([TopicPartition("t", 0)], 60)[0].leader_epoch
        assert 0 <= epoch <= leader_epoch(node)
        return epoch

    early = stored_epoch("early")
    mirror.promote("--force")
    mirror.target.write("t", numbers(10, 15))
    assert ends(node, [early, stored_epoch("late")]) == {10}


def test_a_group_that_commits_what_it_has_read_beyond_the_copy_resumes_at_the_end_of_the_copy(orphan):
    node, mirror = orphan
    target = mirror.target

    def commit(group, epoch):
        with closing(Consumer({**target.settings, "group.id": group})) as consumer:
            consumer.committed([TopicPartition("t", 0)], 60)
            consumer.commit(offsets=[TopicPartition("t", 0, 13, leader_epoch=epoch)], asynchronous=False)

    def first_offset(group):
        with closing(Consumer({**target.settings, "group.id": group, "enable.auto.commit": False})) as consumer:
            consumer.assign([TopicPartition("t", 0)])
            return consumer.poll(90).offset()

    commit("early", 50)
    mirror.promote("--force")
    target.write("t", numbers(10, 15))
    for group, epoch in [("late", 50), ("own", leader_epoch(node)), ("plain", -1)]:
        commit(group, epoch)
    assert [first_offset(group) for group in ("early", "own", "plain")] == [10, 13, 13]
    target.done("mirror", "delete", "old")
    assert first_offset("late") == 10


def test_a_tiered_copy_of_a_promoted_topic_ends_the_epochs_of_that_promotion_too(orphan, tmp_path):
    node, first = orphan
    first.promote("--force")
    restart(node)
    first.target.write("t", numbers(10, 15))
    epoch = leader_epoch(node)
    with TieredCluster(1, tmp_path / "third", Directory(tmp_path / "store"), **QUICK) as third:
        second = Mirror("back", first.target, third.cli).create("t", "--wait")
        node.kill()
        second.promote("--force")
        third.cli.done("topic", "config", "t", "remote.storage.enable=true", "local.retention.ms=1")
        for values in ([], numbers(15, 20)):
            third.cli.write("t", values)
            third.wait_until_only_tiered("t")
            assert ends(third.nodes[0], [epoch - 1, epoch, epoch + 1000]) == {15}


def test_a_member_from_the_source_is_told_to_join_again_with_or_without_copied_offsets(tmp_path):
    with Broker(tmp_path / "source", **QUICK) as old, Broker(tmp_path / "target", **QUICK) as new, Connection(new.port) as connection:
        source, target = Commands(old.bootstrap), Commands(new.bootstrap)
        source.create("t")
        source.write("t", numbers(4))
        with closing(Consumer({**source.settings, "group.id": "copied"})) as consumer:
            consumer.committed([TopicPartition("t", 0)], 60)
            consumer.commit(offsets=[TopicPartition("t", 0, 3)], asynchronous=False)
        # A cluster that never had a mirror answers as Kafka does.
        assert beat(connection, "other", "member", 5)["error_code"] == KafkaError.GROUP_ID_NOT_FOUND
        mirror = Mirror("old", source, target).create("t", "--wait")
        wait_for(lambda: target.committed("copied", "t") == [3])

        def errors(group):
            member = {"group_id": group, "member_id": "member"}
            topics = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": 1, "committed_metadata": ""}]}]
            classic = answered(connection, group, lambda: connection.ask("Heartbeat", 2, generation_id=5, **member))
            commit = connection.ask("OffsetCommit", 9, generation_id_or_member_epoch=5, topics=topics, **member)
            answers = [classic, commit["topics"][0]["partitions"][0], beat(connection, group, "member", 5), share_beat(connection, group, 5)]
            return {answer["error_code"] for answer in answers}

        assert errors("copied") == errors("other") == {KafkaError.UNKNOWN_MEMBER_ID}
        mirror.promote("--force")
        target.done("mirror", "delete", "old")
        assert errors("copied") == errors("other") == {KafkaError.UNKNOWN_MEMBER_ID}
