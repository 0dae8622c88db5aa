"""The space of a deleted log is freed, whatever its readers do."""

import contextlib
import os
import pathlib

from broker import norn
from cluster import wait_for
from kafka import KafkaConsumer, KafkaProducer, TopicPartition

SEGMENTS = 20


def open_segments(broker, topic):
    names = []
    for link in pathlib.Path(f"/proc/{broker.process.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            names.append(os.readlink(link))
    return sum(f"/{topic}-0" in name and ".log" in name for name in names)


def test_an_idle_fetch_session_keeps_no_segment_of_a_deleted_topic(broker):
    def run(*words):
        done = norn("topic", *words, "-b", broker.bootstrap)
        assert done.returncode == 0, done.stderr

    run("create", "gone", "--config", "internal.segment.bytes=256")
    with contextlib.closing(KafkaProducer(bootstrap_servers=broker.bootstrap)) as producer:
        for _ in range(SEGMENTS):
            producer.send("gone", bytes(150)).get(60)
    # This client sends requests only while it is polled.
    with contextlib.closing(KafkaConsumer(bootstrap_servers=broker.bootstrap, auto_offset_reset="earliest")) as consumer:
        consumer.assign([TopicPartition("gone", 0)])
        wait_for(lambda: consumer.poll(1000))
        assert open_segments(broker, "gone") >= SEGMENTS
        run("delete", "gone")
        wait_for(lambda: open_segments(broker, "gone") == 0)
