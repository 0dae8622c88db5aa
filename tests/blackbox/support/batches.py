"""Writes batches with chosen records and timestamps."""

import struct
import time

from kafka.record.default_records import DefaultRecordBatchBuilder
from stored_data import call, text
from waiting import wait_for

PRODUCE = 0


def append(node, topic, pairs, *, partition=0, timestamp=None, codec=0):
    """Writes keys and values as one batch."""
    builder = DefaultRecordBatchBuilder(2, codec, False, -1, -1, -1, 1 << 30)
    for delta, (key, value) in enumerate(pairs):
        builder.append(delta, timestamp or int(time.time() * 1000), key, value, [])
    batch = bytes(builder.build())
    body = struct.pack(">hhii", -1, -1, 30_000, 1) + text(topic) + struct.pack(">iii", 1, partition, len(batch)) + batch

    def is_accepted():
        response = call(("127.0.0.1", node.port), PRODUCE, 3, body)
        return struct.unpack_from(">h", response, 12 + len(text(topic))) == (0,)

    wait_for(is_accepted)
