"""Client quotas with real clients. A busy machine only makes a client slower, so the tests bound rates from above, and wait for progress."""

import contextlib
import functools
import re
import time
from concurrent.futures import ThreadPoolExecutor

import kafka
import pytest
from acl_server import Connection, batch, codes
from broker import Broker, Cluster, norn, wait_until_healthy
from commands import kafka_tool
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from profiles import AUTO_CREATE
from secured_broker import SecuredBroker
from waiting import wait_for

TIMEOUT_S = 120
RATE = 200_000
RECORD = 10_000
# Three seconds of the quota.
RECORDS = 60


@pytest.fixture
def node(tmp_path):
    """Its clients save up one second of their quota."""
    with Broker(tmp_path / "quotas", quota__window__num=1, **AUTO_CREATE) as running:
        yield running


def succeeds(ran):
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def limit(address, client_id, quota):
    succeeds(norn("quota", "set", "--client-id", client_id, quota, "-b", address))


def settings_of(node, client_id):
    return {"bootstrap.servers": node.bootstrap, "log_level": 0, "client.id": client_id}


def metric(node, name):
    found = re.search(rf"^{re.escape(name)} (\S+)$", node.metrics_page(), re.MULTILINE)
    return float(found[1]) if found else 0


def throttled(node, quota):
    return metric(node, f'norn_quota_throttled_total{{quota="{quota}"}}')


def send(settings, topic, count, partition=0):
    """Sends each record in a request of its own, without waiting for responses. Returns the producer, whose socket may still have some."""
    producer = Producer({**settings, "batch.num.messages": 1, "linger.ms": 0})
    for _ in range(count):
        producer.produce(topic, bytes(RECORD), partition=partition)
    assert producer.flush(TIMEOUT_S) == 0
    return producer


def assert_within_quota(began, records, free=1):
    """A client that was idle has saved up a second of its quota. The last `free` records need not be paid yet."""
    assert (records - free) * RECORD <= RATE * (time.monotonic() - began + 1)


@pytest.mark.parametrize(("acks", "connections"), [("all", 1), ("0", 1), ("0", 4)])
def test_producers_get_their_rate_together(node, acks, connections):
    name = f"acks-{acks}-by-{connections}"
    limit(node.bootstrap, name, f"producer_byte_rate={RATE}")
    settings, began = {**settings_of(node, name), "acks": acks}, time.monotonic()
    with ThreadPoolExecutor(connections) as pool:
        producers = list(pool.map(lambda _: send(settings, name, RECORDS // connections), range(connections)))
    wait_for(lambda: metric(node, f'norn_topic_records_in_total{{topic="{name}"}}') == RECORDS)
    assert_within_quota(began, RECORDS)
    assert len(producers) == connections


def test_a_throttled_producer_is_counted(node):
    limit(node.bootstrap, "counted", f"producer_byte_rate={RECORD // 2}")
    before = throttled(node, "producer_byte_rate")
    # One record exceeds the saved second, however slow the client is.
    send(settings_of(node, "counted"), "counted", 1)
    wait_for(lambda: throttled(node, "producer_byte_rate") > before)


@functools.cache
def batch_of(size):
    """Python's CRC is so slow that, on a busy machine, a pause could end before a test has filled the sockets."""
    return batch(bytes(size))


def produce(connection, name, size, acks=-1):
    """`name` is that of the client and of the topic."""
    data = [{"name": name, "partition_data": [{"index": 0, "records": batch_of(size)}]}]
    connection.send("Produce", 9, name, acks=acks, timeout_ms=30_000, topic_data=data)


def throttle_ms(connection, name, size):
    produce(connection, name, size)
    response = connection.receive("Produce", 9)
    assert not codes(response)
    return response["throttle_time_ms"]


@pytest.mark.parametrize("job_stays", [False, True])
def test_a_small_producer_does_not_pay_for_the_large_request_of_another(node, job_stays):
    name = f"debt-{job_stays}"
    succeeds(norn("topic", "create", name, "-b", node.bootstrap))
    limit(node.bootstrap, name, "producer_byte_rate=2000")
    with Connection(node.port) as producer, contextlib.ExitStack() as jobs:
        assert throttle_ms(jobs.enter_context(Connection(node.port)), name, 900_000) > 400_000
        if not job_stays:
            jobs.close()
        assert throttle_ms(producer, name, 1) <= 1000
        if not job_stays:
            wait_for(lambda: throttle_ms(producer, name, 1) < 500)


@pytest.mark.timed
@pytest.mark.parametrize(("acks", "appended"), [(-1, 1), (0, 2)])
def test_a_paused_produce_is_dropped_if_its_client_has_gone_and_will_send_it_again(tmp_path, acks, appended):
    with Broker(tmp_path) as node:
        succeeds(norn("topic", "create", "gone", "-b", node.bootstrap))
        limit(node.bootstrap, "gone", f"producer_byte_rate={RECORD}")
        with Connection(node.port) as producer:
            assert throttle_ms(producer, "gone", 3 * RECORD) > 0
            produce(producer, "gone", RECORD, acks)
        wait_for(lambda: metric(node, 'norn_open_connections{listener="PLAINTEXT",transport="plaintext"}') == 0)
        wait_for(lambda: metric(node, 'norn_topic_records_in_total{topic="gone"}') >= appended)
        assert metric(node, 'norn_topic_records_in_total{topic="gone"}') == appended


def test_a_close_is_seen_behind_requests_that_fill_the_sockets(tmp_path):
    size = 50 * RECORD
    with Broker(tmp_path) as node:
        succeeds(norn("topic", "create", "gone", "-b", node.bootstrap))
        limit(node.bootstrap, "gone", f"producer_byte_rate={size // 8}")
        with Connection(node.port) as producer:
            # The second request is paused, and still gets its whole response.
            assert throttle_ms(producer, "gone", size) > 0 and throttle_ms(producer, "gone", size) > 0
            producer.socket.settimeout(0.2)
            with contextlib.suppress(TimeoutError):
                for _ in range(100):
                    produce(producer, "gone", size)
        node.wait_for_log("those records are not appended")
        wait_for(lambda: metric(node, 'norn_topic_records_in_total{topic="gone"}') == 2)


def test_a_client_of_kafka_0_9_is_slowed_although_it_does_not_wait(node):
    limit(node.bootstrap, "old", f"producer_byte_rate={RATE}")
    began = time.monotonic()
    with contextlib.closing(kafka.KafkaProducer(bootstrap_servers=node.bootstrap, client_id="old", api_version=(0, 9), acks=1)) as producer:
        offsets = [producer.send("old", bytes(RECORD)).get(TIMEOUT_S).offset for _ in range(RECORDS)]
    assert offsets == list(range(RECORDS))
    assert_within_quota(began, RECORDS)


def read(settings, topic, partitions, count):
    with contextlib.closing(Consumer({**settings, "group.id": "none", "enable.auto.commit": False})) as consumer:
        consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
        assert [record.error() for record in consumer.consume(count, TIMEOUT_S)] == [None] * count


def test_consumers_get_their_rate_together(node):
    send(settings_of(node, "free"), "read", RECORDS // 2)
    limit(node.bootstrap, "readers", f"consumer_byte_rate={RATE}")
    began = time.monotonic()
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda _: read(settings_of(node, "readers"), "read", 1, RECORDS // 2), range(3)))
    # All three may take the saved second with their last requests, and pay afterwards.
    assert_within_quota(began, 3 * RECORDS // 2, free=2 * RATE // RECORD)


def test_a_consumer_whose_quota_is_below_a_batch_reads_all_partitions(node):
    succeeds(norn("topic", "create", "slow", "--partitions", "3", "-b", node.bootstrap))
    for partition in range(3):
        send(settings_of(node, "free"), "slow", 1, partition)
    limit(node.bootstrap, "slow", f"consumer_byte_rate={RECORD * 9 // 10}")
    before, began = throttled(node, "consumer_byte_rate"), time.monotonic()
    read(settings_of(node, "slow"), "slow", 3, 3)
    assert time.monotonic() - began > 1
    wait_for(lambda: throttled(node, "consumer_byte_rate") > before)


def test_a_users_quota_covers_all_client_ids_and_no_other_user(tmp_path):
    users = {"alice": "secret-a", "bob": "secret-b"}
    with SecuredBroker(tmp_path, "SASL_PLAINTEXT", authorizer=False, plain_users=users, quota__window__num=1) as broker:
        succeeds(broker.norn("quota", "set", "--user", "alice", f"producer_byte_rate={RATE}"))
        alice, bob = (broker.librdkafka(broker.security.login(user, password, "PLAIN")) for user, password in users.items())
        succeeds(broker.norn("topic", "create", "shared"))
        send(bob, "shared", RECORDS)
        assert throttled(broker, "producer_byte_rate") == 0
        began = time.monotonic()
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda number: send({**alice, "client.id": str(number)}, "shared", RECORDS // 3), range(3)))
        assert_within_quota(began, RECORDS)


def test_the_mutation_rate_holds_for_the_whole_cluster_and_outlasts_its_controller(tmp_path):
    def create(address, topic):
        admin = AdminClient({"bootstrap.servers": address, "client.id": "maker", "log_level": 0})
        # Through Metadata, since its version of CreateTopics is only delayed.
        return admin.list_topics(topic, TIMEOUT_S).topics[topic].error

    with Cluster(3, tmp_path, **AUTO_CREATE) as cluster:
        wait_until_healthy(cluster.bootstrap)
        limit(cluster.bootstrap, "maker", "controller_mutation_rate=0.0001")
        for node in cluster.nodes:
            wait_for(lambda node=node: "maker" in succeeds(norn("quota", "list", "-b", node.bootstrap)))
        wait_for(lambda: create(cluster.bootstrap, "first") is None)
        errors = [create(node.bootstrap, f"t{node.id}") for node in cluster.nodes]
        assert [error and error.code() for error in errors] == [KafkaError.LEADER_NOT_AVAILABLE] * 3
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
        admin.create_topics([NewTopic("of-another")])["of-another"].result(TIMEOUT_S)
        cluster.nodes[int(cluster.nodes[0].metric("kafka_server_raftmetrics_current_leader")) - 1].kill()
        survivor = next(node for node in cluster.nodes if node.process.poll() is None)
        assert "maker" in succeeds(norn("quota", "list", "-b", survivor.bootstrap))


@pytest.mark.kafka_tools
def test_kafkas_tool_alters_and_describes_quotas(broker):
    def tool(*args):
        return kafka_tool("kafka.admin.ConfigCommand", broker.bootstrap, *args).stdout

    entity = ["--entity-type", "users", "--entity-name", "alice", "--entity-type", "clients", "--entity-default"]
    tool("--alter", "--add-config", "producer_byte_rate=1024,request_percentage=12.5", *entity)
    tool("--alter", "--delete-config", "producer_byte_rate", *entity)
    described = tool("--describe", "--entity-type", "users", "--entity-type", "clients")
    assert described.strip() == "Quota configs for user-principal 'alice', the default client-id are request_percentage=12.5"
    tool("--alter", "--add-config", "connection_creation_rate=100", "--ip", "127.0.0.9")
    assert "ip '127.0.0.9' are connection_creation_rate=100.0" in tool("--describe", "--entity-type", "ips")
