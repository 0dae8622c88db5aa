"""Bodies of ShareFetch and ShareAcknowledge, which kafka-python lacks."""

import struct

from group_wire import NO_TAGS, Reader, array, text

KEYS = {"ShareFetch": 78, "ShareAcknowledge": 79}
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
BATCH_OPTIMIZED, RECORD_LIMIT = range(2)


def one_partition(topic_id, index, acks):
    """Each of the `acks` has a first offset, a last one, and its types."""
    def batch(first, last, *types):
        return struct.pack(">qq", first, last) + array([struct.pack(">b", kind) for kind in types]) + NO_TAGS

    return array([topic_id.bytes + array([struct.pack(">i", index) + array([batch(*each) for each in acks]) + NO_TAGS]) + NO_TAGS])


def fetch(group, member, epoch, topic_id, acks=(), *, wait_ms=0, min_bytes=1, max_bytes=1 << 20, max_records=500, forgets=False, index=0,
          batch_size=None, version=1, mode=BATCH_OPTIMIZED, renews=False):
    limits = struct.pack(">6i", epoch, wait_ms, min_bytes, max_bytes, max_records, batch_size or max_records)
    limits += struct.pack(">b?", mode, renews) * (version >= 2)
    forgotten = [topic_id.bytes + array([struct.pack(">i", index)]) + NO_TAGS] * forgets
    return text(group) + text(member) + limits + one_partition(topic_id, index, acks) + array(forgotten) + NO_TAGS


def acknowledge(group, member, epoch, topic_id, acks=(), *, version=1, renews=False):
    flag = bytes([renews]) * (version >= 2)
    return text(group) + text(member) + struct.pack(">i", epoch) + flag + one_partition(topic_id, 0, acks) + NO_TAGS


def answer(frame, is_fetch, version=1):
    """With the partitions of all topics in one list."""
    def structs(read):
        return reader.array(lambda: (read(), reader.read(1))[0])

    def error(prefix=""):
        return {f"{prefix}error_code": reader.number(2), f"{prefix}message": reader.text()}

    def partition():
        fields = {"index": reader.number(4), **error(), **(error("acknowledge_") if is_fetch else {}), "leader": reader.number(4)}
        reader.read(5)
        if is_fetch:
            fields["records"] = reader.read(reader.varint() - 1)
            fields["acquired"] = structs(lambda: (reader.number(8), reader.number(8), reader.number(2)))
        return fields

    reader = Reader(frame)
    head = {"throttle_ms": int.from_bytes(frame[5:9], "big"), **error(), "lock_ms": reader.number(4) if is_fetch or version >= 2 else None}
    topics = structs(lambda: (reader.read(16), structs(partition))[1])
    endpoints = structs(lambda: (reader.number(4), (reader.text(), reader.number(4)), reader.text())[:2])
    assert reader.read() == NO_TAGS
    return {**head, "partitions": [each for partitions in topics for each in partitions], "endpoints": dict(endpoints)}


ANSWERS = {"ShareFetch": lambda frame: answer(frame, True), "ShareAcknowledge": lambda frame: answer(frame, False)}
LATER_ANSWERS = {("ShareAcknowledge", 2): lambda frame: answer(frame, False, 2)}
