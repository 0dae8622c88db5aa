"""What a broker says of itself while it starts, and what a start and a stop do to the clients that wait for it."""

import os
import signal
import urllib.error

import confluent_kafka
import pytest
from broker import Broker, free_port, get
from confluent_kafka.admin import AdminClient, NewTopic
from load import create_topics
from waiting import wait_for


def ask(broker, path):
    try:
        return get(f"127.0.0.1:{broker.http}", path, 5)
    except urllib.error.URLError:
        return None, ""


def wait_for_page(broker, path, wanted):
    wait_for(lambda: ask(broker, path) == wanted)


@pytest.fixture
def waiting(tmp_path):
    """A broker whose start waits: opening a log waits until somebody writes into a file of it."""
    broker = Broker(tmp_path).start()
    admin = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    admin.create_topics([NewTopic("orders", 1)])["orders"].result(20)
    produce(broker, 10)
    broker.kill()
    start = tmp_path / "data" / "orders-0" / "log-start-offset-checkpoint"
    os.mkfifo(start)

    def release():
        """Lets the start go on: the file turns out to be empty, and the log to begin at 0."""
        os.close(os.open(start, os.O_WRONLY))
        start.unlink()

    broker.release = release
    broker.launch()
    yield broker
    if broker.alive():
        broker.kill()


def produce(broker, count):
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap, "acks": "all", "log_level": 0})
    for n in range(count):
        producer.produce("orders", str(n))
    assert producer.flush(20) == 0


def end(broker):
    reader = confluent_kafka.Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "g", "log_level": 0})
    try:
        return reader.get_watermark_offsets(confluent_kafka.TopicPartition("orders", 0), 20)[1]
    finally:
        reader.close()


def test_a_start_that_waits_is_alive_not_ready_and_says_what_it_waits_for(waiting):
    wait_for_page(waiting, "/readyz", (503, "starting: opening the partitions\n"))
    assert ask(waiting, "/healthz") == (200, "ok\n")
    assert not waiting.answers(2), "clients are refused, and come again"
    waiting.wait_for_log("still starting: opening the partitions")
    waiting.release()
    wait_for_page(waiting, "/readyz", (200, "ready\n"))
    assert waiting.answers() and end(waiting) == 10
    assert waiting.stop() == 0, waiting.log()


def test_a_start_that_waits_can_be_stopped_and_never_serves(waiting):
    """A log that is not open has not been compared with other replicas, so the broker must not listen or be unfenced."""
    wait_for_page(waiting, "/readyz", (503, "starting: opening the partitions\n"))
    waiting.process.send_signal(signal.SIGTERM)
    assert waiting.process.wait(10) == 0, waiting.log()
    assert "the shutdown signal cancelled the startup" in waiting.log()
    assert "broker started" not in waiting.log() and f"kafka {waiting.bootstrap}" not in waiting.log()


def test_a_restart_of_either_kind_serves_from_its_first_answer_on(tmp_path):
    broker = Broker(tmp_path).start()
    create_topics(broker.bootstrap, "orders", partitions=1)
    produce(broker, 10)
    for ending in (Broker.stop, Broker.kill, Broker.kill, Broker.stop):
        ending(broker)
        broker.launch()
        wait_for(broker.answers)
        assert ask(broker, "/readyz") == (200, "ready\n")
        admin = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})
        [node] = admin.list_topics(timeout=10).brokers.values()
        assert (node.id, node.port) == (1, broker.port)
        produce(broker, 10)
    assert end(broker) == 50
    assert broker.stop() == 0, broker.log()


def test_clients_are_told_the_endpoints_of_the_listener_that_they_came_by(tmp_path):
    broker = Broker(tmp_path)
    inside, outside = broker.port, free_port()
    broker.settings |= {
        "listeners": f"PLAINTEXT://127.0.0.1:{inside},OUTSIDE://127.0.0.1:{outside}",
        "advertised.listeners": f"PLAINTEXT://127.0.0.1:{inside},OUTSIDE://localhost:{outside}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,OUTSIDE:PLAINTEXT",
    }
    broker.start()
    for host, port in [("127.0.0.1", inside), ("localhost", outside)]:
        admin = AdminClient({"bootstrap.servers": f"127.0.0.1:{port}", "log_level": 0})
        [node] = admin.list_topics(timeout=10).brokers.values()
        assert (node.host, node.port) == (host, port)
        described = admin.describe_cluster().result(10)
        assert [(node.host, node.port) for node in described.nodes] == [(host, port)]
    assert broker.stop() == 0, broker.log()
