"""A batch header that changes on the disk of a running broker reaches no consumer, and is repaired from the other replicas."""

import struct

import compaction
import pytest
from batches import append
from broker import Cluster, wait_until_healthy
from peer_links import create
from stored_data import call, text
from tiered import list_offset
from waiting import wait_for

FETCH = 1
CORRUPT_MESSAGE = 2
HEADER_LEN = 61
# A byte of the base offset, the length, the leader epoch, the magic, the attributes and the first timestamp.
FIELDS = (6, 11, 15, 16, 22, 34)
TIMESTAMP = 1_700_000_000_000


@pytest.fixture(scope="module")
def nodes(module_path):
    with Cluster(3, module_path, **compaction.QUICK_CLEANER) as cluster:
        wait_until_healthy(cluster.bootstrap)
        yield cluster.nodes


def fill(leader, topic, **config):
    """Writes four batches of two records."""
    create(leader, topic, [1, 2, 3], **{"retention.ms": "-1", **config})
    for batch in range(4):
        append(leader, topic, [(None, b"x" * 1500)] * 2, timestamp=TIMESTAMP + batch)


def split(batches):
    while batches:
        size = 12 + int.from_bytes(batches[8:12], "big")
        yield batches[:size]
        batches = batches[size:]


def fetch(node, topic, offset):
    """The batches of one Fetch in version 11, which followers serve too."""
    partition = struct.pack(">iiiqqi", 1, 0, -1, offset, -1, 1 << 20)
    body = struct.pack(">iiiibiii", -1, 0, 1, 1 << 20, 0, 0, -1, 1) + text(topic) + partition + bytes(4) + text("rack")
    answer = call(("127.0.0.1", node.port), FETCH, 11, body)[22 + len(text(topic)) :]
    assert int.from_bytes(answer[:2], "big") != CORRUPT_MESSAGE
    return list(split(answer[38:]))


def next_offset(batches):
    return int.from_bytes(batches[-1][:8], "big") + int.from_bytes(batches[-1][23:27], "big") + 1 if batches else 0


def consume(node, topic, end, expected=None):
    """All batches with records before `end`. Fails at the first one that differs from the `expected` ones."""
    batches = []

    def with_records():
        # A response that ends in a gap of a compacted log has an empty batch for it.
        return [batch for batch in batches if len(batch) > HEADER_LEN]

    def is_at_end():
        batches.extend(fetch(node, topic, next_offset(batches)))
        assert expected is None or with_records() == expected[: len(with_records())]
        return next_offset(batches) >= end

    wait_for(is_at_end)
    return with_records()


def flip(node, topic, batch, byte):
    def stored():
        return [path for path in (node.data / f"{topic}-0").glob("*.log") if batch in path.read_bytes()]

    [path] = wait_for(stored, lambda paths: len(paths) == 1, ignoring=(FileNotFoundError,))
    with open(path, "r+b") as segment:
        segment.seek(segment.read().index(batch) + byte)
        segment.write(bytes([batch[byte] ^ 1]))


@pytest.mark.parametrize(
    ("topic", "replica", "positions", "config"),
    [("leader", 0, range(HEADER_LEN), {}), ("follower", 1, FIELDS, {}), ("closed", 0, FIELDS, {"internal.segment.bytes": "7000"})],
)
def test_each_changed_byte_of_a_header_is_reported_and_repaired(nodes, topic, replica, positions, config):
    fill(nodes[0], topic, **config)
    node = nodes[replica]
    written = consume(node, topic, 8)
    reported = node.metric("norn_corrupt_batches_total")
    for byte in positions:
        flip(node, topic, written[1], byte)
        assert consume(node, topic, 8, written) == written
    wait_for(lambda: node.metric("norn_corrupt_batches_total") >= reported + len(positions))
    node.wait_for_log(f"{topic}-0/{0:020}.log is corrupt at byte {len(written[0])}")


def test_librdkafka_skips_nothing_after_a_changed_base_offset(nodes):
    leader = nodes[0]
    fill(leader, "client")
    flip(leader, "client", consume(leader, "client", 8)[2], 6)
    records = compaction.read(leader.bootstrap, "client", **{"check.crcs": False})
    assert [offset for offset, _, _ in records] == list(range(8))


def test_a_search_by_timestamp_waits_for_the_repair(nodes):
    leader = nodes[0]
    fill(leader, "search")
    flip(leader, "search", consume(leader, "search", 8)[1], 6)
    assert wait_for(lambda: list_offset(leader.port, "search", TIMESTAMP + 1), lambda offset: offset is not None) == 2


def test_a_changed_epoch_between_gaps_is_repaired(nodes):
    leader = nodes[0]
    compaction.create(leader.bootstrap, "gaps", (1, 2, 3))
    for key in (b"a", b"b", b"a", b"a"):
        append(leader, "gaps", [(key, b"value")])
    kept = wait_for(lambda: consume(leader, "gaps", 4), lambda batches: len(batches) == 2)
    flip(leader, "gaps", kept[0], 15)
    assert consume(leader, "gaps", 4, kept) == kept
