"""The requests of share consumers, which kafka-python lacks. Each function encodes the body of one, or decodes that of a response."""

import struct
import uuid

GAP, ACCEPT, RELEASE, REJECT = range(4)
NO_TAGS = b"\0"


def uvarint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + uvarint(number >> 7)


def string(text):
    return b"\0" if text is None else uvarint(len(text.encode()) + 1) + text.encode()


def array(items):
    return uvarint(len(items) + 1) + b"".join(items)


def topics(topic_id, acks):
    """`acks` has the batches of each partition: their first and last offsets, and their types."""
    def batch(first, last, *types):
        return struct.pack(">qq", first, last) + array([struct.pack(">b", kind) for kind in types]) + NO_TAGS

    partitions = [struct.pack(">i", index) + array([batch(*each) for each in batches]) + NO_TAGS for index, batches in acks.items()]
    return array([topic_id.bytes + array(partitions) + NO_TAGS] if acks else [])


def heartbeat(group, member, epoch, topic):
    return string(group) + string(member) + struct.pack(">i", epoch) + string(None) + array([string(topic)]) + NO_TAGS


def fetch(group, member, epoch, topic_id, acks, wait_ms=0, min_bytes=1, max_bytes=1 << 20, max_records=500, forget=()):
    limits = struct.pack(">6i", epoch, wait_ms, min_bytes, max_bytes, max_records, max_records)
    forgotten = [topic_id.bytes + array([struct.pack(">i", index) for index in forget]) + NO_TAGS] if forget else []
    return string(group) + string(member) + limits + topics(topic_id, acks) + array(forgotten) + NO_TAGS


def acknowledge(group, member, epoch, topic_id, acks):
    return string(group) + string(member) + struct.pack(">i", epoch) + topics(topic_id, acks) + NO_TAGS


class Reader:
    """Reads a response without tagged fields, from its throttle time on."""

    def __init__(self, frame):
        self.rest = frame[5:]

    def take(self, count):
        taken, self.rest = self.rest[:count], self.rest[count:]
        return taken

    def numbers(self, layout):
        return struct.unpack(">" + layout, self.take(struct.calcsize(">" + layout)))

    def uvarint(self):
        [byte] = self.take(1)
        return byte if byte < 128 else byte - 128 + 128 * self.uvarint()

    def bytes(self):
        return self.take(max(self.uvarint() - 1, 0))

    def error(self, prefix=""):
        return {f"{prefix}error_code": self.numbers("h")[0], f"{prefix}message": self.bytes().decode()}

    def structs(self, read):
        return [(read(), self.take(1))[0] for _ in range(self.uvarint() - 1)]

    def head(self):
        return {"throttle_ms": self.numbers("i")[0], **self.error()}

    def partitions(self, fields):
        def partition():
            return {"index": self.numbers("i")[0], **self.error(), **fields()}

        by_topic = self.structs(lambda: (uuid.UUID(bytes=self.take(16)), self.structs(partition))[1])
        endpoints = self.structs(lambda: (self.numbers("i")[0], (self.bytes().decode(), self.numbers("i")[0]), self.bytes())[:2])
        assert self.rest == NO_TAGS
        return {"partitions": [each for partitions in by_topic for each in partitions], "endpoints": dict(endpoints)}


def heartbeat_response(frame):
    """`assigned` is None unless the assignment has changed."""
    reader = Reader(frame)
    head, _member, (epoch, _interval, has_assignment) = reader.head(), reader.bytes(), reader.numbers("iib")
    assigned = reader.structs(lambda: (reader.take(16), reader.numbers(f"{reader.uvarint() - 1}i"))[1]) if has_assignment > 0 else None
    return {**head, "epoch": epoch, "assigned": assigned}


def fetch_response(frame):
    reader = Reader(frame)

    def fields():
        return {**reader.error("acknowledge_"), "leader": reader.numbers("iix")[0], "records": reader.bytes(),
                "acquired": reader.structs(lambda: reader.numbers("qqh"))}

    return {**reader.head(), "lock_ms": reader.numbers("i")[0], **reader.partitions(fields)}


def acknowledge_response(frame):
    reader = Reader(frame)
    return {**reader.head(), **reader.partitions(lambda: {"leader": reader.numbers("iix")[0]})}
