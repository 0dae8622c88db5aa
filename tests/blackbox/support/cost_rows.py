"""For each API: the requests below 1 MB that multiply the most, against the state that test_request_costs.py creates.

The bodies are in flexible versions, whose elements are shortest. A body is a function of the id of the topic `t`.
"""

import itertools
import string
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass

from acl_server import batch
from group_wire import NO_TAGS, NULL, array, text, varint
from kafka.record.util import calc_crc32c
from refused_wire import AFTER_TASKS, BEFORE_TASKS, STATES, after_index

REQUEST_BYTES_MAX = 1_000_000
# Nearly the most entries that a request of that size may have, and the most items of one change of the metadata.
ENTRIES, ITEMS = 65_000, 10_000
# The topic `t` has so many partitions. Each of the groups has nearly 1 MB of members, or 4 MB of offsets.
PARTITIONS = 1000
MEMBER_GROUPS = [f"members-{number}" for number in range(120)]
OFFSET_GROUPS = [f"offsets-{number}" for number in range(20)]
LONG = "n" * 32_000
EMPTY = array([])
TRUE, FALSE = b"\1", b"\0"
OF_TOPIC, OF_BROKER, OF_GROUP = b"\2", b"\4", b"\x20"
# Each character of a name passes about 2,000 states.
SLOW_PATTERN = "(?:.*){600}!"


@dataclass(frozen=True)
class Row:
    api: str
    version: int
    variant: str
    body: Callable
    # Whether the broker closes the connection, since the request exceeds a limit.
    is_refused: bool = False
    # Whether its user has any ACL.
    is_allowed: bool = True

    @property
    def name(self):
        return f"{self.api} {self.variant}".strip()


def row(api, version, variant, *fields, **options):
    """A field is its bytes, or a function that makes them of the topic's id."""
    def body(topic_id):
        return b"".join(field(topic_id.bytes) if callable(field) else field for field in fields) + NO_TAGS

    return Row(api, version, variant, body, **options)


def i16(number):
    return struct.pack(">h", number)


def i32(number):
    return struct.pack(">i", number)


def i64(number):
    return struct.pack(">q", number)


def blob(data):
    return varint(len(data) + 1) + data


def one(*fields):
    """An array of one structure."""
    return array([b"".join(fields) + NO_TAGS])


def many(elements, most):
    """An array of as many elements as fit into a request, beside one long name."""
    room, taken = REQUEST_BYTES_MAX - len(LONG) - 1000, []
    for element in itertools.islice(elements, most):
        if (room := room - len(element)) < 0:
            break
        taken.append(element)
    return array(taken)


def repeated(element, most=ENTRIES):
    return lambda _: many(itertools.repeat(element), most)


def names(after=b"", before=b"", most=ENTRIES):
    """Distinct names of three letters, each between other fields."""
    def letters():
        return itertools.product((string.ascii_letters + string.digits).encode(), repeat=3)

    return lambda _: many((before + b"\4" + bytes(name) + after for name in letters()), most)


def indexes(after=b"", most=None):
    """Distinct partitions, each before other fields."""
    return lambda _: many((i32(index) + after for index in itertools.count()), most)


def topic(name, partitions):
    """An array of one topic. Without a name it is `t`, by its id."""
    return lambda topic_id: one(topic_id if name is None else text(name), partitions(topic_id))


def all_of(ids, after=b""):
    return array([text(name) + after for name in ids])


def zstd_batch(value_bytes, window_log):
    """A batch of one record, whose value repeats one byte. Four bytes stand for each 128 KiB of it."""
    def block(size, is_run=False, is_last=False):
        return (size << 3 | is_run << 1 | is_last).to_bytes(3, "little")

    fields = b"\0\0\0\1" + varint(2 * value_bytes)
    start = varint(2 * (len(fields) + value_bytes + 1)) + fields
    frame = b"\x28\xb5\x2f\xfd\0" + bytes([window_log - 10 << 3]) + block(len(start)) + start
    frame += (block(1 << 17, is_run=True) + b"v") * (value_bytes >> 17) + block(1, is_last=True) + b"\0"
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 4, 0, now, now, -1, -1, -1, 1) + frame
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, calc_crc32c(checked)) + checked


MEMBER = text("members-0") + i32(1) + text("nobody") + NULL
COMMITTER = i32(-1) + text("") + NULL
OFFSET = i64(1) + i32(-1) + NULL + NO_TAGS
PRODUCER = text("x") + i64(1 << 40) + i16(0)
TIMEOUT = i32(30_000)
FETCH = i32(-1) + i32(0) + i32(1) + i32(1 << 20) + FALSE + i32(0) + i32(0)
SHARE_FETCH = text("shared") + text("m") + i32(0) + i32(0) + i32(1) + i32(1 << 20) + i32(500) + i32(500)
FETCHED = i32(-1) + i64(0) + i32(-1) + i64(-1) + i32(1 << 20) + NO_TAGS
ANY_ACL = b"\1" + NULL + b"\1" + NULL + NULL + b"\1\1"
NO_ACL = b"\1" + NULL + b"\1" + text("User:none") + NULL + b"\1\1"
TAGGED = b"\1\x63\0"

RECORDS = [
    row("Produce", 9, "without records", NULL, i16(1), TIMEOUT, topic("t", repeated(i32(0) + NULL + NO_TAGS))),
    row("Produce", 9, "of too many partitions", NULL, i16(1), TIMEOUT, topic("t", indexes(NULL + NO_TAGS)), is_refused=True),
    row("Produce", 9, "of short batches", NULL, i16(1), TIMEOUT, topic("t", repeated(i32(1) + blob(batch()) + NO_TAGS))),
    row("Produce", 9, "with the widest window", NULL, i16(1), TIMEOUT, one(text("t"), one(i32(2), blob(zstd_batch(256 << 20, 27))))),
    row("Fetch", 12, "", FETCH, topic("t", indexes(FETCHED)), EMPTY, text("")),
    row("Fetch", 12, "of a long name", FETCH, topic(LONG, indexes(FETCHED)), EMPTY, text(""), is_refused=True),
    row("ListOffsets", 6, "", i32(-1), FALSE, topic("t", repeated(i32(0) + i32(-1) + i64(0) + NO_TAGS))),
    row("OffsetForLeaderEpoch", 4, "", i32(-1), topic("t", indexes(i32(-1) + i32(0) + NO_TAGS))),
    row("DeleteRecords", 2, "", topic("t", repeated(i32(0) + i64(0) + NO_TAGS)), TIMEOUT),
    row("DescribeProducers", 0, "of one partition", topic("t", repeated(i32(0)))),
    row("DescribeProducers", 0, "of an invalid name", topic("?" * 60, indexes())),
    row("DescribeProducers", 0, "of a long name", topic(LONG, indexes()), is_refused=True),
    row("ShareFetch", 1, "", SHARE_FETCH, topic(None, indexes(EMPTY + NO_TAGS, 20_000)), EMPTY),
    row("ShareFetch", 1, "of too many missing partitions", SHARE_FETCH, topic(None, indexes(EMPTY + NO_TAGS, 100_000)), EMPTY),
    row("ShareAcknowledge", 2, "with renewals", text("shared"), text("m"), i32(1), TRUE,
        topic(None, indexes(one(i64(0), i64(1 << 60), array([b"\4"])) + NO_TAGS))),
    row("ShareAcknowledge", 1, "", text("shared"), text("m"), i32(1), topic(None, indexes(EMPTY + NO_TAGS))),
]

TOPICS = [
    row("Metadata", 9, "of one topic", repeated(text("t") + NO_TAGS), TRUE, TRUE, TRUE),
    row("Metadata", 9, "of missing topics", names(NO_TAGS), TRUE, TRUE, FALSE),
    row("Metadata", 9, "with tagged fields", repeated(text("") + TAGGED), TRUE, TRUE, TRUE, is_refused=True),
    row("DescribeTopicPartitions", 0, "", names(NO_TAGS), i32(1 << 30), b"\xff"),
    row("CreateTopics", 7, "", names(i32(1) + i16(1) + EMPTY + EMPTY + NO_TAGS, most=ITEMS), TIMEOUT, TRUE),
    row("CreatePartitions", 3, "", names(i32(2) + NULL + NO_TAGS), TIMEOUT, TRUE),
    row("DeleteTopics", 5, "", names(), TIMEOUT),
]

GROUPS = [
    row("FindCoordinator", 4, "", b"\0", names()),
    row("FindCoordinator", 4, "of too many keys", b"\0", repeated(text(""), 250_000), is_refused=True),
    row("JoinGroup", 6, "", text("joined"), TIMEOUT, TIMEOUT, text(""), text("static"), text("x"), names(blob(b"") + NO_TAGS)),
    row("SyncGroup", 4, "", MEMBER, names(blob(b"") + NO_TAGS)),
    row("Heartbeat", 4, "", text(LONG), i32(1), text(LONG), text(LONG)),
    row("LeaveGroup", 4, "", text("members-0"), names(NULL + NO_TAGS)),
    row("OffsetCommit", 8, "of one partition", text("g" * 200), COMMITTER, topic("t", repeated(i32(0) + OFFSET))),
    row("OffsetCommit", 8, "of a long group", text(LONG), COMMITTER, topic("t", indexes(OFFSET, 500))),
    row("OffsetCommit", 8, "of too many copies", text(LONG), COMMITTER, topic("t", indexes(OFFSET)), is_refused=True),
    row("OffsetCommit", 10, "of one id", text("g" * 200), COMMITTER,
        lambda topic_id: many(itertools.repeat(topic_id + array([i32(0) + OFFSET]) + NO_TAGS), ENTRIES)),
    row("OffsetFetch", 10, "of unknown ids",
        lambda topic_id: one(text("offsets-0"), NULL, i32(-1), indexes(bytes(12) + array([i32(0)]) + NO_TAGS)(topic_id)), FALSE),
    row("OffsetFetch", 10, "of an unknown id's partitions",
        lambda topic_id: one(text("offsets-0"), NULL, i32(-1), one(bytes(16), indexes()(topic_id))), FALSE),
    row("OffsetFetch", 6, "of one partition", text("offsets-0"), topic("t", repeated(i32(0)))),
    row("OffsetFetch", 6, "of missing partitions", text("offsets-0"), topic("t", indexes())),
    row("OffsetFetch", 8, "of a group's missing partitions", topic("offsets-0", topic("t", indexes())), FALSE),
    row("OffsetFetch", 8, "of missing groups", names(one(text("t"), array([i32(0)])) + NO_TAGS, most=ENTRIES // 2), FALSE),
    row("OffsetFetch", 8, "of one group", repeated(text("offsets-0") + NULL + NO_TAGS), FALSE),
    row("OffsetFetch", 8, "of all groups", all_of(OFFSET_GROUPS, NULL + NO_TAGS), FALSE),
    # It has no flexible version.
    row("OffsetDelete", 0, "", i16(9), b"offsets-1", i32(1), i16(1), b"t", i32(240_000), i32(0) * 240_000),
    row("DescribeGroups", 6, "of one group", repeated(text("members-0")), TRUE),
    row("DescribeGroups", 6, "of all groups", all_of(MEMBER_GROUPS), TRUE),
    row("DescribeGroups", 6, "that are denied", names(), TRUE, is_allowed=False),
    row("ListGroups", 5, "", repeated(text("Stable")), EMPTY),
    row("DeleteGroups", 2, "", names()),
    row("ConsumerGroupHeartbeat", 1, "", text("named"), text("m"), i32(0), NULL, NULL, TIMEOUT, names(), NULL, NULL, EMPTY),
    row("ConsumerGroupHeartbeat", 1, "with a pattern", text("matched"), text("m"), i32(0), NULL, NULL, TIMEOUT, NULL,
        text("(.*)" * 200 + "(?:.*){1000}"), NULL, EMPTY),
    row("ConsumerGroupDescribe", 1, "", repeated(text("consumers")), TRUE),
    row("ShareGroupHeartbeat", 1, "", text("named-shared"), text("m"), i32(0), NULL, names()),
    row("ShareGroupDescribe", 1, "", repeated(text("shared")), TRUE),
    row("DescribeShareGroupOffsets", 0, "of one group", repeated(text("shared") + NULL + NO_TAGS)),
    row("DescribeShareGroupOffsets", 0, "of missing partitions", topic("shared", topic("t", indexes()))),
    row("DescribeShareGroupOffsets", 1, "with lags", topic("shared", topic("t", indexes()))),
    *(row(api, 0, "", text("shared"), topic(None, indexes(after_index(api)))) for api in STATES),
    row("StreamsGroupHeartbeat", 0, "", BEFORE_TASKS, names(EMPTY + NO_TAGS), AFTER_TASKS),
    row("StreamsGroupDescribe", 0, "", names(), TRUE),
    row("AlterShareGroupOffsets", 0, "", text("altered"), topic("t", indexes(i64(-2) + NO_TAGS))),
    row("DeleteShareGroupOffsets", 0, "", text("altered"), names(NO_TAGS)),
]

TRANSACTIONS = [
    row("InitProducerId", 2, "", text(LONG), TIMEOUT),
    row("AddPartitionsToTxn", 3, "", PRODUCER, topic("t", indexes())),
    row("AddOffsetsToTxn", 3, "", PRODUCER, text(LONG)),
    row("EndTxn", 3, "", text(LONG), i64(1), i16(0), FALSE),
    row("TxnOffsetCommit", 3, "", text("x"), text("g" * 200), i64(1 << 40), i16(0), COMMITTER, topic("t", indexes(OFFSET))),
    row("WriteTxnMarkers", 1, "", lambda topic_id: one(i64(1 << 40), i16(0), FALSE, topic("t", repeated(i32(0)))(topic_id), i32(0))),
    row("DescribeTransactions", 0, "", repeated(text("wide"))),
    row("ListTransactions", 2, "with states", names(), EMPTY, i64(-1), NULL),
    row("ListTransactions", 2, "with a pattern", EMPTY, EMPTY, i64(-1), text(SLOW_PATTERN)),
]

SETTINGS = [
    row("DescribeConfigs", 4, "of groups", names(NULL + NO_TAGS, OF_GROUP), TRUE, TRUE),
    row("DescribeConfigs", 4, "of the broker", names(NO_TAGS, OF_BROKER + text("1") + b"\2", ENTRIES // 2), TRUE, TRUE),
    row("DescribeConfigs", 4, "of the broker under many names",
        array([OF_BROKER + text(sign + "0" * zeros + "1") + NULL + NO_TAGS for zeros in range(900) for sign in ("", "+")]), TRUE, TRUE),
    row("AlterConfigs", 2, "", names(EMPTY + NO_TAGS, OF_TOPIC), TRUE),
    row("IncrementalAlterConfigs", 1, "", names(EMPTY + NO_TAGS, OF_GROUP, ITEMS), TRUE),
    row("ListConfigResources", 1, "", repeated(OF_TOPIC, 250_000)),
]

SECURITY = [
    row("ApiVersions", 3, "", text(LONG), text(LONG)),
    row("SaslHandshake", 1, "", i16(len(LONG)), LONG.encode()),
    row("SaslAuthenticate", 2, "", blob(bytes(900_000))),
    row("CreateDelegationToken", 2, "", names(text("") + NO_TAGS), i64(-1)),
    row("RenewDelegationToken", 2, "", blob(bytes(900_000)), i64(-1)),
    row("ExpireDelegationToken", 2, "", blob(bytes(900_000)), i64(-1)),
    row("DescribeDelegationToken", 2, "", names(text("") + NO_TAGS)),
    row("DescribeAcls", 3, "", ANY_ACL),
    row("CreateAcls", 3, "", names(b"\3" + text("") + text("") + b"\3\3" + NO_TAGS, OF_TOPIC)),
    row("DeleteAcls", 3, "of all", repeated(ANY_ACL + NO_TAGS, ITEMS)),
    row("DeleteAcls", 3, "of none", repeated(NO_ACL + NO_TAGS)),
    row("DescribeUserScramCredentials", 0, "", names(NO_TAGS)),
    row("AlterUserScramCredentials", 0, "", names(b"\x09" + NO_TAGS), EMPTY),
    row("DescribeClientQuotas", 1, "", EMPTY, FALSE),
    row("AlterClientQuotas", 1, "", repeated(EMPTY + EMPTY + NO_TAGS), TRUE),
]

NODES = [
    row("DescribeCluster", 0, "", TRUE),
    row("DescribeLogDirs", 4, "", topic("t", indexes())),
    row("AlterReplicaLogDirs", 2, "", topic("/missing", topic("t", indexes()))),
    row("ElectLeaders", 2, "", b"\0", topic("t", indexes()), TIMEOUT),
    row("AlterPartitionReassignments", 0, "", TIMEOUT, topic("n" * 90, indexes(NULL + NO_TAGS))),
    row("AlterPartitionReassignments", 0, "of a long name", TIMEOUT, topic(LONG, indexes(NULL + NO_TAGS)), is_refused=True),
    row("ListPartitionReassignments", 0, "", TIMEOUT, topic("t", indexes())),
    row("DescribeQuorum", 2, "", topic("t", indexes(NO_TAGS))),
    row("UpdateFeatures", 1, "", TIMEOUT, names(i16(1) + b"\1" + NO_TAGS), TRUE),
    row("UnregisterBroker", 0, "", i32(77)),
    row("AddRaftVoter", 0, "", text("other"), TIMEOUT, i32(77), bytes(16), names(text("") + i16(1) + NO_TAGS)),
    row("RemoveRaftVoter", 0, "", text(LONG), i32(77), bytes(16)),
]

ROWS = RECORDS + TOPICS + GROUPS + TRANSACTIONS + SETTINGS + SECURITY + NODES
