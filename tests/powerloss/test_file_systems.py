"""Cuts the power of a real XFS and a real ext4 under load, in each mode of the group commit.

The other tests of this folder and the simulator rely on models of what an fsync guarantees. Here the kernel decides what survives.
The device keeps each write that it has completed, so a missing flush of a device's cache would go unnoticed.
"""

import contextlib
import itertools
import os
import random
import re
import threading
import time
import zlib
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from broker import Broker
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from load import create_topics
from volume import MKFS, Limits, mounted
from waiting import TIMEOUT_S, wait_for

pytestmark = [pytest.mark.root, pytest.mark.full]

TOPIC = "records"
POWER_CUTS = 3
# The journal's files are reused several times between two cuts, except by the smallest records.
SETTINGS = {"internal__journal__file__bytes": 2 << 20, "log__segment__bytes": 4 << 20}


@dataclass(frozen=True)
class Mode:
    """A load with which the group commit works in one mode."""

    partitions: int
    record_bytes: int
    # The unacknowledged records of a partition. They bound the range that one commit makes durable.
    in_flight: int
    # The acknowledgements before each cut.
    records: int
    # Whether the broker is in this mode, given the share of the bytes that it has synced in place.
    is_reached: Callable[[float], bool]
    limits: Limits | None = None
    # Whether each cut waits until the broker defers its segment writes.
    has_tails: bool = False


MODES = {
    "journal": Mode(partitions=50, record_bytes=500, in_flight=10, records=10_000, is_reached=lambda share: share < 0.1, has_tails=True),
    "in-place": Mode(partitions=3, record_bytes=200_000, in_flight=4, records=150, is_reached=lambda share: share > 0.9),
    # Ranges below 64 KiB are synced in place only because the volume is saturated. Even a debug build saturates this one.
    "saturated": Mode(
        partitions=24,
        record_bytes=16_000,
        in_flight=3,
        records=1500,
        is_reached=lambda share: 0.05 < share < 0.95,
        limits=Limits(operations_per_s=500, mib_per_s=15),
    ),
}


class Writer:
    """Produces from its own thread as fast as the broker acknowledges. `acked` has the checksums by partition and offset."""

    def __init__(self, bootstrap, mode):
        self.mode = mode
        self.acked = {}
        self.stopping = threading.Event()
        self.producer = Producer({
            "bootstrap.servers": bootstrap,
            "acks": "all",
            "retries": 0,
            "linger.ms": 1,
            "batch.size": 16_384,
            "queue.buffering.max.messages": mode.partitions * mode.in_flight,
            "log_level": 0,
        })
        self.thread = threading.Thread(target=self.run, daemon=True)

    def run(self):
        for partition in itertools.cycle(range(self.mode.partitions)):
            value = os.urandom(self.mode.record_bytes)
            while not self.try_send(partition, value):
                self.producer.poll(0.01)
                if self.stopping.is_set():
                    return

    def try_send(self, partition, value):
        if self.stopping.is_set():
            return False
        try:
            self.producer.produce(TOPIC, value, partition=partition, on_delivery=self.delivered)
        except BufferError:
            return False
        return True

    def delivered(self, error, message):
        if not error:
            self.acked[message.partition(), message.offset()] = zlib.crc32(message.value())

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        self.thread.join()
        # The last acknowledgements count most. The other records must not reach the next process.
        self.producer.flush(0.5)
        self.producer.purge()
        self.producer.flush(TIMEOUT_S)


def read_all(broker, partitions):
    """The checksums of all records by partition and offset."""
    config = {"bootstrap.servers": broker.bootstrap, "group.id": "reader", "enable.auto.commit": False, "log_level": 0}
    config |= {"enable.partition.eof": True, "check.crcs": True, "auto.offset.reset": "error", "fetch.queue.backoff.ms": 1}
    found = {}
    unfinished = set(range(partitions))
    deadline = time.monotonic() + TIMEOUT_S
    with contextlib.closing(Consumer(config)) as consumer:
        consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in unfinished])
        while unfinished:
            assert time.monotonic() < deadline, f"partitions {unfinished} were not read to their ends"
            for message in consumer.consume(1000, 0.1):
                if error := message.error():
                    assert error.code() == KafkaError._PARTITION_EOF, error
                    unfinished.discard(message.partition())
                else:
                    found[message.partition(), message.offset()] = zlib.crc32(message.value())
    return found


def share_in_place(broker):
    """The share of the durable bytes that this process has synced in place, instead of copying them to the journal."""
    page = broker.metrics_page()

    def total(name):
        values = re.findall(rf"^{name}{{.*}} (\S+)$", page, re.MULTILINE)
        assert values, f"the broker has no metric {name}"
        return sum(map(float, values))

    in_place = total("norn_synced_in_place_bytes_total")
    return in_place / (in_place + total("norn_journal_copied_bytes_total"))


@contextlib.contextmanager
def broker_on_volume(folder, file_system, mode, flush_mode):
    with (
        mounted(folder / "volume", file_system, gib=1, limits=mode.limits) as volume,
        Broker(folder, log__dirs=volume.path / "data", flush__mode=flush_mode, **SETTINGS) as broker,
    ):
        create_topics(broker.bootstrap, TOPIC, partitions=mode.partitions)
        yield broker, volume


def cut_power_under_load(broker, volume, mode):
    """Restarts the broker after the cut, and returns the records that it had acknowledged."""
    with Writer(broker.bootstrap, mode) as writer:
        wait_for(lambda: len(writer.acked), lambda count: count >= mode.records)
        if broker.settings["flush.mode"] == "sync":
            wait_for(lambda: share_in_place(broker), mode.is_reached, timeout=10)
            if mode.has_tails:
                wait_for(broker.has_tails)
        time.sleep(random.uniform(0, 0.1))
        volume.cut_power()
        broker.kill()

    volume.remount()
    broker.start()
    return writer.acked


def lost(acked, found):
    return sorted(position for position, checksum in acked.items() if found.get(position) != checksum)


@pytest.mark.timed
@pytest.mark.parametrize("mode", MODES.values(), ids=MODES)
@pytest.mark.parametrize("file_system", MKFS)
def test_acknowledged_records_survive_power_cuts(tmp_path, file_system, mode):
    acked = {}
    with broker_on_volume(tmp_path, file_system, mode, "sync") as (broker, volume):
        for _ in range(POWER_CUTS):
            acked |= cut_power_under_load(broker, volume, mode)
            assert lost(acked, read_all(broker, mode.partitions)) == []


@pytest.mark.parametrize("mode", MODES.values(), ids=MODES)
@pytest.mark.parametrize("file_system", MKFS)
def test_a_power_cut_loses_records_without_fsync(tmp_path, file_system, mode):
    """Shows that the test above can fail."""
    with broker_on_volume(tmp_path, file_system, mode, "async") as (broker, volume):
        acked = cut_power_under_load(broker, volume, mode)
        assert lost(acked, read_all(broker, mode.partitions))


def test_a_power_cut_is_refused_unless_the_volume_is_mounted(tmp_path):
    # If the check were broken, the outer volume would be shut down instead of the machine's file system.
    with mounted(tmp_path, "ext4", gib=1) as outer, mounted(outer.path, "xfs", gib=1) as inner:
        inner.unmount()
        with pytest.raises(RuntimeError, match="is not the loop mount"):
            inner.cut_power()
        (outer.path / "still-writable").touch()
