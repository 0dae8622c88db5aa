"""Share groups neither drop nor repeat records when members fail, leave, change connections, or are slow."""

import contextlib
import os
import socket

import pytest
from acl_rows import group as of_group
from acl_rows import topic as of_topic
from acl_server import READ, SETTINGS, TOPIC_DENIED, Connection, Server, batch, codes
from broker import Broker
from confluent_kafka import AcknowledgeType, Producer, ShareConsumer
from profiles import CLEANER
from secured_broker import SecuredBroker
from share_members import PROMPT
from share_queue import Queue, metric
from share_session import Session, acquired
from share_wire import ACCEPT, RELEASE
from waiting import wait_for

CORRUPT_MESSAGE, FETCH_SESSION_NOT_FOUND, SESSION_NOT_FOUND = 2, 70, 122


@pytest.fixture
def node(tmp_path):
    settings = {**PROMPT, "transaction.state.log.num.partitions": 1, **CLEANER, "log.cleaner.backoff.ms": 50}
    with Broker(tmp_path / "node", **settings) as running:
        yield running


@pytest.fixture
def queue(node):
    with Queue(node) as opened:
        yield opened


def continued(queue, member):
    """The same share session on another connection."""
    other = queue.enter_context(Session(queue.node.port, member.group, member.topic))
    other.member, other.epoch = member.member, member.epoch
    return other


@pytest.mark.parametrize("kind", ["compressed", "transactional", "compacted"])
def test_a_bad_record_does_not_take_its_batch_along(queue, kind):
    topic, values = f"{queue.name}-{kind}", [str(number) for number in range(100)]
    compacted = {"cleanup__policy": "compact", "max__compaction__lag__ms": 200}
    queue.commands.create(topic, **(compacted if kind == "compacted" else {}))
    extra = {"compressed": {"compression.type": "zstd"}, "transactional": {"transactional.id": topic}}.get(kind, {})
    producer = Producer({**queue.commands.settings, "linger.ms": 1000, **extra})
    if kind == "transactional":
        queue.configure(isolation_level="read_committed")
        producer.init_transactions(60)
        producer.begin_transaction()
    for number, value in enumerate(values):
        producer.produce(topic, value, value if number % 3 == 1 else "replaced")
    assert producer.flush(60) == 0
    if kind == "transactional":
        producer.commit_transaction(60)
    if kind == "compacted":
        values = [*values[1::3], "99"]
        wait_for(lambda: queue.commands.values(topic) == values)
    accepted, bad = [], []
    settings = {"bootstrap.servers": queue.node.bootstrap, "group.id": queue.name, "share.acknowledgement.mode": "explicit", "log_level": 0}
    with ShareConsumer(settings) as consumer:
        consumer.subscribe([topic])

        def is_done():
            while records := list(consumer.poll(0.5)):
                failures = [record.delivery_count() for record in records if record.value() == b"7"]
                for record in records:
                    consumer.acknowledge(record, AcknowledgeType.RELEASE if failures else AcknowledgeType.ACCEPT)
                assert not any(consumer.commit_sync(30).values())
                bad.extend(failures)
                accepted.extend([] if failures else [record.value().decode() for record in records])
            return len(bad) >= 5 and len(accepted) >= len(values) - 1

        wait_for(is_done)
    assert bad == [1, 2, 3, 4, 5] and sorted(accepted, key=int) == [value for value in values if value != "7"]


def test_a_last_delivery_shares_its_response_with_no_other_partition(queue):
    queue.configure(delivery_count_limit=2)
    topic = f"{queue.name}-2"
    queue.commands.create(topic, partitions=2)
    queue.commands.write(topic, ["a"])
    member = queue.enter_context(Session(queue.node.port, queue.name, topic)).join()
    assert member.acquire() == [(0, 0, 1)] and member.acquire(index=1, wait_ms=0) == []
    queue.commands.write(topic, ["b"], partition=1)
    first = member.acquire((0, 0, RELEASE))
    assert sorted([first, member.acquire()]) == [[(0, 0, 1)], [(0, 0, 2)]]


# The last bytes of the leader epoch and of the base offset. With a lower base offset, the batch still contains the next record.
@pytest.mark.parametrize(("byte", "bit"), [(15, 64), (7, 2)], ids=["epoch", "offset"])
def test_a_batch_with_a_flipped_bit_that_no_checksum_covers_is_not_delivered(node, queue, byte, bit):
    queue.append(10, value=bytes(1000))
    member = queue.member()
    assert member.acquire() == [(0, 9, 1)]
    [segment] = (node.directory / "data" / f"{queue.name}-0").glob("*.log")
    at = segment.stat().st_size + byte
    queue.append(10, 10, value=bytes(1000))
    with open(segment, "r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ bit]), at)
    [partition] = member.fetch(wait_ms=60_000)["partitions"]
    assert (partition["error_code"], partition["acquired"]) == (CORRUPT_MESSAGE, [])


def test_a_member_waits_for_its_quota_before_it_gets_records_and_not_while_it_holds_them(queue):
    queue.append(100, 100, value=bytes(5000))
    member = queue.member()

    def set_quota(**change):
        quota = {"entity": [{"entity_type": "user", "entity_name": None}], "ops": [{"key": "consumer_byte_rate", **change}]}
        with Connection(queue.node.port) as admin:
            assert not codes(admin.ask("AlterClientQuotas", 1, entries=[quota]))

    # The first batch is a debt of 500 s.
    set_quota(value=1000.0)
    try:
        response = member.fetch(wait_ms=60_000)
        assert acquired(response) == [(0, 99, 1)] and 0 < response["throttle_ms"] <= 1000
        assert member.acknowledge((0, 49, ACCEPT)) == 0 and member.acquire((50, 99, ACCEPT), wait_ms=200) == []
        assert queue.session().acquire(wait_ms=0) == [], "a new session is no way around the debt"
    finally:
        set_quota(value=0.0, remove=True)
    assert member.acquire() == [(100, 199, 1)]


def test_another_connection_acknowledges_also_during_a_long_poll_and_after_its_end(node, queue):
    queue.append(3)
    member, accepted = queue.member(), metric(node, "accepted_records_total")
    assert member.acquire() == [(0, 2, 1)]
    member.begin_fetch((0, 0, ACCEPT), wait_ms=600_000)
    wait_for(lambda: metric(node, "accepted_records_total") == accepted + 1)
    second = continued(queue, member)
    assert second.acknowledge((1, 1, ACCEPT)) == 0 and acquired(member.end_fetch()) == []
    second.begin_fetch(wait_ms=600_000)
    last = continued(queue, second)
    for gone in (member, second):
        gone.socket.shutdown(socket.SHUT_WR)
        gone.responses.read()
    assert last.acknowledge((2, 2, ACCEPT), epoch=-1) == 0
    queue.append(1)
    assert queue.member().acquire() == [(3, 3, 1)]


def test_sessions_belong_to_their_user(tmp_path):
    def fetch(connection, session_id, epoch):
        topics = [{"topic": "t", "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1000}]}]
        return connection.ask("Fetch", 12, max_wait_ms=0, session_id=session_id, session_epoch=epoch, topics=topics)

    with SecuredBroker(tmp_path, "SASL_PLAINTEXT", **{**SETTINGS, **PROMPT}) as broker, Server(broker.port) as server, \
            contextlib.ExitStack() as stack:
        server.topic("t")
        for user in ("u0", "u1"):
            server.grant(user, of_group(READ), of_topic(READ))
        owner, same, other = (stack.enter_context(Session(broker.port, "g", "t", user)) for user in ("u0", "u0", "u1"))
        same.member = other.member = owner.member
        owner.join().begin_fetch(wait_ms=60_000)

        def has_delivered():
            data = [{"name": "t", "partition_data": [{"index": 0, "records": batch()}]}]
            assert not codes(server.admin.ask("Produce", 9, acks=-1, timeout_ms=60_000, topic_data=data))
            return metric(broker, "acquired_records_total")

        wait_for(has_delivered)
        [(first, last, _)] = acquired(owner.end_fetch())
        assert other.acknowledge((first, last, RELEASE), epoch=1) == other.acknowledge(epoch=-1) == SESSION_NOT_FOUND
        assert not other.fetch(epoch=0)["error_code"] and same.acknowledge((first, last, ACCEPT), epoch=1) == 0

        session_id = fetch(owner, 0, 0)["session_id"]
        assert codes(fetch(other, session_id, 1)) == {FETCH_SESSION_NOT_FOUND} and not codes(fetch(other, session_id, -1))
        server.grant("u0", of_topic(READ).denied()._replace(host="127.0.0.2"))
        assert not codes(fetch(same, session_id, 1))
        with Connection(broker.port, "u0", source="127.0.0.2") as elsewhere:
            assert codes(fetch(elsewhere, session_id, 2)) == {TOPIC_DENIED}, "a grant holds for its host only"


def test_the_lag_of_an_idle_group_omits_deleted_records(queue):
    queue.append(10)
    queue.commands.done("group", "reset-offsets", queue.name, "--share", "--topic", queue.name, "--to", "earliest")
    topics = [{"name": queue.name, "partitions": [{"partition_index": 0, "offset": 7}]}]
    assert not codes(queue.session().ask("DeleteRecords", 2, topics=topics, timeout_ms=60_000))
    [group] = queue.commands.json("group", "describe", queue.name)
    assert [(each["start"], each["lag"]) for each in group["partitions"]] == [(7, 3)]
