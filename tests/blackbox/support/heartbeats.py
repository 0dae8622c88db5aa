"""Heartbeats of consumer groups and share groups, sent one by one."""

import struct

from group_wire import NO_TAGS, NULL, heartbeat, heartbeat_answer, text, texts
from waiting import wait_for

QUICK = {"group.consumer.heartbeat.interval.ms": 100, "group.consumer.min.heartbeat.interval.ms": 100, "offsets.topic.num.partitions": 2,
         "transaction.state.log.num.partitions": 1, "share.coordinator.state.topic.num.partitions": 1}
COORDINATOR_IS_MISSING = (14, 15, 16)
SHARE_GROUP_HEARTBEAT = 76


def answered(connection, group, ask):
    """Repeats a request while the group has no coordinator."""
    def is_answered():
        connection.ask("FindCoordinator", 1, key=group, key_type=0)
        answers.append(ask())
        return answers[-1]["error_code"] not in COORDINATOR_IS_MISSING

    answers = []
    wait_for(is_answered)
    return answers[-1]


def beat(connection, group, *member, **fields):
    return answered(connection, group, lambda: connection.ask("ConsumerGroupHeartbeat", 1, body=heartbeat(group, *member, **fields)))


def share_beat(connection, group, epoch, topics=None):
    def ask():
        body = text(group) + text("sharer") + struct.pack(">i", epoch) + NULL + texts(topics) + NO_TAGS
        connection.send_frame(struct.pack(">hhihb", SHARE_GROUP_HEARTBEAT, 1, 1, -1, 0) + body)
        return heartbeat_answer(connection.receive_frame())

    return answered(connection, group, ask)
