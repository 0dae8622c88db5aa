"""The space of a deleted log is freed, whatever its readers do."""

import contextlib

from broker import norn
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from waiting import wait_for

SEGMENTS = 20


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
        assert broker.open_segments("gone") >= SEGMENTS
        run("delete", "gone")
        wait_for(lambda: broker.open_segments("gone") == 0)
