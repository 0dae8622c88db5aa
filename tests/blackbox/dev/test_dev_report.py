"""The report of `norn dev` names what real clients did wrong, and is silent about what they did on purpose."""

import contextlib
import socket
import struct
import sys
import time

import pytest
from broker import admin_of, norn
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, NewTopic
from dev_cluster import DevCluster, reports_in, run_dev
from kafka.record.default_records import DefaultRecordBatchBuilder
from raw_requests import PRODUCE, head, sized, text
from waiting import TIMEOUT_S, wait_for

INIT_PRODUCER_ID, ADD_PARTITIONS_TO_TXN, END_TXN = 22, 24, 26
NOW_MS = int(time.time() * 1000)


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


def arm(dev, fault, **fields):
    status, armed = dev.control("/faults", {"fault": fault, **fields})
    assert status < 300, armed
    return armed["id"]


def call(dev, request):
    """Sends a request on its own connection. Returns the body of its response, which is empty if that is lost."""
    with socket.create_connection(tuple(dev.address.split(":")), TIMEOUT_S) as connection, connection.makefile("rb") as responses:
        connection.sendall(request)
        return responses.read(int.from_bytes(responses.read(4), "big"))[4:]


def produce_request(value, key=None, timestamp=1, transaction=None, acks=-1):
    """One record for t-0. `transaction` has the producer id, the epoch and the sequence of transactional id x."""
    batch = DefaultRecordBatchBuilder(2, 0, transaction is not None, *(transaction or (-1, -1, -1)), 1 << 22)
    batch.append(0, NOW_MS + timestamp, key, value, [])
    topics = struct.pack(">i", 1) + text("t") + struct.pack(">ii", 1, 0) + sized(bytes(batch.build()))
    transactional_id = text("x") if transaction else struct.pack(">h", -1)
    return sized(head(PRODUCE, 3) + transactional_id + struct.pack(">hi", acks, 30_000) + topics)


def produce(dev, *args, **options):
    """Returns the error code, or None without a response."""
    response = call(dev, produce_request(*args, **options))
    return struct.unpack_from(">h", response, 15)[0] if response else None


def findings(report):
    assert report["incomplete"] == []
    assert report["doubts"] == []
    return [(found["kind"], found["records"], found["offsets"]) for found in report["findings"]]


@pytest.mark.parametrize(("is_idempotent", "expected"), [(False, [("duplicated", 1, [2])]), (True, [])])
def test_a_lost_response_duplicates_a_record_only_without_idempotence(dev, is_idempotent, expected):
    create(dev, "stamped", {"message.timestamp.type": "LogAppendTime", "compression.type": "lz4"})
    producer = producer_of(dev, {"enable.idempotence": is_idempotent, "compression.type": "zstd"})
    write(producer, ["first"], "stamped")
    arm(dev, "lose-response")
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
    [removed] = report["incomplete"]
    assert "removed records of topic t" in removed
    assert (report["coverage"]["records"], report["coverage"]["topics"]) == (7, 3)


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
    request = produce_request(b"a")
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
    assert "offsets of group g were not checked" in group
    assert "topic denied was not checked" in denied


def test_a_single_retry_with_a_new_timestamp_is_a_duplicate_and_names_its_fault(dev):
    fault = arm(dev, "lose-response")
    assert produce(dev, b"order 1") is None
    assert produce(dev, b"order 1", timestamp=2) == 0
    report = dev.stop()
    assert findings(report) == [("duplicated", 1, [1])]
    evidence = report["findings"][0]["evidence"]
    assert (evidence["faultId"], evidence["fault"], evidence["node"]) == (fault, "lose-response", 1)
    assert report["coverage"] == {"records": 1, "topics": 1, "groups": 0, "transactions": 0, "ineffectiveFaults": []}


def test_a_retry_of_a_content_that_also_repeats_on_purpose_is_a_doubt_and_passes_strict(tmp_path):
    with DevCluster(tmp_path, "--topic", "t:1", "--strict", "--require-coverage") as dev:
        assert produce(dev, b"ping") == 0
        arm(dev, "lose-response")
        assert [produce(dev, b"ping", timestamp=timestamp) for timestamp in (2, 3)] == [None, 0]
        report = dev.stop()
    assert (report["status"], report["findings"]) == (0, [])
    assert [(doubt["kind"], doubt["offsets"]) for doubt in report["doubts"]] == [("duplicated", [2])]


def test_a_retry_behind_a_later_record_of_its_key_is_reordered(dev):
    for key, values in [(b"in order", [b"placed", b"cancelled"]), (b"overtaken", [b"cancelled", b"placed"])]:
        fault = arm(dev, "too-few-replicas", request="Produce", duration_ms=1)
        assert produce(dev, b"placed", key) != 0
        dev.control(f"/faults/{fault}?wait={int(TIMEOUT_S)}&until=healed")
        assert [produce(dev, value, key) for value in values] == [0, 0]
    report = dev.stop()
    assert findings(report) == [("reordered", 1, [3])]
    assert report["findings"][0]["evidence"]["faultId"] == fault


def test_a_rejected_record_is_a_finding_if_its_transaction_commits(dev):
    # A real client creates the coordinator's topic.
    producer_of(dev, {"transactional.id": "x"}).init_transactions(TIMEOUT_S)
    for commits in (False, True):
        init = sized(head(INIT_PRODUCER_ID, 1) + text("x") + struct.pack(">i", 60_000))
        _, *producer = wait_for(lambda init=init: struct.unpack(">4xhqh", call(dev, init)), lambda given: given[0] == 0)
        identity = text("x") + struct.pack(">qh", *producer)
        call(dev, sized(head(ADD_PARTITIONS_TO_TXN, 1) + identity + struct.pack(">i", 1) + text("t") + struct.pack(">ii", 1, 0)))
        assert produce(dev, b"debit", transaction=(*producer, 0)) == 0
        assert produce(dev, b"credit" + bytes(1 << 21), transaction=(*producer, 1)) != 0
        assert call(dev, sized(head(END_TXN, 1) + identity + struct.pack(">?", commits)))[4:] == bytes(2)
    report = dev.stop()
    assert findings(report) == [("partial-transaction", 1, [])]
    assert report["findings"][0]["transactionalId"] == "x"
    assert report["coverage"]["transactions"] == 2


def test_a_group_that_restarts_at_the_end_before_its_first_commit_skips_records(dev):
    producer = producer_of(dev)
    with member(dev, {"auto.offset.reset": "latest"}) as consumer:
        write(producer, "a")
        assert consumer.poll(TIMEOUT_S).value() == b"a"
    write(producer, "b")
    with member(dev, {"auto.offset.reset": "latest"}) as consumer:
        commit(consumer, 2)
    report = dev.stop()
    assert findings(report) == [("skipped", 1, [1])]
    assert "auto.offset.reset=earliest" in report["findings"][0]["cure"]


def test_a_topic_is_checked_before_its_deletion(dev):
    arm(dev, "lose-response")
    assert [produce(dev, b"order 1") for _ in range(2)] == [None, 0]
    admin = admin_of(dev.address)
    admin.delete_topics(["t"])["t"].result(TIMEOUT_S)
    assert findings(dev.stop()) == [("duplicated", 1, [1])]


def test_a_topic_with_one_replica_is_named_if_a_fault_should_have_moved_its_leader(dev):
    assert produce(dev, b"event") == 0
    fault = arm(dev, "kill-node", duration_ms=1)
    dev.control(f"/faults/{fault}?wait={int(TIMEOUT_S)}&until=healed")
    report = dev.stop()
    assert findings(report) == []
    assert report["coverage"]["ineffectiveFaults"] == ["kill-node (topic t has one replica and cannot fail over)"]


def test_require_coverage_fails_a_run_that_has_checked_nothing():
    done = run_dev("--require-coverage", "--json", "--", sys.executable, "-c", "")
    [report] = reports_in(done.stdout)
    assert (done.returncode, report["commandStatus"], report["coverage"]["records"]) == (1, 0, 0)
    assert "--require-coverage" in done.stderr


def test_a_record_with_acks_0_is_unwritten_if_its_connection_has_long_been_closed(dev):
    """kafka-go does not read from such a connection, so it does not notice its end."""
    arm(dev, "lose-response")
    with socket.create_connection(tuple(dev.address.split(":")), TIMEOUT_S) as connection:
        connection.sendall(produce_request(b"written"))
        assert connection.recv(1) == b""
        # A relay reads from a closed connection for one second, if its client goes on sending.
        time.sleep(1.5)
        connection.sendall(produce_request(b"late", acks=0))
        wait_for(lambda: dev.control("/report")[1]["coverage"]["records"] == 2)
    assert findings(dev.stop()) == [("unwritten", 1, [])]
