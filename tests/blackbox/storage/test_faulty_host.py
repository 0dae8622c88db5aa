"""Tests with what the simulator cannot see of a host: its resolver, its kernel's reads and closes, and its limit of open files."""

import pathlib
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress

import compaction
from broker import Broker
from confluent_kafka import Consumer, TopicPartition
from descriptors import SEGMENT, idle_client, limit
from peer_links import create, in_sync, linked_cluster, produce, start_all
from profiles import CLEANER
from waiting import wait_for


def assert_replicates(brokers):
    create(brokers[0], "t", [1, 2, 3], **{"min.insync.replicas": "3"})
    produce(brokers[0], "t", [10])
    wait_for(lambda: in_sync(brokers[0], "t") == {1, 2, 3})


def test_a_cluster_forms_though_lookups_take_longer_than_a_connection_may(tmp_path, preload):
    with linked_cluster(tmp_path, "nodes.test", env={**preload, "NORN_TEST_LOOKUP_MS": "2500"}) as brokers:
        start_all(brokers)
        assert_replicates(brokers)


def test_a_cluster_forms_though_the_first_address_of_each_node_is_dead(tmp_path, preload):
    with linked_cluster(tmp_path, "nodes.test", env={**preload, "NORN_TEST_DEAD_FIRST": "1"}) as brokers, ExitStack() as ends:
        for broker in brokers:
            # A listener whose queue is full answers nothing.
            dead = ends.enter_context(socket.create_server(("127.0.0.2", broker.relay.port), backlog=0))
            ends.enter_context(socket.create_connection(dead.getsockname()))
        start_all(brokers)
        assert_replicates(brokers)


def test_a_journal_that_finds_the_disk_full_waits_for_space(tmp_path, preload):
    """On a copy-on-write file system, a write into a preallocated file needs space too."""
    full = tmp_path / "full"
    with Broker(tmp_path, env={**preload, "NORN_TEST_FULL_AT": str(full)}) as broker:
        create(broker, "t", [broker.id])
        copied = f'norn_journal_copied_bytes_total{{log_directory="{broker.data}"}}'
        wait_for(lambda: produce(broker, "t", [10]) or broker.metric(copied))

        full.write_text("/.journal/")
        with ThreadPoolExecutor() as pool:
            produced = pool.submit(produce, broker, "t", [10])
            broker.wait_for_log("the journal waits for free space")
            full.unlink()
            produced.result()
        assert "offline" not in broker.log()


def test_a_read_that_ends_too_early_truncates_nothing(tmp_path, preload):
    with Broker(tmp_path, flush__mode="async") as broker:
        create(broker, "t", [1])
        produce(broker, "t", [1000] * 100)
        broker.kill()
        broker.env = {**preload, "NORN_TEST_EARLY_END": "1"}
        broker.start()
        assert end_offset(broker, "t") == 100, broker.log()


def end_offset(broker, topic):
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "none"})
    with closing(consumer):
        return consumer.get_watermark_offsets(TopicPartition(topic, 0), timeout=30)[1]


def test_removed_segments_are_closed_by_threads_of_the_disk(tmp_path, preload):
    closes = tmp_path / "closes"
    closes.touch()
    prompt = {"log.segment.delete.delay.ms": 0, "log.retention.check.interval.ms": 100}
    with Broker(tmp_path, env={**preload, "NORN_TEST_CLOSES": str(closes)}, **prompt) as broker:
        create(broker, "t", [1], **{"segment.bytes": str(SEGMENT), "retention.bytes": "1"})
        produce(broker, "t", [600_000] * 4)
        wait_for(lambda: len(closes.read_text().splitlines()) >= 3)
        assert all(thread.startswith("norn-disk-") for thread in closes.read_text().splitlines()), closes.read_text()


def test_a_pass_of_compaction_lists_its_directory_once(tmp_path, preload):
    listings, segments = tmp_path / "listings", 20
    with Broker(tmp_path, env={**preload, "NORN_TEST_LISTINGS": str(listings)}, **CLEANER) as broker:
        create(broker, "many", [1], **{"internal.segment.bytes": "256"})
        compaction.produce(broker.bootstrap, "many", [(f"k{n}", "x" * 150) for n in range(segments + 1)], **{"batch.num.messages": 1})
        listings.write_text("")
        compaction.alter(broker.bootstrap, "many", "cleanup.policy", "compact")
        wait_for(lambda: len(list((tmp_path / "data" / "many-0").glob("*-*.log"))) == segments)
        assert listings.read_text().count("many-0") == 1


def test_a_node_rejoins_though_clients_have_taken_all_descriptors_they_can(tmp_path):
    with linked_cluster(tmp_path) as brokers, ExitStack() as idle:
        start_all(brokers)
        *crowded, returning = brokers
        create(returning, "t", [3, 1, 2], **{"min.insync.replicas": "3"})
        returning.stop()
        for broker in crowded:
            limit(broker, 256)
            for _ in range(200):
                idle.enter_context(idle_client(broker.port))
            broker.wait_for_log("could not accept connections")
        returning.start()
        wait_for(lambda: in_sync(returning, "t") == {1, 2, 3})


def test_a_log_takes_one_descriptor_however_long_its_index_is(tmp_path):
    with Broker(tmp_path, flush__mode="async", log__index__interval__bytes=1) as broker:
        create(broker, "t", [1])
        produce(broker, "t", [10] * 600)
        assert next(pathlib.Path(broker.settings["log.dirs"], "t-0").glob("*.index")).stat().st_size > 0

        def open_indexes():
            with suppress(FileNotFoundError):
                return [fd for fd in pathlib.Path(f"/proc/{broker.process.pid}/fd").iterdir() if fd.readlink().suffix == ".index"]

        wait_for(lambda: open_indexes() == [])
