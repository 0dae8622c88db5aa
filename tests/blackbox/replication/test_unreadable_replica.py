"""Healthy replicas take over from one that cannot open or read its log."""

import pathlib

import pytest
from broker import Broker, Cluster, admin_of, partitions_of, wait_until_healthy
from commands import Commands
from confluent_kafka import Consumer, TopicPartition
from load import commit
from peer_links import create, in_sync, produce
from waiting import wait_for


def leader(node: Broker, topic: str) -> int:
    return partitions_of(admin_of(node.bootstrap), topic)[0].leader


def with_cold_reads(node: Broker, preload: dict[str, str]) -> pathlib.Path:
    """Returns a file. The node's reads hang at the paths that contain its text."""
    cold = node.directory / "cold"
    node.env = {**preload, "NORN_TEST_COLD_AT": str(cold)}
    return cold


def test_a_follower_whose_new_log_cannot_be_created_leaves_the_isr(tmp_path: pathlib.Path) -> None:
    # The lag time is longer than all waits of the test.
    with Cluster(3, tmp_path, replica__lag__time__max__ms=3_600_000) as cluster:
        first, second, _ = cluster.nodes
        wait_until_healthy(cluster.bootstrap)
        (second.data / "t-0" / "00000000000000000000.log").mkdir(parents=True)
        create(first, "t", [1, 2, 3])
        second.wait_for_log("the log cannot be opened")
        produce(first, "t", [10])
        wait_for(lambda: in_sync(first, "t") == {1, 3})


def test_a_coordinator_whose_load_hangs_hands_over(tmp_path: pathlib.Path, preload: dict[str, str]) -> None:
    cluster = Cluster(3, tmp_path, offsets__topic__num__partitions=1)
    first, second, third = cluster.nodes
    cold = with_cold_reads(second, preload)
    second.settings["log.dir.stall.timeout.ms"] = "2000"
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        create(first, "t", [3])
        create(first, "__consumer_offsets", [1, 2, 3], **{"cleanup.policy": "compact"})
        consumer = Consumer({"bootstrap.servers": third.bootstrap, "group.id": "g", "log_level": 0})
        commit(consumer, TopicPartition("t", 0, 7))
        consumer.close()
        wait_for(lambda: in_sync(third, "__consumer_offsets") == {1, 2, 3})

        cold.write_text("__consumer_offsets-0/00000000000000000000.log")
        assert first.stop() == 0
        second.wait_for_log("a read of __consumer_offsets-0 takes longer than log.dir.stall.timeout.ms")
        wait_for(lambda: leader(third, "__consumer_offsets") == 3)
        assert Commands(third.bootstrap).committed("g", "t") == [7]
        assert f"__consumer_offsets-0 in {second.data}: a read" in second.get("/healthz")[1]
        cold.unlink()
        wait_for(lambda: second.metric("norn_stalled_partitions") == 0)


@pytest.mark.full
def test_a_leader_whose_reads_hang_hands_over_without_any_write(tmp_path: pathlib.Path, preload: dict[str, str]) -> None:
    """A Fetch waits for the disk for 20 s, which no setting shortens."""
    # No other operation may count as stalled, since that would end the leadership too.
    cluster = Cluster(3, tmp_path, log__dir__stall__timeout__ms=3_600_000)
    first, second, _ = cluster.nodes
    cold = with_cold_reads(first, preload)
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        commands = Commands(second.bootstrap)
        values = [str(n) for n in range(1000)]
        create(first, "orders", [1, 2, 3])
        commands.write("orders", values)
        wait_for(lambda: in_sync(second, "orders") == {1, 2, 3})
        assert leader(second, "orders") == 1

        cold.write_text("orders-0/00000000000000000000.log")
        assert commands.values("orders") == values
        wait_for(lambda: leader(second, "orders") in (2, 3))


def test_a_leader_that_cannot_read_records_for_its_only_follower_resigns(tmp_path: pathlib.Path, preload: dict[str, str]) -> None:
    cluster = Cluster(3, tmp_path, replica__lag__time__max__ms=3_600_000)
    first, second, _ = cluster.nodes
    cold = with_cold_reads(first, {**preload, "NORN_TEST_COLD_FAILS": "1"})
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        create(first, "t", [1, 2], **{"min.insync.replicas": "1"})
        produce(first, "t", [10])

        cold.write_text("t-0/00000000000000000000.log")
        # The leader keeps no copy of a large batch in memory.
        produce(first, "t", [200_000])
        first.wait_for_log("read-failed")
        wait_for(lambda: leader(second, "t") == 2)
