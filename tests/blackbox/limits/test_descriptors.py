"""Tests of a broker without free file descriptors: open partitions remain available, and the log names the limit."""

import os
import pathlib
import resource
import socket
import subprocess
import threading
import time
import urllib.request

import confluent_kafka
from broker import NORN
from descriptors import SEGMENT, idle_client, limit
from waiting import wait_for


def taken(broker):
    return len(os.listdir(f"/proc/{broker.process.pid}/fd"))


def segments(broker, topic):
    return len(list(pathlib.Path(broker.settings["log.dirs"], f"{topic}-0").glob("*.log")))


def health(broker):
    with urllib.request.urlopen(f"http://127.0.0.1:{broker.http}/healthz", timeout=10) as answer:
        return answer.read().decode()


class Writer:
    """A producer whose connection exists before descriptors run out."""

    def __init__(self, broker, topic):
        self.topic, self.errors = topic, []
        norn = [NORN, "topic", "create", topic, "-p", "1", "-c", f"segment.bytes={SEGMENT}", "-b", broker.bootstrap]
        subprocess.run(norn, check=True, timeout=30, capture_output=True)
        self.producer = confluent_kafka.Producer(
            {"bootstrap.servers": broker.bootstrap, "acks": "all", "message.timeout.ms": 20000, "linger.ms": 5, "log_level": 0}
        )
        self.write(1)
        assert not self.errors, self.errors

    def write(self, count):
        for _ in range(count):
            self.producer.produce(self.topic, b"x" * 1000, on_delivery=self.delivered)
            self.producer.poll(0)
        self.producer.flush(30)

    def delivered(self, error, _message):
        if error is not None:
            self.errors.append(str(error))


def test_the_soft_limit_is_raised_to_the_hard_one(tmp_path, broker):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    broker.stop()
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(256, hard), hard))
        broker.start()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE) == (hard, hard)
    broker.wait_for_log(f"up to {hard} open files")


def test_idle_connections_leave_descriptors_for_new_segments(broker):
    writer = Writer(broker, "rolls")
    limit(broker, 160)
    ports = 140 * [broker.port] + 30 * [broker.http]
    idle = [idle_client(port) if port == broker.port else socket.create_connection(("127.0.0.1", port), 5) for port in ports]
    broker.wait_for_log("acceptor: could not accept connections")
    time.sleep(1)
    assert taken(broker) < 160
    writer.write(5 * SEGMENT // 1000)
    assert not writer.errors, (writer.errors[:3], broker.log())
    assert segments(broker, "rolls") >= 5
    broker.wait_for_log("(ulimit -n)")
    assert "offline" not in broker.log()
    assert broker.log().count("could not accept ") < 5, "each failure is a line"
    for connection in idle:
        connection.close()
    wait_for(broker.answers)
    wait_for(lambda: health(broker) == "ok\n")


def test_a_log_waits_for_a_descriptor_for_its_next_segment(broker):
    writer = Writer(broker, "waits")
    limit(broker, taken(broker) - 1)
    writing = threading.Thread(target=writer.write, args=[2 * SEGMENT // 1000], daemon=True)
    writing.start()
    time.sleep(2)
    broker.wait_for_log("waiting to open files")
    assert writing.is_alive(), broker.log()
    limit(broker, 1024)
    writing.join(30)
    assert not writing.is_alive() and not writer.errors, (writer.errors[:3], broker.log())
    assert segments(broker, "waits") >= 2
    assert "offline" not in broker.log()


def test_many_logs_close_cleanly_with_few_descriptors_left(broker):
    create = [NORN, "topic", "create", "many", "-p", "200", "-b", broker.bootstrap]
    subprocess.run(create, check=True, capture_output=True, timeout=30)
    limit(broker, taken(broker) + 20)
    assert broker.stop() == 0, broker.log()
    assert "clean shutdown" in broker.log()
