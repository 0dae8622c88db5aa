"""Bodies of the APIs of consumer groups and share groups, which kafka-python lacks. All their versions are flexible."""

import io
import struct
import uuid

KEYS = {"ConsumerGroupHeartbeat": 68, "ConsumerGroupDescribe": 69}
NULL = NO_TAGS = b"\0"
JOINING, LEAVING = 0, -1


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def text(value):
    return NULL if value is None else varint(len(value.encode()) + 1) + value.encode()


def array(encoded):
    return NULL if encoded is None else varint(len(encoded) + 1) + b"".join(encoded)


def texts(values):
    return array(None if values is None else [text(value) for value in values])


def heartbeat(group, member="m", epoch=JOINING, *, version=1, topics=None, pattern=None, assignor=None, instance=None, owned=None):
    """A ConsumerGroupHeartbeat. `owned` has the partitions by topic id."""
    def of_topic(topic_id, indexes):
        return topic_id.bytes + array([struct.pack(">i", index) for index in indexes]) + NO_TAGS

    owned = {} if epoch == JOINING else owned
    return b"".join([text(group), text(member), struct.pack(">i", epoch), text(instance), NULL,
                     struct.pack(">i", 300_000 if epoch == JOINING else -1), texts(topics), text(pattern) * version, text(assignor),
                     array(None if owned is None else [of_topic(*topic) for topic in owned.items()]), NO_TAGS])


def description(group):
    """A ConsumerGroupDescribe or ShareGroupDescribe."""
    return texts([group]) + b"\0" + NO_TAGS


class Reader(io.BytesIO):
    """Reads a response, from behind its throttle time."""

    def __init__(self, frame):
        super().__init__(frame[9:])

    def number(self, size):
        return int.from_bytes(self.read(size), "big", signed=True)

    def varint(self):
        byte = self.read(1)[0]
        return byte if byte < 128 else byte & 127 | self.varint() << 7

    def text(self):
        length = self.varint()
        return self.read(length - 1).decode() if length else None

    def array(self, item):
        return [item() for _ in range(self.varint() - 1)]


def heartbeat_answer(frame):
    """Of a consumer group or a share group."""
    def topic():
        topic_id, indexes = uuid.UUID(bytes=reader.read(16)), reader.array(lambda: reader.number(4))
        reader.read(1)
        return topic_id, indexes

    reader = Reader(frame)
    return {"error_code": reader.number(2), "error_message": reader.text(), "member_id": reader.text(), "member_epoch": reader.number(4),
            "interval_ms": reader.number(4), "assignment": dict(reader.array(topic)) if reader.number(1) == 1 else None}


def first_group(frame):
    """The beginning of a description."""
    reader = Reader(frame)
    reader.varint()
    return {"error_code": reader.number(2), "error_message": reader.text(), "group_id": reader.text(), "state": reader.text()}


ANSWERS = {"ConsumerGroupHeartbeat": heartbeat_answer, "ConsumerGroupDescribe": first_group}
