"""ShareFetch and ShareAcknowledge, request by request."""

import uuid

import pytest
from acl_rows import group as of_group
from acl_rows import topic as of_topic
from acl_server import READ, SETTINGS, TOPIC_DENIED, Server, batch, codes
from broker import Broker
from secured_broker import SecuredBroker
from share_members import PROMPT, configure
from share_queue import Queue, metric
from share_session import Session, acquired
from share_wire import ACCEPT, RECORD_LIMIT, REJECT, RELEASE, RENEW
from waiting import wait_for

CORRUPT_MESSAGE, UNKNOWN_TOPIC, INVALID_REQUEST, UNKNOWN_TOPIC_ID = 2, 3, 42, 100
INVALID_RECORD_STATE, SESSION_NOT_FOUND, INVALID_SESSION_EPOCH, SESSION_LIMIT_REACHED = 121, 122, 123, 133
SESSIONS_MAX = 20
HOUR_MS = 3_600_000


@pytest.fixture
def node(tmp_path):
    settings = {**PROMPT, "group.share.max.share.sessions": SESSIONS_MAX, "group.share.max.size": 10,
                "group.share.record.lock.duration.ms": 60_000}
    with Broker(tmp_path / "node", **settings) as running:
        yield running


@pytest.fixture
def queue(node):
    with Queue(node) as opened:
        yield opened


def test_a_record_has_one_holder_whose_acknowledgements_count_together_or_not_at_all(node, queue):
    queue.append(4, 4)
    first, second, accepted = queue.member(), queue.member(), metric(node, "accepted_records_total")
    assert first.acquire(max_records=1) == [(0, 3, 1)], "the rest of a batch exceeds max_records"
    assert second.acquire() == [(4, 7, 1)]
    assert first.acknowledge((0, 4, ACCEPT)) == INVALID_RECORD_STATE
    assert [first.acknowledge(*acks) for acks in ([(0, 3, 9)], [(0, 3, 1, 1)], [(2, 3, 1), (0, 1, 1)])] == [INVALID_REQUEST] * 3
    assert first.acknowledge((0, 3, RELEASE, ACCEPT, REJECT, RELEASE)) == 0
    assert first.acknowledge((1, 1, ACCEPT)) == INVALID_RECORD_STATE
    assert second.acquire((4, 7, ACCEPT)) == [(0, 0, 2), (3, 3, 2)]
    assert first.acquire(wait_ms=0) == []
    wait_for(lambda: metric(node, "accepted_records_total") == accepted + 5)


def test_a_session_counts_its_epochs_and_releases_its_records_at_its_end(queue):
    queue.append(3)
    closing, leaving, last = queue.member(), queue.member(), queue.member()
    assert closing.fetch(epoch=1)["error_code"] == SESSION_NOT_FOUND and closing.acknowledge(epoch=0) == INVALID_SESSION_EPOCH
    assert closing.fetch((0, 0, ACCEPT), epoch=0)["error_code"] == INVALID_REQUEST
    assert closing.acquire() == [(0, 2, 1)]
    assert closing.fetch(epoch=2)["error_code"] == INVALID_SESSION_EPOCH
    assert closing.acknowledge((0, 0, ACCEPT), epoch=-1) == 0 and closing.acknowledge(epoch=1) == SESSION_NOT_FOUND
    assert leaving.acquire() == [(1, 2, 2)]
    # Its long poll outlasts the locks.
    leaving.begin_fetch(wait_ms=600_000)
    leaving.__exit__()
    assert last.acquire(wait_ms=50_000) == [(1, 2, 3)]


def test_a_long_poll_ends_with_new_records_with_released_ones_and_with_space_in_flight(queue):
    queue.configure(partition_max_record_locks=100)
    holder, waiting = queue.member(), queue.member()
    holder.begin_fetch(wait_ms=60_000)
    queue.append(100, 100)
    assert acquired(holder.end_fetch()) == [(0, 99, 1)] and waiting.acquire(wait_ms=0) == []
    for acks, expected in [((0, 0, RELEASE), (0, 0, 2)), ((1, 99, ACCEPT), (100, 199, 1))]:
        waiting.begin_fetch(wait_ms=60_000)
        assert holder.acknowledge(acks) == 0
        assert acquired(waiting.end_fetch()) == [expected]


def test_an_expired_lock_cannot_be_acknowledged_and_counts_towards_the_delivery_limit(node, queue):
    queue.configure(record_lock_duration_ms=100, delivery_count_limit=2)
    queue.append(1)
    slow, other, exhausted = queue.member(), queue.member(), metric(node, "exhausted_records_total")
    assert slow.acquire() == [(0, 0, 1)] and other.acquire() == [(0, 0, 2)]
    assert slow.acknowledge((0, 0, ACCEPT)) == INVALID_RECORD_STATE
    wait_for(lambda: metric(node, "exhausted_records_total") == exhausted + 1)
    queue.append(1)
    assert slow.acquire() == [(1, 1, 1)]


def test_a_fetch_keeps_to_min_bytes_and_max_bytes(queue):
    member = queue.member()
    queue.append(1, 1, 1, value=bytes(1000))
    assert member.acquire(max_bytes=1) == [(0, 0, 1)]
    assert member.acquire(min_bytes=5000, max_bytes=10_000, wait_ms=100) == [(1, 2, 1)]
    member.begin_fetch(min_bytes=2000, wait_ms=60_000)
    queue.append(1, 1, value=bytes(1000))
    assert acquired(member.end_fetch()) == [(3, 4, 1)]


def test_a_forgotten_partition_gets_no_records_but_takes_acknowledgements(queue):
    queue.append(1, 1)
    member = queue.member()
    assert member.acquire(max_records=1) == [(0, 0, 1)]
    assert member.acquire(forgets=True) == []
    assert member.acknowledge((0, 0, ACCEPT)) == 0
    assert member.acquire() == [(1, 1, 1)]


def test_a_new_group_begins_where_its_setting_says(queue):
    queue.append(2, age_ms=3 * HOUR_MS)
    queue.append(2, age_ms=HOUR_MS)
    starts = {"earliest": 0, "by_duration:PT2H": 2, "by_duration:PT1M": 4, "latest": 4}
    members = []
    for number, reset in enumerate(starts):
        configure(queue.commands, f"{queue.name}-{number}", auto_offset_reset=reset)
        members.append(queue.member(f"{queue.name}-{number}"))
    found = [member.acquire(wait_ms=0) for member in members]
    queue.append(1)
    assert [(ranges or member.acquire())[0][0] for ranges, member in zip(found, members, strict=True)] == list(starts.values())


def test_a_corrupt_batch_is_neither_delivered_nor_skipped(node, queue):
    queue.append(1, 1, 1, value=b"intact")
    member = queue.member()
    [segment] = (node.directory / "data" / f"{queue.name}-0").glob("*.log")
    with open(segment, "r+b") as file:
        content = file.read(1000)
        file.seek(content.index(b"intact", content.index(b"intact") + 1))
        file.write(b"X")
    assert member.acquire() == [(0, 0, 1)]
    for _ in range(2):
        [partition] = member.fetch(wait_ms=60_000)["partitions"]
        assert (partition["error_code"], partition["acquired"]) == (CORRUPT_MESSAGE, [])


def test_a_client_without_a_group_or_a_topic_gets_an_error(queue):
    assert codes(queue.session().fetch(wait_ms=60_000)) == {UNKNOWN_TOPIC}
    lost, nameless = queue.session(), queue.session()
    lost.topic_id, nameless.member = uuid.uuid4(), None
    assert codes(lost.fetch(wait_ms=60_000)) == {UNKNOWN_TOPIC_ID} and codes(nameless.fetch()) == {INVALID_REQUEST}


def test_sessions_are_limited_and_their_tasks_end_with_them(node, queue):
    wait_for(lambda: metric(node, "sessions") == 0)
    queue.member()
    assert [queue.session().fetch()["error_code"] for _ in range(SESSIONS_MAX + 1)] == [0] * SESSIONS_MAX + [SESSION_LIMIT_REACHED]
    retrying, rejected = queue.session(), metric(node, "rejected_sessions_total")
    assert [retrying.fetch(epoch=0)["error_code"] for _ in range(2)] == [SESSION_LIMIT_REACHED] * 2
    wait_for(lambda: (metric(node, "sessions"), metric(node, "rejected_sessions_total")) == (SESSIONS_MAX, rejected + 2))
    queue.close()
    wait_for(lambda: metric(node, "sessions") == metric(node, "partitions") == 0)


def test_a_member_needs_its_grant_on_the_topic_for_each_request(tmp_path):
    with SecuredBroker(tmp_path, "SASL_PLAINTEXT", **{**SETTINGS, **PROMPT}) as broker, Server(broker.port) as server:
        server.topic("t")
        server.grant("u0", of_group(READ), of_topic(READ))
        with Session(broker.port, "g", "t", "u0") as member:
            assert member.join().acquire(wait_ms=0) == []
            member.begin_fetch(wait_ms=60_000)
            server.revoke("u0")
            server.grant("u0", of_group(READ))
            data = [{"name": "t", "partition_data": [{"index": 0, "records": batch()}]}]
            assert not codes(server.admin.ask("Produce", 9, acks=-1, timeout_ms=60_000, topic_data=data))
            assert not any(each["records"] for each in member.end_fetch()["partitions"])
            assert codes(member.fetch(wait_ms=60_000)) == {TOPIC_DENIED}
            assert member.acknowledge((0, 0, ACCEPT)) == TOPIC_DENIED


def test_a_record_limit_splits_batches_among_members(queue):
    one, other, limited = queue.member(), queue.member(), {"version": 2, "mode": RECORD_LIMIT}
    queue.append(10, 10)
    assert one.acquire(max_records=3, **limited) == [(0, 2, 1)]
    assert other.acquire(max_records=8, batch_size=500, **limited) == [(3, 10, 1)]
    assert one.acquire((0, 2, RELEASE), max_records=2, **limited) == [(0, 1, 2)]
    assert other.acquire(max_records=2, **limited) == [(2, 2, 2), (11, 11, 1)]
    assert one.acquire(max_records=1, version=2) == [(12, 19, 1)]
    assert one.fetch(version=2, mode=2)["error_code"] == INVALID_REQUEST


RENEWING = {"version": 2, "renews": True}
NO_RECORDS = {"min_bytes": 0, "max_bytes": 0, "max_records": 0}


@pytest.mark.timed
def test_a_renewed_lock_outlasts_its_neighbour_also_in_a_forgotten_partition(node, queue):
    queue.configure(record_lock_duration_ms=3000)
    slow, other, before = queue.member(), queue.member(), metric(node, "renewed_locks_total")
    queue.append(3)
    assert slow.acquire() == [(0, 2, 1)]
    queue.configure(record_lock_duration_ms=60_000)
    renewal = slow.fetch((0, 1, ACCEPT, RENEW), forgets=True, **RENEWING, **NO_RECORDS)
    assert acquired(renewal) == [] and renewal["lock_ms"] == 60_000
    assert other.acquire() == [(2, 2, 2)]
    assert acquired(slow.fetch(forgets=True)) == []
    assert slow.acknowledge((1, 2, RENEW), **RENEWING) == other.acknowledge((1, 1, RENEW), **RENEWING) == INVALID_RECORD_STATE
    assert slow.acknowledge((1, 1, RENEW), **RENEWING) == slow.acknowledge((1, 1, RELEASE)) == 0
    assert other.acquire() == [(1, 1, 2)]
    wait_for(lambda: metric(node, "renewed_locks_total") == before + 2)


def test_a_renewal_must_be_announced_and_allowed_and_fetch_nothing(queue):
    member = queue.member()
    queue.append(2)
    assert member.acquire() == [(0, 1, 1)]
    assert [member.acknowledge((0, 0, RENEW), version=version) for version in (1, 2)] == [INVALID_REQUEST] * 2
    for limit in (*NO_RECORDS, "wait_ms"):
        assert member.fetch((0, 0, RENEW), epoch=member.epoch, **RENEWING, **{**NO_RECORDS, limit: 1})["error_code"] == INVALID_REQUEST
    queue.configure(renew_acknowledge_enable="False")
    assert member.acknowledge((0, 1, ACCEPT, RENEW), **RENEWING) == INVALID_RECORD_STATE
    assert member.acknowledge((0, 1, ACCEPT)) == 0
