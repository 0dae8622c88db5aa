"""Transactions of real clients on a single node, and the commands that show them."""

import contextlib
import re
import time

import kafka
import pytest
from broker import Broker, norn
from commands import kafka_tool
from confluent_kafka import OFFSET_INVALID, KafkaError, KafkaException, Producer, TopicPartition
from transactional import TIMEOUT_S, begin, command, consumer_of, create, producer_of, read, states
from waiting import wait_for


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path / "node") as running:
        yield running


def test_read_committed_gets_committed_records_and_stops_at_an_open_transaction(node):
    create(node, "ends", 2)
    producer = producer_of(node, "ends")
    for value, end in [("a", producer.commit_transaction), ("b", producer.abort_transaction), ("c", producer.commit_transaction)]:
        begin(producer, "ends", value, (0, 1))
        end(TIMEOUT_S)
    begin(producer, "ends", "d", (0, 1))
    for partition in (0, 1):
        assert read(node, "ends", partition) == ["a", "c"]
        assert read(node, "ends", partition, "read_uncommitted") == ["a", "b", "c", "d"]
    producer.commit_transaction(TIMEOUT_S)
    wait_for(lambda: [read(node, "ends", partition) for partition in (0, 1)] == [["a", "c", "d"]] * 2)


def test_a_new_producer_aborts_the_transaction_of_the_old_one_and_fences_it(node):
    create(node, "fenced")
    old = producer_of(node, "fenced")
    begin(old, "fenced", "old")
    new = producer_of(node, "fenced")
    with pytest.raises(KafkaException) as raised:
        old.commit_transaction(TIMEOUT_S)
    assert raised.value.args[0].code() == KafkaError._FENCED
    begin(new, "fenced", "new")
    new.commit_transaction(TIMEOUT_S)
    wait_for(lambda: read(node, "fenced") == ["new"])


def test_a_transaction_that_times_out_is_aborted_and_blocks_no_reader(node):
    create(node, "late")
    other, deadline = Producer({"bootstrap.servers": node.bootstrap}), time.monotonic() + TIMEOUT_S
    # On a slow machine the record itself may time out in the client. Then there is no transaction to abort.
    while not read(node, "late", isolation="read_uncommitted"):
        assert time.monotonic() < deadline
        late = producer_of(node, "late", timeout_ms=2000)
        with contextlib.suppress(KafkaException):
            begin(late, "late", "never")
    other.produce("late", "plain")
    assert other.flush(TIMEOUT_S) == 0
    wait_for(lambda: read(node, "late") == ["plain"])
    wait_for(lambda: "late" not in states(node, "--open"))
    with pytest.raises(KafkaException):
        late.commit_transaction(TIMEOUT_S)
    assert read(node, "late") == ["plain"]


def test_offsets_count_once_their_transaction_commits_also_across_a_kill(broker):
    def send(offset):
        producer.begin_transaction()
        with consumer_of(broker, "group") as consumer:
            producer.send_offsets_to_transaction([TopicPartition("source", 0, offset)], consumer.consumer_group_metadata(), TIMEOUT_S)

    def committed(isolation="read_committed", timeout=TIMEOUT_S):
        """None without an answer."""
        with consumer_of(broker, "group", isolation) as consumer, contextlib.suppress(KafkaException):
            return consumer.committed([TopicPartition("source", 0)], timeout)[0].offset

    create(broker, "source")
    producer = producer_of(broker, "source")
    send(5)
    assert committed("read_uncommitted") == OFFSET_INVALID
    producer.commit_transaction(TIMEOUT_S)
    assert committed() == 5
    send(7)
    producer.abort_transaction(TIMEOUT_S)
    assert committed() == 5
    send(9)
    broker.kill()
    broker.start()
    wait_for(lambda: states(broker) == {"source": "Ongoing"})
    wait_for(lambda: committed("read_uncommitted") == 5)
    # librdkafka asks again while the answer is UNSTABLE_OFFSET_COMMIT.
    assert committed(timeout=1) is None
    producer.commit_transaction(TIMEOUT_S)
    assert committed() == 9


def test_kafka_python_commits_and_aborts_records_with_offsets(node):
    create(node, "python")
    with contextlib.closing(kafka.KafkaProducer(bootstrap_servers=node.bootstrap, transactional_id="python")) as producer:
        producer.init_transactions()
        for number, end in enumerate([producer.commit_transaction, producer.abort_transaction], 1):
            producer.begin_transaction()
            producer.send("python", str(number).encode()).get(TIMEOUT_S)
            producer.send_offsets_to_transaction({kafka.TopicPartition("python", 0): kafka.OffsetAndMetadata(number, "", -1)}, "python")
            end()
    with consumer_of(node, "python") as consumer:
        assert consumer.committed([TopicPartition("python", 0)], TIMEOUT_S)[0].offset == 1
    assert read(node, "python") == ["1"]


def test_the_commands_show_open_and_ended_transactions(node):
    create(node, "shown", 3)
    producer = producer_of(node, "shown")
    assert states(node)["shown"] == "Empty" and "shown" not in states(node, "--open")
    begin(producer, "shown", "value", (0, 2))
    assert states(node, "--open")["shown"] == "Ongoing"
    head, *table = command(node, "describe", "shown").splitlines()
    assert re.fullmatch(r"transactional id shown: Ongoing, producer \d+, epoch 0, coordinator \d+, timeout 600000 ms, open for \d+ ms", head)
    assert [row.split() for row in table] == [["TOPIC", "PARTITIONS"], ["shown", "0,2"]]
    producer.commit_transaction(TIMEOUT_S)
    wait_for(lambda: states(node)["shown"] == "CompleteCommit")
    partly = norn("transaction", "describe", "unknown", "shown", "-b", node.bootstrap)
    assert partly.returncode == 1 and "shown: CompleteCommit" in partly.stdout
    assert "transactional id unknown: it does not exist" in partly.stderr


@pytest.mark.kafka_tools
def test_kafkas_tool_lists_describes_and_aborts(node):
    def tool(*args):
        ran = kafka_tool("org.apache.kafka.tools.TransactionsCommand", node.bootstrap, *args)
        heading, *rows = [line.split() for line in ran.stdout.splitlines() if "\t" in line] or [[]]
        return [dict(zip(heading, row)) for row in rows]

    create(node, "tool")
    producer, other = producer_of(node, "tool"), Producer({"bootstrap.servers": node.bootstrap})
    begin(producer, "tool", "aborted")
    other.produce("tool", "plain")
    assert other.flush(TIMEOUT_S) == 0
    [listed] = [row for row in tool("list") if row["TransactionalId"] == "tool"]
    assert listed["TransactionState"] == "Ongoing"
    [described] = tool("describe", "--transactional-id", "tool")
    assert (described["ProducerId"], described["TopicPartitions"]) == (listed["ProducerId"], "tool-0")
    partition = ["--topic", "tool", "--partition", "0"]
    [writer] = tool("describe-producers", *partition)
    assert (writer["ProducerId"], writer["CurrentTransactionStartOffset"]) == (listed["ProducerId"], "0")
    # Its coordinator knows the transaction, so it does not hang, however old it is.
    assert tool("find-hanging", "--max-transaction-timeout", "0", *partition) == []
    assert read(node, "tool") == []
    tool("abort", *partition, "--start-offset", "0")
    assert read(node, "tool") == ["plain"]

    begin(producer_of(node, "tool"), "tool", "terminated")
    tool("forceTerminateTransaction", "--transactionalId", "tool")
    assert "tool" not in states(node, "--open")
