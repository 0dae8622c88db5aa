"""Bodies of the APIs of share groups and their offsets, which kafka-python lacks."""

import struct

from group_wire import NO_TAGS, NULL, Reader, array, first_group, heartbeat_answer, text, texts

KEYS = {"ShareGroupHeartbeat": 76, "ShareGroupDescribe": 77, "DescribeShareGroupOffsets": 90, "AlterShareGroupOffsets": 91,
        "DeleteShareGroupOffsets": 92}


def heartbeat(group, member, epoch, topics=None):
    return text(group) + text(member) + struct.pack(">i", epoch) + NULL + texts(topics) + NO_TAGS


def describe_offsets(group, partitions=None):
    """`partitions` has the indexes by topic."""
    def of_topic(name, indexes):
        return text(name) + array([struct.pack(">i", index) for index in indexes]) + NO_TAGS

    topics = None if partitions is None else [of_topic(*topic) for topic in partitions.items()]
    return array([text(group) + array(topics) + NO_TAGS]) + NO_TAGS


def alter_offsets(group, offsets):
    """`offsets` has the start offsets by topic and index."""
    def of_topic(name, by_index):
        return text(name) + array([struct.pack(">iq", *partition) + NO_TAGS for partition in by_index.items()]) + NO_TAGS

    return text(group) + array([of_topic(*topic) for topic in offsets.items()]) + NO_TAGS


def delete_offsets(group, *topics):
    return text(group) + array([text(name) + NO_TAGS for name in topics]) + NO_TAGS


def outcome(reader, **before):
    """The end of a structure."""
    read = {**before, "error_code": reader.number(2), "error_message": reader.text()}
    reader.read(1)
    return read


def topics_of(reader, partition):
    def topic():
        name, _, partitions, _ = reader.text(), reader.read(16), reader.array(partition), reader.read(1)
        return {"name": name, "partitions": partitions}

    return reader.array(topic)


def described(frame, has_lag=False):
    """Of the first group."""
    def partition():
        return outcome(reader, index=reader.number(4), start_offset=reader.number(8), leader_epoch=reader.number(4),
                       lag=reader.number(8) if has_lag else None)

    reader = Reader(frame)
    reader.varint()
    return outcome(reader, group_id=reader.text(), topics=topics_of(reader, partition))


def altered(frame):
    reader = Reader(frame)
    return {"error_code": reader.number(2), "error_message": reader.text(),
            "topics": topics_of(reader, lambda: outcome(reader, index=reader.number(4)))}


def deleted(frame):
    reader = Reader(frame)
    return {"error_code": reader.number(2), "error_message": reader.text(),
            "topics": reader.array(lambda: outcome(reader, name=reader.text(), topic_id=reader.read(16)))}


ANSWERS = {"ShareGroupHeartbeat": heartbeat_answer, "ShareGroupDescribe": first_group, "DescribeShareGroupOffsets": described,
           "AlterShareGroupOffsets": altered, "DeleteShareGroupOffsets": deleted}
LATER_ANSWERS = {("DescribeShareGroupOffsets", 1): lambda frame: described(frame, has_lag=True)}
