"""The report of `norn dev` names what real clients did wrong, and is silent about what they did on purpose."""

import contextlib
import socket
import struct

import pytest
from broker import admin_of, norn
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, NewTopic
from dev_cluster import DevCluster
from kafka.record.default_records import DefaultRecordBatchBuilder
from raw_requests import PRODUCE, head, sized, text
from waiting import TIMEOUT_S


@pytest.fixture
def dev(tmp_path):
    with DevCluster(tmp_path, "--topic", "t:1") as cluster:
        yield cluster


@pytest.fixture
def guarded(tmp_path):
    """A cluster that allows everything on resources without an ACL."""
    authorizer = "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    with DevCluster(tmp_path, "--topic", "t:1", "--set", authorizer, "--set", "allow.everyone.if.no.acl.found=true") as cluster:
        yield cluster


def allow_only(dev, kind, name, user, operation):
    admin = admin_of(dev.address)
    [done] = admin.create_acls([AclBinding(kind, name, "literal", f"User:{user}", "*", operation, "allow")]).values()
    done.result(TIMEOUT_S)


def quota(dev, *args):
    done = norn("quota", *args, "--bootstrap-server", dev.address)
    assert done.returncode == 0, done.stderr
    return done.stdout


def producer_of(dev, settings=None):
    return Producer({"bootstrap.servers": dev.address, "client.id": "writer", "log_level": 0, **(settings or {})})


def write(producer, values, topic="t"):
    producer.list_topics(topic, TIMEOUT_S)
    for value in values:
        producer.produce(topic, value, partition=0, timestamp=1_700_000_000_000 if value == "same" else 0)
    assert producer.flush(TIMEOUT_S) == 0


def create(dev, topic, config):
    admin = admin_of(dev.address)
    admin.create_topics([NewTopic(topic, 1, config=config)])[topic].result(TIMEOUT_S)


@contextlib.contextmanager
def member(dev, settings=None):
    """A member of group g that has read topic t to its end."""
    usual = {"group.id": "g", "auto.offset.reset": "earliest", "enable.auto.commit": False, "enable.partition.eof": True}
    with contextlib.closing(Consumer({"bootstrap.servers": dev.address, "log_level": 0, **usual, **(settings or {})})) as consumer:
        consumer.subscribe(["t"])
        while consumer.poll(TIMEOUT_S).error() is None:
            pass
        yield consumer


def commit(consumer, offset):
    consumer.commit(offsets=[TopicPartition("t", 0, offset)], asynchronous=False)


def findings(report):
    assert report["incomplete"] == []
    return [(found["kind"], found["records"], found["offsets"]) for found in report["findings"]]


@pytest.mark.parametrize(("is_idempotent", "expected"), [(False, [("duplicated", 1, [2])]), (True, [])])
def test_a_lost_response_duplicates_a_record_only_without_idempotence(dev, is_idempotent, expected):
    create(dev, "stamped", {"message.timestamp.type": "LogAppendTime"})
    producer = producer_of(dev, {"enable.idempotence": is_idempotent, "compression.type": "zstd"})
    write(producer, ["first"], "stamped")
    status, _ = dev.control("/faults", {"fault": "lose-response", "request": "Produce"})
    assert status < 300
    write(producer, ["long" * 100], "stamped")
    assert findings(dev.stop()) == expected
    assert ("enable.idempotence=true" in dev.output.read_text()) != is_idempotent


def test_equal_records_that_are_sent_on_purpose_are_no_finding(dev):
    create(dev, "kept", {"retention.ms": "-1"})
    producers = [producer_of(dev, {"acks": acks}) for acks in (-1, 0, 1)]
    for producer in producers * 2:
        write(producer, ["same"] * 3, "kept")
    assert findings(dev.stop()) == []


def test_a_rejected_record_is_unwritten(dev):
    create(dev, "small", {"max.message.bytes": "200"})
    write(producer_of(dev), ["x" * 500], "small")
    report = dev.stop()
    assert findings(report) == [("unwritten", 1, [])]
    assert report["findings"][0]["clientId"] == "writer"
    assert "MessageTooLarge" in report["findings"][0]["cause"]


def test_deleted_records_and_recreated_topics_are_no_loss(dev):
    create(dev, "again", {})
    for topic in ("t", "again"):
        write(producer_of(dev), "abc", topic)
    admin = admin_of(dev.address)
    for done in [*admin.delete_records([TopicPartition("t", 0, 2)]).values(), *admin.delete_topics(["again"]).values()]:
        done.result(TIMEOUT_S)
    create(dev, "again", {})
    write(producer_of(dev), "z", "again")
    report = dev.stop()
    assert report["findings"] == []
    removed, deleted = report["incomplete"]
    assert "removed records of topic t" in removed
    assert "topic again was deleted" in deleted


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_commit_beyond_the_fetched_records_skips_them(dev, protocol):
    write(producer_of(dev), "ab")
    # An open transaction keeps the consumer from prefetching the later records.
    blocker = producer_of(dev, {"transactional.id": "blocker", "transaction.timeout.ms": 600_000})
    blocker.init_transactions(TIMEOUT_S)
    blocker.begin_transaction()
    write(blocker, "x")
    write(producer_of(dev), "cde")
    with member(dev, {"group.protocol": protocol}) as consumer:
        commit(consumer, 5)
    left_open, skipped = dev.stop()["findings"]
    assert (left_open["kind"], left_open["transactionalId"]) == ("open-transaction", "blocker")
    assert (skipped["kind"], skipped["group"], skipped["offsets"]) == ("skipped", "g", [3, 4])


def test_a_start_at_the_end_and_a_reset_skip_nothing(dev):
    write(producer_of(dev), "ab")
    with member(dev, {"auto.offset.reset": "latest"}) as consumer:
        commit(consumer, 2)
    write(producer_of(dev), "cd")
    admin = admin_of(dev.address)
    admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions("g", [TopicPartition("t", 0, 4)])])["g"].result(TIMEOUT_S)
    write(producer_of(dev), "e")
    with member(dev) as consumer:
        commit(consumer, 5)
    assert findings(dev.stop()) == []


def test_work_that_is_repeated_after_an_abort_is_only_listed(dev):
    create(dev, "out", {})
    write(producer_of(dev), "ab")
    producer = producer_of(dev, {"transactional.id": "copier"})
    producer.init_transactions(TIMEOUT_S)
    for end in (producer.abort_transaction, producer.commit_transaction):
        with member(dev) as consumer:
            producer.begin_transaction()
            write(producer, "ab", "out")
            producer.send_offsets_to_transaction([TopicPartition("t", 0, 2)], consumer.consumer_group_metadata(), TIMEOUT_S)
            end(TIMEOUT_S)
    report = dev.stop()
    assert findings(report) == []
    assert report["refetched"] == [{"group": "g", "topic": "t", "partition": 0, "records": 2, "offsets": [0, 1]}]


def test_the_data_of_an_earlier_run_is_not_reported(tmp_path):
    with DevCluster(tmp_path / "first", "--data", tmp_path / "data", "--topic", "t:1") as dev:
        write(producer_of(dev), "ab")
        admin = admin_of(dev.address)
        for done in admin.delete_records([TopicPartition("t", 0, 1)]).values():
            done.result(TIMEOUT_S)
        producer = producer_of(dev, {"transactional.id": "old", "transaction.timeout.ms": 600_000})
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        write(producer, "c")
        assert [found["kind"] for found in dev.stop()["findings"]] == ["open-transaction"]
    del producer, admin
    with DevCluster(tmp_path / "second", "--data", tmp_path / "data") as dev:
        write(producer_of(dev), "ab")
        assert findings(dev.stop()) == []


def test_a_retry_after_the_clients_own_timeout_is_a_duplicate(dev):
    batch = DefaultRecordBatchBuilder(2, 0, False, -1, -1, -1, 1000)
    batch.append(0, None, None, b"a", [])
    topics = struct.pack(">i", 1) + text("t") + struct.pack(">ii", 1, 0) + sized(bytes(batch.build()))
    request = sized(head(PRODUCE, 3) + struct.pack(">hhi", -1, -1, 30_000) + topics)
    write(producer_of(dev), ["first"])
    address = tuple(dev.address.split(":"))
    with socket.create_connection(address, TIMEOUT_S) as first, socket.create_connection(address, TIMEOUT_S) as second:
        # The relay gets the request and the close in one segment. The open half tells the test when the node has responded.
        first.sendall(request, socket.MSG_MORE)
        first.shutdown(socket.SHUT_WR)
        assert first.recv(1000)
        second.sendall(request)
        assert second.recv(1000)
    assert findings(dev.stop()) == [("duplicated", 1, [2])]


def test_a_rejected_reset_does_not_move_a_group(dev):
    write(producer_of(dev), "ab")
    admin = admin_of(dev.address)
    with member(dev, {"auto.offset.reset": "latest"}) as consumer:
        commit(consumer, 2)
        reset = admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions("g", [TopicPartition("t", 0, 0)])])
        assert reset["g"].result(TIMEOUT_S).topic_partitions[0].error
        commit(consumer, 2)
    assert findings(dev.stop()) == []


def test_the_report_is_exempt_from_quotas_and_leaves_them_unchanged(tmp_path):
    with DevCluster(tmp_path / "first", "--data", tmp_path / "data", "--topic", "t:1") as dev:
        quota(dev, "set", "--default-user", "consumer_byte_rate=100")
        quota(dev, "set", "--user", "ANONYMOUS", "--client-id", "norn-cli", "request_percentage=90")
        write(producer_of(dev), ["x" * 100_000])
        before = quota(dev, "list")
        assert findings(dev.stop()) == []
    with DevCluster(tmp_path / "second", "--data", tmp_path / "data") as dev:
        assert quota(dev, "list") == before


def test_a_quota_that_the_report_may_not_lift_is_named(guarded):
    quota(guarded, "set", "--default-client-id", "consumer_byte_rate=100")
    write(producer_of(guarded), ["x" * 100_000])
    allow_only(guarded, "broker", "kafka-cluster", "other", "all")
    assert "a quota throttled" in guarded.stop()["incomplete"][0]


def test_records_that_a_quota_delays_are_not_unwritten(dev):
    quota(dev, "set", "--client-id", "writer", "producer_byte_rate=1")
    write(producer_of(dev, {"acks": 0, "batch.num.messages": 1}), [letter * 1000 for letter in "abc"])
    report = dev.stop()
    assert report["findings"] == []
    assert "a quota may still delay" in report["incomplete"][0]


def test_what_acls_deny_is_named_and_the_rest_is_checked(guarded):
    for topic, user in (("denied", "ANONYMOUS"), ("hidden", "other")):
        create(guarded, topic, {})
        write(producer_of(guarded), "a", topic)
        allow_only(guarded, "topic", topic, user, "write")
    with member(guarded) as consumer:
        commit(consumer, 0)
    allow_only(guarded, "group", "g", "other", "read")
    create(guarded, "tiny", {"max.message.bytes": "200"})
    write(producer_of(guarded), ["x" * 500], "tiny")
    report = guarded.stop()
    assert [found["topic"] for found in report["findings"]] == ["tiny"]
    hidden, group, denied = report["incomplete"]
    assert "hidden by an ACL" in hidden
    assert "group g was not checked" in group
    assert "topic denied was not checked" in denied
