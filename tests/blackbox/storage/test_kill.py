"""Tests of kill -9: all acknowledged records survive, and the next start is quick."""

import os
import time

import confluent_kafka
import pytest
from broker import FULL, IS_OPTIMISED, NORN, Broker
from load import Load, assert_all_delivered, create_topics
from waiting import wait_for

START_MAX_S = 2 if IS_OPTIMISED else 5
RELEASE = os.environ.get("NORN_TEST_LEVEL_8_BINARY")


@pytest.mark.timed
@pytest.mark.parametrize("successor", ["this build", "release"] if RELEASE else ["this build"])
def test_records_in_unwritten_tails_survive_a_kill(tmp_path, successor):
    with Broker(tmp_path, internal__feature__level__max=8) as broker:
        create_topics(broker.bootstrap, "busy")
        # One record per batch keeps the directory busy, if the broker gets the CPU time for 200 appends per second.
        load = Load(broker.bootstrap, "busy", **{"enable.idempotence": True, "batch.num.messages": 1, "linger.ms": 0})
        wait_for(broker.has_tails)
        for _ in range(3):
            load.await_ack()
        broker.kill()

        broker.binary = RELEASE if successor == "release" else NORN
        broker.start()
        load.await_ack()
        load.stop()
        assert_all_delivered(load, broker.bootstrap)


@pytest.mark.timed
@pytest.mark.slow
@pytest.mark.parametrize("flush_mode", ["sync", "async"])
def test_the_start_after_a_kill_takes_less_than_two_seconds(tmp_path, flush_mode):
    size = (1 << 30) if FULL else (256 << 20)
    record = os.urandom(16 << 10)
    broker = Broker(tmp_path, flush__mode=flush_mode).start()
    create_topics(broker.bootstrap, "large", partitions=4)
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": broker.bootstrap, "linger.ms": 5, "batch.size": 1 << 20, "log_level": 0,
         "queue.buffering.max.kbytes": 65536}
    )
    for _ in range(size // len(record)):
        while True:
            try:
                producer.produce("large", record)
                break
            except BufferError:
                producer.poll(0.05)
        producer.poll(0)
    assert producer.flush(120) == 0
    del producer
    for _ in range(2):
        broker.kill()
        began = time.monotonic()
        broker.start()
        took = time.monotonic() - began
        print(f"flush.mode={flush_mode}: started in {took:.2f} s with {size >> 20} MiB of log")
        assert took < START_MAX_S, broker.log()
    consumer = confluent_kafka.Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "g", "log_level": 0})
    ends = [consumer.get_watermark_offsets(confluent_kafka.TopicPartition("large", p), 30)[1] for p in range(4)]
    consumer.close()
    assert sum(ends) == size // len(record), ends
    assert broker.stop() == 0
