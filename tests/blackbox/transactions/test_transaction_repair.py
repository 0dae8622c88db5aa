"""A replica that has to replace corrupt batches of transactions learns their outcomes from the repaired log."""

import pathlib

from peer_links import create, in_sync, wait_until
from test_transactions import TIMEOUT_S, becomes, begin, producer_of, read
from voters import three_voters


def batch_ends(segment):
    ends = [0]
    while ends[-1] < len(segment):
        ends.append(ends[-1] + 12 + int.from_bytes(segment[ends[-1] + 8 : ends[-1] + 12], "big"))
    return ends[1:]


def test_a_repaired_replica_hides_aborted_records_and_shows_committed_ones(tmp_path):
    def prepare(_, node):
        node.settings["transaction.state.log.num.partitions"] = 1

    with three_voters(tmp_path, prepare) as (source, corrupt, _):
        create(source, "t", [1, 2], **{"min.insync.replicas": "1"})
        producer = producer_of(source, "t")
        commit, abort = producer.commit_transaction, producer.abort_transaction
        for value, end in [("a", commit), ("b", abort), ("c", commit), ("d", abort), ("e", commit)]:
            begin(producer, "t", value)
            end(TIMEOUT_S)
        becomes(lambda: read(source, "t"), ["a", "c", "e"])
        log = pathlib.Path(corrupt.settings["log.dirs"], "t-0")
        segment = log / f"{0:020}.log"
        wait_until(lambda: len(batch_ends(segment.read_bytes())) >= 10, corrupt)
        corrupt.stop()

        whole = segment.read_bytes()
        ends, flipped = batch_ends(whole), bytearray(whole)
        # The marker of "a", and the record "d".
        for batch in (1, 6):
            flipped[ends[batch] - 2] ^= 1
        segment.write_bytes(flipped)
        for snapshot in log.glob("*.snapshot"):
            snapshot.unlink()
        corrupt.start(60)
        wait_until(lambda: segment.read_bytes().startswith(whole) and in_sync(source, "t") == {1, 2}, corrupt)
        source.stop()
        becomes(lambda: read(corrupt, "t"), ["a", "c", "e"])
