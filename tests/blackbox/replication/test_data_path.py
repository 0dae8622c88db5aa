"""How records reach followers: without a read of the log, in several lanes, and never corrupt. The settings of threads."""

import ctypes
import os
import pathlib
import re

import pytest
from broker import Broker, admin_of, wait_until_healthy
from confluent_kafka import Producer
from confluent_kafka.admin import ConfigResource
from peer_links import create, in_sync, linked_cluster, produce, start_all
from waiting import wait_for

LANES = 3
LARGE, SMALL = 100_000, 1_000


@pytest.fixture
def brokers(tmp_path):
    with linked_cluster(tmp_path / "path", **{"num.replica.fetchers": LANES}) as brokers:
        start_all(brokers)
        wait_until_healthy(brokers[0].bootstrap)
        yield brokers


def segment(broker, topic, partition=0):
    return pathlib.Path(broker.settings["log.dirs"], f"{topic}-{partition}", f"{0:020}.log")


def sent(broker, source):
    lines = broker.metrics_page().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"norn_replication_{source}_bytes_total "))


def lanes(broker):
    """The connections on which the broker sends records. Each has one task that reads its answers."""
    report = broker.get("/debug/waits")[1]
    return sum(1 + int(alike or 0) for alike in re.findall(r", lane \d+ waits for bytes from .*?(?:, and (\d+) like it)?$", report, re.M))


def can_ask_page_cache(path):
    """Calls libc, since a Python that was built for an old glibc has no flags in `os.preadv`."""
    rwf_nowait = 8
    buffer = ctypes.create_string_buffer(1)
    iovec = (ctypes.c_size_t * 2)(ctypes.addressof(buffer), 1)
    with open(path, "rb") as file:
        return ctypes.CDLL(None).preadv2(file.fileno(), iovec, 1, ctypes.c_long(0), rwf_nowait) == 1


def assert_equal_logs(brokers, topic, partitions):
    for partition in range(partitions):
        logs = [segment(broker, topic, partition) for broker in brokers]
        wait_for(lambda logs=logs: len({log.read_bytes() for log in logs}) == 1)


def test_records_travel_on_all_lanes(brokers):
    leader = brokers[0]
    create(leader, "lanes", [1, 2, 3], 12)
    produce(leader, "lanes", [SMALL, LARGE], 12)
    wait_for(lambda: all(lanes(broker) == 2 * LANES for broker in brokers))
    produce(leader, "lanes", [SMALL, LARGE], 12)
    assert_equal_logs(brokers, "lanes", 12)


@pytest.mark.parametrize("timestamps", ["CreateTime", "LogAppendTime"])
def test_followers_in_sync_get_records_without_a_read_of_the_log(brokers, timestamps):
    leader = brokers[0]
    create(leader, timestamps, [1, 2, 3], **{"message.timestamp.type": timestamps})
    produce(leader, timestamps, [SMALL])
    large = "sendfile" if can_ask_page_cache(segment(leader, timestamps)) else "read"

    def goes_by(source, size):
        """An exchange that begins anew, as on a busy machine, does read."""
        before = {name: sent(leader, name) for name in ("memory", "sendfile", "read")}
        produce(leader, timestamps, [size] * 3)
        grown = {name: sent(leader, name) - count for name, count in before.items()}
        return grown[source] >= 6 * size and sum(grown.values()) < 6 * (size + 200)

    wait_for(lambda: goes_by("memory", SMALL))
    wait_for(lambda: goes_by(large, LARGE))
    assert_equal_logs(brokers, timestamps, 1)


def test_a_batch_that_becomes_corrupt_on_its_way_does_not_spread(brokers):
    leader, fast, slow = brokers
    create(leader, "corrupt", [1, 2, 3], **{"max.message.bytes": str(100 << 20)})
    produce(leader, "corrupt", [SMALL])
    # It takes over a minute at this rate, and until then its end is in the leader's file.
    size = 7 << 20
    slow.relay.rate, read = 100_000, sent(leader, "read")
    producer = Producer({"bootstrap.servers": leader.bootstrap, "acks": 1, "message.max.bytes": 100 << 20, "log_level": 0})
    producer.produce("corrupt", b"x" * size, partition=0)
    assert producer.flush(100) == 0
    wait_for(lambda: segment(fast, "corrupt").stat().st_size > size)
    with open(segment(leader, "corrupt"), "r+b") as file:
        file.seek(size)
        file.write(b"y")
    # Otherwise the follower gets a valid copy from before the change, and nobody reads the file.
    is_from_file = sent(leader, "read") - read < size
    slow.relay.rate = None
    wait_for(lambda: segment(slow, "corrupt").stat().st_size == segment(fast, "corrupt").stat().st_size)
    assert segment(slow, "corrupt").read_bytes() == segment(fast, "corrupt").read_bytes()
    if is_from_file:
        wait_for(lambda: "replaced corrupt records" in leader.log())
        assert_equal_logs(brokers, "corrupt", 1)
    wait_for(lambda: in_sync(leader, "corrupt") == {1, 2, 3})


def test_kafkas_settings_size_the_threads_and_an_invalid_one_is_ignored(tmp_path):
    with Broker(tmp_path, num__network__threads=5, num__io__threads="many") as broker:
        names = [(task / "comm").read_text() for task in pathlib.Path(f"/proc/{broker.process.pid}/task").iterdir()]
        assert sum(name.startswith("tokio-") for name in names) >= 5
        broker.wait_for_log('num.io.threads = "many" has no effect')
        admin = admin_of(broker.bootstrap)
        [described] = [found.result(30) for found in admin.describe_configs([ConfigResource("broker", "1")]).values()]
        assert (described["num.network.threads"].value, int(described["num.io.threads"].value) >= 8) == ("5", True)


def test_a_flipped_bit_that_no_checksum_covers_is_repaired_and_not_copied(brokers):
    leader, _, away = brokers
    # The last bytes of the leader epoch and of the base offset. With a lower base offset, the batch still contains the next record.
    flips = {"epoch": (15, 64), "offset": (7, 2)}
    for topic in flips:
        create(leader, topic, [1, 2, 3], **{"index.interval.bytes": "1"})
    producer = Producer({"bootstrap.servers": leader.bootstrap, "linger.ms": 1000, "log_level": 0})
    # This request may go to any node, so it is made while all of them run.
    for topic in flips:
        producer.list_topics(topic, 60)

    def write_batches():
        for topic in flips:
            for _ in range(10):
                producer.produce(topic, b"x" * 100, partition=0)
        assert producer.flush(60) == 0

    write_batches()
    positions = {topic: segment(leader, topic).stat().st_size for topic in flips}
    away.stop()
    for _ in range(3):
        write_batches()
    for topic, (byte, bit) in flips.items():
        with open(segment(leader, topic), "r+b") as file:
            at = positions[topic] + byte
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ bit]), at)
    away.start()
    for topic in flips:
        wait_for(lambda topic=topic: in_sync(leader, topic) == {1, 2, 3})
        assert_equal_logs(brokers, topic, 1)
    assert "ERROR" not in away.log()
