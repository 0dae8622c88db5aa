"""A broker with more partitions and segments than it may open files."""

import pathlib
import re
import subprocess

import pytest
from broker import NORN, Broker, norn
from confluent_kafka import Consumer, Producer, TopicPartition
from waiting import wait_for

LIMIT = 128
CACHED = LIMIT // 8 * 3
COUNT = 2 * LIMIT


@pytest.fixture
def limited(tmp_path):
    program = tmp_path / "limited"
    program.write_text(f'#!/bin/sh\nulimit -n {LIMIT}\nexec {NORN} "$@"\n')
    program.chmod(0o755)
    broker = Broker(tmp_path)
    broker.binary = program
    with broker:
        yield broker


def topic(broker, *words):
    done = norn("topic", *words, "-b", broker.bootstrap, timeout=120)
    assert done.returncode == 0, done.stderr


def write(broker, records):
    errors = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "enable.idempotence": True, "batch.num.messages": 1, "log_level": 0})
    for partition, value in records:
        producer.produce("t", value, partition=partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(120) == 0 and not any(errors), errors


def assert_reads(broker, records):
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "g", "enable.auto.commit": False, "fetch.wait.max.ms": 50})
    consumer.assign([TopicPartition("t", partition, 0) for partition in {partition for partition, _ in records}])
    read = []

    def has_all():
        read.extend((message.partition(), message.value()) for message in consumer.consume(1000, 0.1) if not message.error())
        return len(read) >= len(records)

    wait_for(has_all)
    consumer.close()
    assert sorted(read) == sorted(records)


def metric(broker, name):
    found = re.search(rf"^{name}{{.*}} (\d+)$", broker.metrics_page(), re.M)
    assert found, name
    return int(found[1])


def test_a_limit_that_is_too_low_for_a_startup_is_an_error(tmp_path):
    command = ["sh", "-c", 'ulimit -n 16 && exec "$@"', "sh", NORN, "serve", *Broker(tmp_path).flags()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=30)
    assert done.returncode == 1
    assert "(ulimit -n) is 16, and this node needs at least 64" in done.stderr


def test_more_partitions_than_descriptors_are_written_and_read_after_a_kill_and_a_stop(limited):
    topic(limited, "create", "t", "-p", str(COUNT))
    records = [(n % COUNT, b"record %d" % n) for n in range(2 * COUNT)]
    write(limited, records)
    wait_for(lambda: metric(limited, "norn_log_file_reopens_total") > 0 and metric(limited, "norn_log_file_write_backs_total") > 0)
    assert metric(limited, "norn_log_open_files") <= CACHED
    limited.kill()
    limited.start()
    assert_reads(limited, records)
    assert limited.stop() == 0 and "ERROR" not in limited.log(), limited.log()
    limited.start()
    limited.wait_for_log("the last shutdown was clean")
    assert_reads(limited, records)


def test_more_segments_than_descriptors_roll_and_are_read_and_removed(limited):
    topic(limited, "create", "t", "--config", "internal.segment.bytes=256")
    records = [(0, b"%0150d" % n) for n in range(COUNT)]
    write(limited, records)
    log = pathlib.Path(limited.settings["log.dirs"], "t-0")
    assert len(list(log.glob("*.log"))) == COUNT
    assert limited.stop() == 0
    limited.start()
    assert_reads(limited, records)
    topic(limited, "trim", "t", "-p", "0", "--before", str(COUNT - 1))
    wait_for(lambda: len(list(log.glob("*.log"))) == 1)
    wait_for(lambda: limited.open_segments("t") <= 1)
    # The consumer has made the broker create the offsets topic, whose files may be open too.
    wait_for(lambda: metric(limited, "norn_log_open_files") == limited.open_segments("t") + limited.open_segments("__consumer_offsets"))
    wait_for(lambda: limited.get("/healthz") == (200, "ok\n"))
