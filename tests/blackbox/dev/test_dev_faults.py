"""The effect of each fault of `norn dev`, and the guards of its control port."""

import contextlib
import http.client
import json
import socket
import struct
import time
from collections import namedtuple
from concurrent.futures import ThreadPoolExecutor

import pytest
from broker import norn
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from dev_cluster import DevCluster
from kafka.record.default_records import DefaultRecordBatchBuilder
from raw_requests import API_VERSIONS, PRODUCE, head, sized, text
from waiting import TIMEOUT_S, wait_for

TOPIC = "orders"
FIND_COORDINATOR = 10
ADD_OFFSETS_TO_TXN = 25
END_TXN = 26
NOT_ENOUGH_REPLICAS = 19
INVALID_TXN_STATE = 48
# Such a fault lasts until the test lifts it.
LONG_MS = 600_000
WAIT = f"wait={int(TIMEOUT_S)}"
GROUPS = {
    "eager": {"heartbeat.interval.ms": 300},
    "cooperative": {"heartbeat.interval.ms": 300, "partition.assignment.strategy": "cooperative-sticky"},
    "kip-848": {"group.protocol": "consumer"},
}

Produced = namedtuple("Produced", "error offset append_time throttle_ms")


class Dev(DevCluster):
    def http(self, method, path, body=None, headers=None):
        with contextlib.closing(http.client.HTTPConnection(self.url.removeprefix("http://"), timeout=2 * TIMEOUT_S)) as connection:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return response.status, json.load(response)

    def arm(self, fault, **fields):
        status, armed = self.control("/faults", {"fault": fault, **fields})
        assert status == 200, armed
        return f"/faults/{armed['id']}"

    def until(self, state, fault, method="GET"):
        _, shown = self.http(method, f"{fault}?{WAIT}&until={state}")
        assert shown["state"] == state, shown

    def heal(self, fault):
        self.until("healed", fault, "DELETE")

    def node(self, node):
        return self.control("/cluster")[1]["nodes"][node - 1]

    def connect(self, node=1):
        host, port = self.node(node)["address"].rsplit(":", 1)
        return socket.create_connection((host, int(port)), TIMEOUT_S)

    def call(self, request, node=1):
        """The body of the response, which is empty if the connection closes first."""
        with self.connect(node) as connection, connection.makefile("rb") as responses:
            connection.sendall(request)
            return responses.read(int.from_bytes(responses.read(4), "big"))[4:]

    def produce(self, node=1, **options):
        body = self.call(produce_request(**options), node)
        return Produced(*struct.unpack(">hqqi", body[-22:])) if body else None

    def leader(self):
        admin = AdminClient({"bootstrap.servers": self.address})
        return admin.list_topics(TOPIC, TIMEOUT_S).topics[TOPIC].partitions[0].leader

    def append(self, **options):
        """Writes a record to whichever node leads, and returns its offset."""
        def offsets():
            nodes = self.control("/cluster")[1]["nodes"]
            outcomes = (self.produce(node["id"], **options) for node in nodes)
            return next(([outcome.offset] for outcome in outcomes if outcome and not outcome.error), None)

        return wait_for(offsets)[0]


def produce_request(acks=-1, partition=0, client="c", sequence=None, transactional_id=None):
    producer = (-1, -1, -1) if sequence is None else (7, 0, sequence)
    builder = DefaultRecordBatchBuilder(2, 0, False, *producer, 1 << 20)
    builder.append(0, int(time.time() * 1000), None, b"record", [])
    records = struct.pack(">ii", 1, partition) + sized(bytes(builder.build()))
    transaction = text(transactional_id) if transactional_id else struct.pack(">h", -1)
    return sized(head(PRODUCE, 3, client=client) + transaction + struct.pack(">hii", acks, 30_000, 1) + text(TOPIC) + records)


def receive(connection):
    """The next response, which is empty if the connection closes first."""
    def read(size):
        data = b""
        while len(data) < size and (part := connection.recv(size - len(data))):
            data += part
        return data

    return read(int.from_bytes(read(4), "big"))


def produce_error(connection):
    return Produced(*struct.unpack(">hqqi", receive(connection)[-22:])).error


@contextlib.contextmanager
def cluster(directory, nodes):
    """A cluster with one record in partition 0, which shows that its leader is ready."""
    with Dev(directory, "--nodes", nodes, "--topic", f"{TOPIC}:2") as dev:
        assert dev.append() == 0
        yield dev


@pytest.fixture
def one(tmp_path):
    with cluster(tmp_path, 1) as dev:
        yield dev


@pytest.fixture
def three(tmp_path):
    with cluster(tmp_path, 3) as dev:
        yield dev


def consumer_of(dev, settings):
    common = {"bootstrap.servers": dev.address, "group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    return contextlib.closing(Consumer(common | settings))


def next_record(consumer):
    return wait_for(lambda: consumer.poll(0.1), lambda record: record is not None and not record.error())


def test_a_response_is_lost_after_the_counted_requests_and_its_record_stays(one):
    fault = one.arm("lose-response", after=1, client="c")
    assert one.produce(partition=9).error
    assert one.produce(client="other").offset == 1
    assert one.produce().offset == 2
    assert one.produce() is None
    assert one.produce().offset == 4
    one.until("healed", fault)
    assert [struck["fault"] for struck in one.stop()["faults"]] == ["lose-response"]


def test_a_disarmed_fault_does_not_strike(one):
    assert one.http("DELETE", one.arm("lose-response"))[1]["state"] == "cancelled"
    assert one.produce().offset == 1


def test_too_few_replicas_reject_only_records_with_acks_all(one):
    fault = one.arm("too-few-replicas", duration_ms=LONG_MS)
    assert one.produce().error == NOT_ENOUGH_REPLICAS
    assert one.produce(acks=1).offset == 1
    one.heal(fault)
    assert one.produce().offset == 2


def test_no_batch_overtakes_one_that_found_too_few_replicas(one):
    fault = one.arm("too-few-replicas", duration_ms=LONG_MS)
    with one.connect() as connection, connection.makefile("rb") as responses:
        def send(sequence):
            connection.sendall(produce_request(sequence=sequence))
            body = responses.read(int.from_bytes(responses.read(4), "big"))
            return Produced(*struct.unpack(">hqqi", body[-22:]))

        assert send(0).error == NOT_ENOUGH_REPLICAS
        one.heal(fault)
        assert [send(sequence).error for sequence in [1, 2]] == [NOT_ENOUGH_REPLICAS] * 2
        assert [send(sequence).offset for sequence in [0, 1, 2]] == [1, 2, 3]


def test_responses_keep_their_order_among_rejected_and_unanswered_requests(one):
    one.arm("too-few-replicas", duration_ms=LONG_MS)
    with one.connect() as connection, connection.makefile("rb") as responses:
        connection.sendall(b"".join(produce_request(acks) for acks in [0, 1, -1] * 200))
        bodies = [responses.read(int.from_bytes(responses.read(4), "big")) for _ in range(400)]
    assert [int.from_bytes(body[-22:-20], "big") for body in bodies] == [0, NOT_ENOUGH_REPLICAS] * 200


def test_slow_responses_take_their_delay(one):
    one.arm("slow-responses", delay_ms=300, duration_ms=LONG_MS)
    began = time.monotonic()
    assert one.produce().offset == 1
    assert time.monotonic() - began >= 0.3


def test_a_throttled_response_has_its_throttle_time(one):
    fault = one.arm("throttle", delay_ms=123, duration_ms=LONG_MS)
    assert one.produce().throttle_ms == 123
    one.heal(fault)
    assert one.produce().throttle_ms == 0


@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_a_stopped_or_killed_node_refuses_connections_and_returns_with_its_records(tmp_path, nodes):
    with cluster(tmp_path, nodes) as dev:
        for written, kind in enumerate(["restart-node", "kill-node"], 1):
            pid = dev.node(nodes)["pid"]
            fault = dev.arm(kind, node=nodes, duration_ms=LONG_MS)
            dev.until("struck", fault)
            with pytest.raises(ConnectionRefusedError):
                dev.connect(nodes)
            dev.heal(fault)
            assert dev.node(nodes)["pid"] not in (pid, None)
            assert dev.append() >= written


def test_a_frozen_node_responds_only_after_it_thaws(one):
    fault = one.arm("freeze-node", duration_ms=LONG_MS)
    one.until("struck", fault)
    with one.connect() as connection:
        connection.sendall(sized(head(API_VERSIONS, 0)))
        connection.settimeout(0.3)
        with pytest.raises(TimeoutError):
            connection.recv(1)
        one.heal(fault)
        connection.settimeout(TIMEOUT_S)
        assert connection.recv(1)


def test_a_killed_leader_loses_a_record_with_acks_1_and_acknowledges_none_with_acks_all(three):
    leader = three.leader()
    fault = three.arm("kill-leader")
    assert three.produce(leader, acks=1).offset == 1
    three.until("healed", fault)
    assert three.append() == 1

    leader = three.leader()
    fault = three.arm("kill-leader")
    outcome = three.produce(leader)
    assert outcome is None or outcome.error
    three.until("healed", fault)


def test_leaders_and_coordinators_move(three):
    def coordinator():
        request = sized(head(FIND_COORDINATOR, 0) + text("g"))
        return wait_for(lambda: struct.unpack_from(">hi", three.call(request)), lambda found: found[0] == 0)[1]

    former_leader = three.leader()
    three.until("healed", three.arm("move-leader"))
    wait_for(lambda: three.leader() != former_leader)

    former_coordinator = coordinator()
    three.until("healed", three.arm("move-coordinator"))
    wait_for(lambda: coordinator() != former_coordinator)


def test_no_response_stays_delayed_while_leaders_change_again(three):
    three.until("healed", three.arm("move-leader"))
    slow = three.arm("slow-responses", request="Produce", delay_ms=LONG_MS, duration_ms=LONG_MS)
    with three.connect() as connection:
        connection.sendall(produce_request(acks=1))
        three.until("struck", slow)
        outage = three.arm("kill-node", node=2, duration_ms=LONG_MS)
        assert connection.recv(1)

    # A new delay strikes once the delays have resumed, although the node is still down.
    three.until("struck", outage)
    three.until("struck", three.arm("throttle", duration_ms=LONG_MS))
    with three.connect() as connection:
        connection.sendall(sized(head(API_VERSIONS, 0)))
        connection.settimeout(0.3)
        with pytest.raises(TimeoutError):
            connection.recv(1)


@pytest.mark.parametrize("group", GROUPS)
@pytest.mark.parametrize("kind", ["rebalance", "expire-member"])
def test_a_member_loses_partitions_before_it_has_read_all_and_gets_them_back(one, kind, group):
    for partition in [0, 1, 1]:
        one.append(partition=partition)
    fault = one.arm(kind, request="Fetch")
    read = set()
    revoked = []
    with consumer_of(one, GROUPS[group]) as consumer:
        consumer.subscribe([TOPIC], on_revoke=lambda _, partitions: revoked.extend(partitions))
        while len(read) < 4:
            record = next_record(consumer)
            read.add((record.partition(), record.offset()))
        assert revoked
        one.until("healed", fault)


@pytest.mark.parametrize("group", ["eager", "kip-848"])
def test_a_member_that_expires_at_its_commit_cannot_commit(one, group):
    one.arm("expire-member", request="OffsetCommit", group="g")
    with consumer_of(one, GROUPS[group]) as consumer:
        consumer.subscribe([TOPIC])
        record = next_record(consumer)
        with pytest.raises(KafkaException, match="UNKNOWN_MEMBER_ID"):
            consumer.commit(record, asynchronous=False)


def test_a_commit_that_fails_for_the_application_has_taken_effect(one):
    one.arm("expire-after-commit")
    with consumer_of(one, {}) as consumer:
        consumer.subscribe([TOPIC])
        record = next_record(consumer)
        with pytest.raises(KafkaException):
            consumer.commit(record, asynchronous=False)
        assert consumer.committed([TopicPartition(TOPIC, 0)], TIMEOUT_S)[0].offset == 1


def test_a_sudden_rebalance_strikes_where_sessions_must_be_long(tmp_path):
    with Dev(tmp_path, "--topic", TOPIC, "--set", "group.min.session.timeout.ms=20000") as dev:
        dev.append()
        fault = dev.arm("rebalance", request="Fetch", sudden=True)
        revoked = []
        with consumer_of(dev, GROUPS["eager"]) as consumer:
            consumer.subscribe([TOPIC], on_revoke=lambda _, partitions: revoked.extend(partitions))
            wait_for(lambda: consumer.poll(0.1), lambda _: revoked)
            dev.until("healed", fault)


def test_the_report_names_the_faults_that_did_not_strike(tmp_path):
    with Dev(tmp_path, "--nodes", 2) as dev:
        assert dev.control(f"/faults?{WAIT}", {"fault": "move-leader"})[1]["state"] == "failed"
        dev.arm("rebalance")
        dev.http("DELETE", dev.arm("lose-response"))
        assert [fault["fault"] for fault in dev.stop()["missedFaults"]] == ["move-leader", "rebalance"]


def test_a_failed_transaction_requires_an_abort_and_the_next_one_commits(one):
    producer = Producer({"bootstrap.servers": one.address, "transactional.id": "t"})
    producer.init_transactions(TIMEOUT_S)

    def transact(value):
        producer.begin_transaction()
        producer.produce(TOPIC, value, partition=1)
        producer.commit_transaction(TIMEOUT_S)

    # The partition then knows the producer, and would refuse a skipped sequence.
    transact(b"earlier")
    fault = one.arm("fail-transaction")
    with pytest.raises(KafkaException) as raised:
        transact(b"failed")
    assert raised.value.args[0].txn_requires_abort() and raised.value.args[0].code() == KafkaError.UNKNOWN
    producer.abort_transaction(TIMEOUT_S)
    transact(b"committed")
    one.until("healed", fault)
    with consumer_of(one, {}) as consumer:
        consumer.assign([TopicPartition(TOPIC, 1, 0)])
        assert [next_record(consumer).value() for _ in range(2)] == [b"earlier", b"committed"]


def test_the_error_that_fails_a_transaction_waits_for_its_records_at_another_node(three):
    three.arm("fail-transaction")
    slow = three.arm("slow-responses", request="Produce", node=2, delay_ms=1000, duration_ms=LONG_MS)
    with three.connect(2) as other:
        began = time.monotonic()
        other.sendall(produce_request(transactional_id="t"))
        three.until("struck", slow)
        assert three.produce(1, transactional_id="t").error == INVALID_TXN_STATE
        assert time.monotonic() - began >= 1
        assert produce_error(other) == INVALID_TXN_STATE


@pytest.mark.parametrize("fault", [{"fault": "lose-response"}, {"fault": "too-few-replicas", "duration_ms": LONG_MS}])
def test_the_error_that_fails_a_transaction_is_lost_if_a_request_behind_it_needs_a_retry(one, fault):
    one.arm("fail-transaction")
    requests = produce_request(transactional_id="t") + produce_request()
    with one.connect() as connection:
        connection.sendall(requests)
        assert [produce_error(connection), produce_error(connection)] == [INVALID_TXN_STATE, 0]
        one.arm(**fault)
        connection.sendall(requests)
        assert not receive(connection)
    assert one.produce(transactional_id="t").error == INVALID_TXN_STATE


def test_after_a_fault_an_idle_connection_closes_only_between_added_offsets_and_the_end_of_their_transaction(one):
    producer = text("t") + struct.pack(">qh", 7, 0)
    add_offsets = sized(head(ADD_OFFSETS_TO_TXN, 0) + producer + text("g"))
    abort = sized(head(END_TXN, 0) + producer + struct.pack(">?", False))
    with one.connect() as ended, one.connect() as stalled:
        for connection, request in [(ended, add_offsets), (ended, abort), (stalled, add_offsets)]:
            connection.sendall(request)
            assert receive(connection)
        one.arm("throttle")
        assert not receive(stalled)
        ended.sendall(sized(head(API_VERSIONS, 0)))
        assert receive(ended)


def test_the_end_of_the_cluster_heals_a_lasting_fault(one):
    one.until("struck", one.arm("kill-node", duration_ms=LONG_MS))
    assert [fault["state"] for fault in one.stop()["faults"]] == ["healed"]


def test_a_bad_request_gets_an_error_that_says_what_to_do(one):
    for fault, advice in [
        ({"fault": "flood"}, "lose-response"),
        ({"fault": "throttle", "delay": 1}, "delay_ms"),
        ({"fault": "lose-response", "request": "Vote"}, "EndTxn"),
        ({"fault": "rebalance", "request": "Produce"}, "Heartbeat"),
        ({"fault": "rebalance", "duration_ms": 1}, "leave it out"),
        ({"fault": "kill-node", "node": 2}, "use one of [1]"),
        ({"fault": "kill-node", "after": 2}, "needs `request`"),
        ({"fault": "rebalance", "sudden": True}, "to be Fetch"),
        ({"fault": "too-few-replicas", "request": "Produce", "producers": "acks-one"}, "acks=all"),
        ({"fault": "kill-leader"}, "--nodes 3"),
        ({"fault": "throttle", "duration_ms": 2**64 - 1}, "at most 600000"),
    ]:
        status, refusal = one.control("/faults", fault)
        assert status == 400 and advice in refusal["error"], fault

    for method, path, body, expected in [
        ("POST", "/faults", "{", 400),
        ("POST", "/faults?wait=601", '{"fault": "throttle"}', 400),
        ("POST", "/faults", " " * (16 * 1024 + 1), 413),
        ("GET", "/faults/0", None, 404),
        ("GET", "/faults/%ff", None, 404),
        ("DELETE", "/faults/1", None, 404),
        ("GET", "/", None, 404),
        ("PUT", "/faults", None, 405),
    ]:
        status, refusal = one.http(method, path, body)
        assert status == expected and refusal["error"], path
    assert one.control("/faults") == (200, [])


def test_the_control_port_refuses_what_a_browser_sends_for_a_page(one):
    for headers in [{"Origin": "https://site.example"}, {"Origin": "null"}, {"Sec-Fetch-Site": "cross-site"}, {"Host": "site.example"}]:
        assert one.http("POST", "/faults", '{"fault": "kill-node"}', headers)[0] == 403
        assert one.http("GET", "/cluster", headers=headers)[0] == 403
    for headers in [{"Sec-Fetch-Site": "none"}, {"Host": "localhost:1"}, {"Host": "kafka"}, {"Host": "[::1]:1"}]:
        assert one.http("GET", "/faults", headers=headers) == (200, [])


def test_the_command_arms_a_fault_or_says_why_it_has_not_struck(one):
    def fault(*args):
        return norn("dev", "fault", *args, env={"NORN_DEV_URL": one.url})

    assert fault("lose-response").stdout == "fault 1 is armed\n"
    assert one.produce() is None
    assert fault("throttle", "--wait", "60").stdout.startswith("fault 2 has struck: ")
    for args, advice in [
        (["rebalance", "--wait", "1"], "has not struck within 1 s"),
        (["move-leader"], "--nodes 3"),
        (["flood"], "lose-response"),
        (["throttle", "--url", f"http://{one.address}"], "NORN_DEV_URL"),
    ]:
        failed = fault(*args)
        assert failed.returncode != 0 and advice in failed.stderr, args


def test_a_waiting_command_says_that_its_fault_was_disarmed(one):
    with ThreadPoolExecutor() as threads:
        command = threads.submit(norn, "dev", "fault", "rebalance", "--wait", "600", "--url", one.url)
        wait_for(lambda: one.http("DELETE", "/faults/1")[0] == 200)
        failed = command.result()
    assert failed.returncode != 0 and "was disarmed" in failed.stderr
