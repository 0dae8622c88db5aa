"""Tests that a client which reads one byte per second does not delay others, and takes bounded memory."""

import socket
import statistics
import threading
import time

import confluent_kafka
import pytest
from load import create_topics
from raw_requests import fetch_all
from waiting import wait_for

pytestmark = pytest.mark.usefixtures("without_stacks")

RECORDS = 300
SLOW_READERS = 3
GROWTH_MAX = 100 << 20


class ByteASecond:
    """Repeatedly requests much more data than a socket buffers, and reads one byte per second."""

    def __init__(self, port, topic):
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self.socket.connect(("127.0.0.1", port))
        for n in range(50):
            self.socket.sendall(fetch_all(topic, n))
        self.taken, self.done = 0, threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.done.wait(1):
            self.taken += len(self.socket.recv(1))

    def stop(self):
        self.done.set()
        self.thread.join()
        self.socket.close()


def round_trips(bootstrap, topic):
    """The latencies from produce to consume of consecutive records, in seconds, with acks=all."""
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "linger.ms": 0, "acks": "all"})
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": "quick", "enable.auto.commit": False})
    _, end = consumer.get_watermark_offsets(confluent_kafka.TopicPartition(topic, 0), 20)
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, end)])
    took = []
    for n in range(RECORDS + 20):
        began = time.monotonic()
        producer.produce(topic, str(n))
        assert producer.flush(20) == 0
        message = consumer.poll(20)
        assert message is not None and message.error() is None and message.value() == str(n).encode()
        took.append(time.monotonic() - began)
    consumer.close()
    return sorted(took[20:])


@pytest.mark.timed
def test_a_client_that_reads_a_byte_per_second_delays_no_other(broker):
    create_topics(broker.bootstrap, "large", "quick", partitions=1)
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap, "linger.ms": 5})
    for _ in range(4000):
        producer.produce("large", bytes(16 << 10))
        producer.poll(0)
    assert producer.flush(60) == 0
    alone, before = round_trips(broker.bootstrap, "quick"), broker.rss()
    slow = [ByteASecond(broker.port, "large") for _ in range(SLOW_READERS)]
    wait_for(lambda: all(client.taken >= 2 for client in slow))
    # Both topics: the same partition that the slow ones read, and another.
    beside = [round_trips(broker.bootstrap, topic) for topic in ("quick", "large")]
    grown = broker.rss() - before
    assert all(client.thread.is_alive() for client in slow), "the slow clients still read"
    for client in slow:
        client.stop()
    p99 = [took[int(len(took) * 0.99)] * 1000 for took in (alone, *beside)]
    medians = [statistics.median(took) * 1000 for took in (alone, *beside)]
    print(f"round trip alone, beside, beside on the same partition: p50 {[round(m, 2) for m in medians]} ms, "
          f"p99 {[round(p, 2) for p in p99]} ms; memory grew by {grown >> 10} KiB")
    # Generous, since the machine does other things too; what waits for a slow client waits for seconds.
    assert max(medians[1:]) <= max(5 * medians[0], 20)
    assert max(p99[1:]) <= max(5 * p99[0], 200)
    assert grown <= GROWTH_MAX
