"""A planned leader change keeps the records that were acknowledged with acks=1."""

import contextlib
import pathlib
from collections.abc import Iterator

import pytest
from broker import Broker, Cluster, admin_of, partitions_of, start, wait_until_healthy
from commands import Commands
from confluent_kafka import Producer
from peer_links import create, in_sync, produce
from waiting import wait_for

# The leader keeps no copy of so large a batch in memory, so it has to read it for its followers.
LARGE = "x" * 200_000


def leader(node: Broker) -> int:
    return partitions_of(admin_of(node.bootstrap), "t")[0].leader


def produce_with_acks_one(node: Broker, value: str) -> None:
    errors = []
    producer = Producer({"bootstrap.servers": node.bootstrap, "acks": 1, "retries": 0, "log_level": 0})
    producer.produce("t", value, partition=0, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0 and errors == [None], errors


def assert_kept(node: Broker, value: str) -> None:
    wait_for(lambda: in_sync(node, "t") == {1, 2})
    produce(node, "t", [1])
    assert value in Commands(node.bootstrap).values("t")


@contextlib.contextmanager
def unreplicated_record(directory: pathlib.Path, preload: dict[str, str], **settings: int) -> Iterator[tuple[Cluster, pathlib.Path]]:
    """Node 1 has acknowledged a record that it cannot read for node 2 until the yielded file is removed."""
    cluster = Cluster(3, directory, replica__lag__time__max__ms=3_600_000, **settings)
    first = cluster.nodes[0]
    cold = first.directory / "cold"
    first.env = {**preload, "NORN_TEST_COLD_FAILS": "1", "NORN_TEST_COLD_AT": str(cold)}
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        create(first, "t", [1, 2])
        produce(first, "t", [10])
        cold.write_text("t-0/00000000000000000000.log")
        produce_with_acks_one(first, LARGE)
        yield cluster, cold


def test_an_eligible_replica_waits_for_the_last_leader_after_its_clean_shutdown(tmp_path: pathlib.Path) -> None:
    with Cluster(3, tmp_path) as cluster:
        first, second, third = cluster.nodes
        wait_until_healthy(cluster.bootstrap)
        create(first, "t", [1, 2], **{"min.insync.replicas": "2"})
        assert second.stop() == 0
        wait_for(lambda: in_sync(first, "t") == {1})
        produce_with_acks_one(first, "alone")
        assert first.stop() == 0
        assert third.stop() == 0

        start(second, third)
        wait_for(lambda: "Start broker 1" in second.get("/healthz")[1])
        assert leader(second) == -1
        first.start()
        assert_kept(first, "alone")


@pytest.mark.parametrize("level", [8, 9])
def test_a_leader_that_cannot_read_stays_until_its_follower_has_the_records(
    tmp_path: pathlib.Path, preload: dict[str, str], level: int
) -> None:
    with unreplicated_record(tmp_path, preload, internal__feature__level__max=level) as (cluster, cold):
        first, second, _ = cluster.nodes
        wait_for(lambda: "stays the leader" in first.log() or leader(second) != 1)
        assert leader(second) == 1
        cold.unlink()
        assert_kept(second, LARGE)


@pytest.mark.full
def test_a_follower_that_outlasts_the_drain_of_a_shutdown_is_not_elected(tmp_path: pathlib.Path, preload: dict[str, str]) -> None:
    """The shutdown waits for 10 s, which no setting shortens."""
    with unreplicated_record(tmp_path, preload) as (cluster, cold):
        first, second, _ = cluster.nodes
        assert first.stop() == 0
        wait_for(lambda: leader(second) != 1)
        assert leader(second) == -1
        cold.unlink()
        first.start()
        assert_kept(first, LARGE)
