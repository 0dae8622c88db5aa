"""A leader stores produced batches in the codec of their topic's compression.type."""

import random
import re
import time
from concurrent.futures import ThreadPoolExecutor

import kafka
import pytest
from acl_server import Connection
from broker import Broker
from commands import Commands
from kafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
from mirrored_records import write_transactions
from waiting import wait_for

CODECS = {"uncompressed": 0, "gzip": 1, "snappy": 2, "lz4": 3, "zstd": 4}
MESSAGE_TOO_LARGE, INVALID_RECORD = 10, 87
HEADER_LEN = 61
LINES = [b'{"level": "INFO", "path": "/orders/%d", "status": 200}' % (number * 7919) for number in range(100)]


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    settings = {"compression.type": "snappy", "transaction.state.log.num.partitions": 1, "trust.compressed.batches": "true"}
    with Broker(tmp_path_factory.mktemp("node"), **settings) as running:
        yield running


@pytest.fixture(scope="module")
def cli(node):
    return Commands(node.bootstrap)


def batch(codec, values=LINES, producer=-1, sequence=-1):
    builder = DefaultRecordBatchBuilder(2, CODECS[codec], False, producer, min(producer, 0), sequence, 1 << 30)
    for delta, value in enumerate(values):
        builder.append(delta, int(time.time() * 1000), None, value, [("header", b"kept")])
    return bytes(builder.build())


def send(node, topic, records, version=8):
    """The error code and the offset, from a leader that is ready."""

    def attempt():
        data = [{"name": topic, "partition_data": [{"index": 0, "records": records}]}]
        with Connection(node.port) as connection:
            response = connection.ask("Produce", version, acks=-1, timeout_ms=60_000, topic_data=data)
        answer = response["responses"][0]["partition_responses"][0]
        return answer["error_code"], answer["base_offset"]

    return wait_for(attempt, lambda answer: answer[0] not in (3, 6))


def stored(node, topic):
    """The bytes of each batch."""
    topics = [{"topic": topic, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 24}]}]
    with Connection(node.port) as connection:
        response = connection.ask("Fetch", 11, replica_id=-1, max_wait_ms=0, min_bytes=0, max_bytes=1 << 24, topics=topics)
    rest = bytes(response["responses"][0]["partitions"][0]["records"] or b"")
    batches = []
    while rest:
        end = 12 + int.from_bytes(rest[8:12])
        batches.append(rest[:end])
        rest = rest[end:]
    return batches


def codecs_of(batches):
    return [list(CODECS)[DefaultRecordBatch(each).compression_type] for each in batches]


@pytest.mark.parametrize("codec", CODECS)
def test_each_codec_becomes_the_topics_and_a_batch_that_has_it_stays(node, cli, codec):
    cli.create(codec, compression__type=codec)
    sent = {name: batch(name, producer=7, sequence=number * len(LINES)) for number, name in enumerate(CODECS)}
    for _ in ("new", "retried"):
        assert [send(node, codec, records) for records in sent.values()] == [(0, number * len(LINES)) for number in range(len(sent))]

    batches = stored(node, codec)
    assert codecs_of(batches) == [codec] * len(sent)
    assert batches[CODECS[codec]][16:] == sent[codec][16:]
    read = [(record.value(), record.headers()) for record in cli.read(codec)]
    assert read == [(line, [("header", b"kept")]) for line in LINES] * len(sent)


def test_the_brokers_default_and_its_level_apply_and_can_change(node, cli):
    def stored_as(topic):
        cli.create(topic)
        assert send(node, topic, batch("lz4")) == (0, 0)
        return stored(node, topic)[0]

    assert codecs_of([stored_as("static")]) == ["snappy"]
    cli.done("cluster", "config", "compression.type=zstd", "compression.zstd.level=-1000")
    fast = stored_as("fast")
    cli.done("cluster", "config", "compression.zstd.level=19")
    small = stored_as("small")
    assert codecs_of([fast, small]) == ["zstd", "zstd"]
    assert len(fast) > 2 * len(small)
    assert "-131072 to 22" in cli.failed("cluster", "config", "compression.zstd.level=23")
    assert "one of" in cli.failed("topic", "config", "small", "compression.type=none")


def test_transactions_are_recompressed_with_the_append_time_but_not_their_markers(node, cli):
    cli.create("ledger", compression__type="gzip", message__timestamp__type="LogAppendTime")
    write_transactions(cli, "ledger")
    batches = wait_for(lambda: [DefaultRecordBatch(each) for each in stored(node, "ledger")], lambda batches: len(batches) == 8)
    assert {(each.is_control_batch, each.compression_type, each.is_transactional) for each in batches} == {(False, 1, True), (True, 0, True)}
    assert [(record.value(), record.timestamp()[0]) for record in cli.read("ledger")] == [(b"commit", 2)] * 4


def test_the_limit_applies_to_the_batch_as_sent_and_as_stored(node, cli):
    cli.create("plain", compression__type="uncompressed")
    assert send(node, "plain", batch("zstd", [bytes(2 << 20)])) == (MESSAGE_TOO_LARGE, -1)
    # This batch is far longer than the memory that is reserved for it at first.
    assert send(node, "plain", batch("zstd", [bytes(1_000_000)])) == (0, 0)
    cli.create("packed", compression__type="lz4", max__message__bytes=50_000)
    assert send(node, "packed", batch("uncompressed", [bytes(50_000)])) == (MESSAGE_TOO_LARGE, -1)
    assert send(node, "packed", batch("zstd", [random.Random(1).randbytes(1000) * 3000])) == (MESSAGE_TOO_LARGE, -1)
    assert send(node, "packed", batch("zstd", [bytes(3 << 20)])) == (0, 0)
    wait_for(lambda: node.metric(f'norn_budget_used_bytes{{class="produce_conversion",log_directory="{node.data}"}}') == 0)


def test_a_batch_that_is_recompressed_is_validated_even_if_trusted(node, cli):
    cli.create("keyed", compression__type="zstd", cleanup__policy="compact")
    assert send(node, "keyed", batch("gzip")) == (INVALID_RECORD, -1)


def test_a_long_conversion_holds_no_memory_that_other_partitions_need(node, cli):
    cli.create("slow", compression__type="zstd", compression__zstd__level=19)
    records = batch("uncompressed", LINES * 100)

    def used():
        return {name: int(value) for name, value in re.findall(r'(?m)^norn_budget_used_bytes{class="(\w+)".* (\d+)$', node.metrics_page())}

    running = []
    with ThreadPoolExecutor() as pool:
        while not running:
            sent = pool.submit(send, node, "slow", records)
            while not sent.done():
                running += [budgets for budgets in [used()] if budgets["decoding"]]
            assert sent.result()[0] == 0
    assert all(budgets["produce_conversion"] < len(records) / 2 for budgets in running)


def test_pipelined_batches_keep_their_order_whichever_is_slower_to_convert(node, cli):
    cli.create("ordered", compression__type="zstd")
    values = [b"%d " % number * (20_000 if number % 3 == 0 else 1) for number in range(30)]
    producer = kafka.KafkaProducer(bootstrap_servers=node.bootstrap, enable_idempotence=False, batch_size=1, acks=1)
    for sent in [producer.send("ordered", value) for value in values]:
        sent.get(60)
    producer.close()
    assert [record.value() for record in cli.read("ordered")] == values


@pytest.mark.parametrize("codec", [None, "gzip"])
def test_clients_that_do_not_know_zstd_use_a_zstd_topic(node, cli, codec):
    topic = f"old-{codec}"
    cli.create(topic, compression__type="zstd")
    assert send(node, topic, batch("gzip", LINES[:50]), version=3) == (0, 0)
    old = {"bootstrap_servers": node.bootstrap, "api_version": (0, 10, 1)}
    producer = kafka.KafkaProducer(**old, compression_type=codec, linger_ms=1000)
    for line in LINES[50:]:
        producer.send(topic, line)
    producer.close(60)
    assert set(codecs_of(stored(node, topic))) == {"zstd"}

    consumer = kafka.KafkaConsumer(topic, **old, auto_offset_reset="earliest", fetch_max_wait_ms=10, consumer_timeout_ms=60_000)
    assert [next(consumer).value for _ in LINES] == LINES
    consumer.close()


def test_a_mirror_keeps_the_batches_of_its_source(node, cli, tmp_path):
    with Broker(tmp_path) as source:
        source_cli = Commands(source.bootstrap)
        source_cli.create("copied")
        assert send(source, "copied", batch("gzip")) == (0, 0)
        source_cli.done("topic", "config", "copied", "compression.type=lz4")
        cli.done("mirror", "create", "copy", "--from", source.bootstrap, "--topics", "copied")
        (copy,) = wait_for(lambda: stored(node, "copied"))
        assert copy[HEADER_LEN:] == stored(source, "copied")[0][HEADER_LEN:]

        cli.done("mirror", "promote", "copy", "--force")
    wait_for(lambda: send(node, "copied", batch("gzip")) == (0, len(LINES)))
    assert codecs_of(stored(node, "copied")) == ["gzip", "lz4"]
