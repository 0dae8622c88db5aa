"""A planned leader change keeps the records that were acknowledged with acks=1."""

import contextlib
import pathlib
import time
from collections.abc import Callable, Iterator

import confluent_kafka
import pytest
from broker import Broker, Cluster, admin_of, partitions_of, start, wait_until_healthy
from commands import Commands
from confluent_kafka import ElectionType, KafkaError, Message, Producer
from kafka import TopicPartition
from kafka.admin import KafkaAdminClient
from peer_links import create, in_sync, produce
from waiting import wait_for


def leader(node: Broker) -> int:
    return partitions_of(admin_of(node.bootstrap), "t")[0].leader


def produce_with_acks_one(node: Broker, value: str) -> None:
    errors = []
    producer = Producer({"bootstrap.servers": node.bootstrap, "acks": 1, "retries": 0, "log_level": 0})
    producer.produce("t", value, partition=0, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0 and errors == [None], errors


def assert_kept(node: Broker, values: list[str]) -> None:
    wait_for(lambda: in_sync(node, "t") == {1, 2})
    produce(node, "t", [1])
    assert set(values) <= set(Commands(node.bootstrap).values("t"))


@contextlib.contextmanager
def blocked_follower(directory: pathlib.Path, preload: dict[str, str], **settings: int) -> Iterator[tuple[Cluster, pathlib.Path, list[str]]]:
    """Yields once node 1 has acknowledged records that wait for node 2 behind a hanging read. Removing the file ends the read."""
    cluster = Cluster(3, directory, replica__lag__time__max__ms=3_600_000, num__replica__fetchers=1, **settings)
    first, second, _ = cluster.nodes
    cold = first.directory / "cold"
    first.env = {**preload, "NORN_TEST_COLD_AT": str(cold)}
    first.settings["log.dir.stall.timeout.ms"] = "4000"
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        create(first, "old", [1])
        create(first, "t", [1, 2])
        produce(first, "old", [1000] * 10)
        produce(first, "t", [10])

        cold.write_text("old-0/00000000000000000000.log")
        with contextlib.closing(KafkaAdminClient(bootstrap_servers=second.bootstrap)) as admin:
            admin.alter_partition_reassignments({TopicPartition("old", 0): [1, 2]})
        acknowledged: list[str] = []

        def has_tried_to_resign() -> bool:
            acknowledged.append(f"record {len(acknowledged)}")
            produce_with_acks_one(first, acknowledged[-1])
            return "stays the leader" in first.log() or leader(second) != 1

        wait_for(has_tried_to_resign)
        assert leader(second) == 1
        yield cluster, cold, acknowledged


@pytest.mark.parametrize(("has_quorum", "level"), [(True, 9), (False, 9), (False, 8)])
def test_an_eligible_replica_waits_for_the_last_leader_after_its_clean_shutdown(
    tmp_path: pathlib.Path, has_quorum: bool, level: int
) -> None:
    with Cluster(3, tmp_path, internal__feature__level__max=level) as cluster:
        first, second, third = cluster.nodes
        wait_until_healthy(cluster.bootstrap)
        create(first, "t", [1, 2], **{"min.insync.replicas": "2"})
        assert second.stop() == 0
        wait_for(lambda: in_sync(first, "t") == {1})
        produce_with_acks_one(first, "alone")
        for node in (first, third) if has_quorum else (third, first):
            assert node.stop() == 0

        start(second, third)
        wait_for(lambda: "Start broker 1" in second.get("/healthz")[1])
        second.wait_for_log("Start broker 1")
        assert leader(second) == -1
        first.start()
        assert_kept(first, ["alone"])


def test_an_eligible_replica_waits_for_a_last_leader_that_cannot_read_its_log(tmp_path: pathlib.Path, preload: dict[str, str]) -> None:
    with Cluster(3, tmp_path) as cluster:
        first, second, _ = cluster.nodes
        wait_until_healthy(cluster.bootstrap)
        create(first, "t", [1, 2], **{"min.insync.replicas": "2"})
        assert second.stop() == 0
        wait_for(lambda: in_sync(first, "t") == {1})
        produce_with_acks_one(first, "alone")
        assert first.stop() == 0

        cold = tmp_path / "cold"
        cold.write_text("t-0/00000000000000000000.log")
        first.env = {**preload, "NORN_TEST_COLD_AT": str(cold), "NORN_TEST_COLD_FAILS": "1"}
        start(first, second)
        wait_for(lambda: leader(second) == 2 or "Repair the offline log on broker 1" in second.get("/healthz")[1])
        assert leader(second) == -1

        first.stop()
        cold.unlink()
        first.start()
        assert_kept(first, ["alone"])


def test_a_follower_that_shuts_down_after_the_only_controller_lacks_no_record(tmp_path: pathlib.Path) -> None:
    cluster = Cluster(3, tmp_path)
    first, second, voter = cluster.nodes
    for node in cluster.nodes:
        node.settings["controller.quorum.voters"] = f"3@{cluster.peers[2]}"
    for node in (first, second):
        node.settings["process.roles"] = "broker"
    with cluster:
        wait_until_healthy(cluster.bootstrap)
        create(first, "t", [1, 2], **{"min.insync.replicas": "2"})
        producer = Producer({"bootstrap.servers": first.bootstrap, "acks": 1, "retries": 0, "linger.ms": 0, "log_level": 0})
        acknowledged: list[str] = []

        def note(error: KafkaError | None, message: Message) -> None:
            if error is None:
                acknowledged.append((message.value() or b"").decode())

        def send_until(is_done: Callable[[], bool]) -> None:
            def send() -> bool:
                producer.produce("t", str(time.monotonic_ns()), partition=0, on_delivery=note)
                producer.poll(0)
                return is_done()

            wait_for(send)

        send_until(lambda: bool(acknowledged))
        assert voter.stop() == 0
        second.process.terminate()
        send_until(lambda: not second.alive())
        producer.poll(0.1)
        # A clean shutdown would wait 12 s for the follower, and has the same result.
        first.kill()

        start(voter, second)
        wait_for(lambda: leader(second) == 2)
        first.start()
        assert_kept(first, acknowledged)


def test_an_unclean_election_ends_the_wait_and_keeps_the_committed_records(tmp_path: pathlib.Path) -> None:
    with Cluster(3, tmp_path) as cluster:
        first, second, third = cluster.nodes
        wait_until_healthy(cluster.bootstrap)
        create(first, "t", [1, 2], **{"min.insync.replicas": "2"})
        produce(first, "t", [3])
        for node in (second, third, first):
            assert node.stop() == 0

        start(second, third)
        wait_for(lambda: "norn topic elect t --partition 0 --unclean" in second.get("/healthz")[1])
        preview = Commands(second.bootstrap).done("topic", "elect", "t", "--partition", 0, "--unclean", "--dry-run")
        assert "would elect broker 2, which loses 0 records, and any further acks=1 records that only broker 1 has" in preview
        admin = admin_of(second.bootstrap)
        [error] = admin.elect_leaders(ElectionType.UNCLEAN, [confluent_kafka.TopicPartition("t", 0)]).result(60).values()
        assert error is None
        wait_for(lambda: leader(second) == 2)
        assert len(Commands(second.bootstrap).values("t")) == 1


@pytest.mark.parametrize("level", [8, 9])
def test_a_leader_that_cannot_read_stays_until_its_follower_has_the_records(
    tmp_path: pathlib.Path, preload: dict[str, str], level: int
) -> None:
    with blocked_follower(tmp_path, preload, internal__feature__level__max=level) as (cluster, cold, acknowledged):
        cold.unlink()
        assert_kept(cluster.nodes[1], acknowledged)


@pytest.mark.full
def test_a_follower_that_outlasts_the_drain_of_a_shutdown_is_not_elected(tmp_path: pathlib.Path, preload: dict[str, str]) -> None:
    """The shutdown waits for 10 s, which no setting shortens."""
    with blocked_follower(tmp_path, preload) as (cluster, cold, acknowledged):
        first, second, _ = cluster.nodes
        first.process.terminate()
        wait_for(lambda: leader(second) != 1)
        assert leader(second) == -1
        cold.unlink()
        first.process.wait(120)
        first.start()
        assert_kept(first, acknowledged)
