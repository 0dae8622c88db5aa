"""A replica that has to replace corrupt batches of transactions learns their outcomes from the repaired log."""

import pathlib
from contextlib import closing

from confluent_kafka import Consumer, TopicPartition
from peer_links import create, in_sync
from transactional import TIMEOUT_S, begin, producer_of, read
from voters import three_voters
from waiting import wait_for


def one_coordinator(_, node):
    node.settings.update({"transaction.state.log.num.partitions": 1, "offsets.topic.num.partitions": 1})


def batch_ends(segment):
    ends = [0]
    while ends[-1] < len(segment):
        ends.append(ends[-1] + 12 + int.from_bytes(segment[ends[-1] + 8 : ends[-1] + 12], "big"))
    return ends[1:]


def test_a_repaired_replica_hides_aborted_records_and_shows_committed_ones(tmp_path):
    with three_voters(tmp_path, one_coordinator) as (source, corrupt, _):
        create(source, "t", [1, 2], **{"min.insync.replicas": "1"})
        producer = producer_of(source, "t")
        commit, abort = producer.commit_transaction, producer.abort_transaction
        for value, end in [("a", commit), ("b", abort), ("c", commit), ("d", abort), ("e", commit)]:
            begin(producer, "t", value)
            end(TIMEOUT_S)
        wait_for(lambda: read(source, "t") == ["a", "c", "e"])
        log = pathlib.Path(corrupt.settings["log.dirs"], "t-0")
        segment = log / f"{0:020}.log"
        wait_for(lambda: len(batch_ends(segment.read_bytes())) >= 10)
        corrupt.stop()

        whole = segment.read_bytes()
        ends, flipped = batch_ends(whole), bytearray(whole)
        # The marker of "a", and the record "d".
        for batch in (1, 6):
            flipped[ends[batch] - 2] ^= 1
        segment.write_bytes(flipped)
        for snapshot in log.glob("*.snapshot"):
            snapshot.unlink()
        corrupt.start()
        wait_for(lambda: segment.read_bytes().startswith(whole) and in_sync(source, "t") == {1, 2})
        source.stop()
        wait_for(lambda: read(corrupt, "t") == ["a", "c", "e"])


def test_librdkafka_waits_for_a_repair_instead_of_reporting_the_end(tmp_path):
    with three_voters(tmp_path, one_coordinator) as (corrupt, source, _):
        create(corrupt, "t", [1, 2], **{"min.insync.replicas": "1"})
        producer, values = producer_of(corrupt, "t"), ["before", "damaged", "after"]
        for value in values:
            begin(producer, "t", value)
            producer.commit_transaction(TIMEOUT_S)
        wait_for(lambda: read(corrupt, "t") == values)
        wait_for(lambda: in_sync(corrupt, "t") == {1, 2})
        source.stop()
        corrupt.stop()
        log = pathlib.Path(corrupt.settings["log.dirs"], "t-0")
        segment = log / f"{0:020}.log"
        segment.write_bytes(segment.read_bytes().replace(b"damaged", b"DAMAGED"))
        for snapshot in log.glob("*.snapshot"):
            snapshot.unlink()
        corrupt.start()

        settings = {"group.id": "g", "enable.auto.commit": False, "enable.partition.eof": True, "log_level": 0}
        with closing(Consumer({"bootstrap.servers": corrupt.bootstrap, **settings})) as consumer:
            consumer.assign([TopicPartition("t", 0, 0)])
            messages = consumer.consume(1, 60) + consumer.consume(1, 2)
            source.start()
            messages += consumer.consume(2, 60)
            assert [message.error() or message.value().decode() for message in messages] == values
