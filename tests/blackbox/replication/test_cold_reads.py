"""Bytes that change on a broker's disk reach no consumer when their pages are loaded again, and are repaired from another replica."""

import contextlib
import ctypes
import mmap
import os
import socket
import struct
import subprocess

import pytest
from acl_server import Connection
from batches import append
from broker import Cluster, wait_until_healthy
from peer_links import create
from tiered import list_offset
from waiting import wait_for

TIMESTAMP = 1_700_000_000_000
KAFKA_STORAGE_ERROR = 56


@pytest.fixture(scope="module")
def leader(module_path):
    if subprocess.check_output(["stat", "-f", "-c", "%T", module_path], text=True).strip() == "tmpfs":
        pytest.skip("TMPDIR has no disk from which pages could be loaded")
    with Cluster(2, module_path) as cluster:
        wait_until_healthy(cluster.bootstrap)
        yield cluster.nodes[0]


def write(leader, topic, size):
    append(leader, topic, [(None, b"x" * size)], timestamp=TIMESTAMP)


def segment(leader, topic):
    return leader.data / f"{topic}-0" / f"{0:020}.log"


def fill(leader, topic, size, count):
    """Returns the stored batches."""
    create(leader, topic, [1, 2], **{"retention.ms": "-1"})
    for _ in range(count):
        write(leader, topic, size)
    return segment(leader, topic).read_bytes()


def evict(file, position):
    """Drops the file from the page cache, which skips busy pages. Returns whether the page with `position` is gone."""
    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    flags = ctypes.c_ubyte()
    with mmap.mmap(file.fileno(), 1, offset=position - position % mmap.PAGESIZE) as page:
        address = ctypes.addressof(ctypes.c_char.from_buffer(page))
        assert ctypes.CDLL(None).mincore(ctypes.c_void_p(address), ctypes.c_size_t(1), ctypes.byref(flags)) == 0
    return not flags.value & 1


def flip(leader, topic, position, *, evicts=True):
    with open(segment(leader, topic), "r+b", buffering=0) as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, position)[0] ^ 64]), position)
        os.fsync(file.fileno())
        if evicts:
            wait_for(lambda: evict(file, position))


def begin_fetch(connection, topic, offset=0, max_bytes=64 << 20, **fields):
    asked = [{"topic": topic, "partitions": [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": max_bytes}]}]
    connection.send("Fetch", 11, replica_id=-1, max_bytes=max_bytes, topics=asked, **fields)


def end_fetch(connection):
    [partition] = connection.receive("Fetch", 11)["responses"][0]["partitions"]
    assert partition["error_code"] in (0, KAFKA_STORAGE_ERROR)
    return bytes(partition["records"] or b"")


def count_batches(batches):
    count = position = 0
    while position < len(batches):
        count += 1
        position += 12 + struct.unpack_from(">i", batches, position + 8)[0]
    return count


def assert_serves(leader, topic, stored):
    """Reads in small steps, so that the kernel's read-ahead loads later batches before their Fetch."""
    received = bytearray()

    def is_complete():
        while len(received) < len(stored):
            begin_fetch(connection, topic, count_batches(received), max_bytes=50_000)
            if not (batches := end_fetch(connection)):
                return False
            received.extend(batches)
        return True

    with Connection(leader.port) as connection:
        wait_for(is_complete)
    assert stored.startswith(received[: len(stored)]), "a changed byte was served"


@pytest.mark.parametrize("size", [500, 40_000])
@pytest.mark.parametrize("loader", ["fetch", "search", "append"])
def test_a_changed_value_is_repaired_whatever_loads_its_page(leader, loader, size):
    topic = f"{loader}-{size}"
    stored = fill(leader, topic, size, 4)
    flip(leader, topic, len(stored) - 10)
    if loader == "search":
        list_offset(leader.port, topic, TIMESTAMP)
    if loader == "append":
        write(leader, topic, size)
    assert_serves(leader, topic, stored)


@pytest.mark.parametrize("isolation", [0, 1], ids=["read_uncommitted", "read_committed"])
@pytest.mark.parametrize(("position", "evicts"), [(7, False), (100, True)], ids=["offset", "value"])
def test_a_fetch_checks_its_records_after_it_has_waited(leader, position, evicts, isolation):
    topic = f"waits-{position}-{isolation}"
    stored = fill(leader, topic, 5000, 2)
    with Connection(leader.port) as connection:
        begin_fetch(connection, topic, min_bytes=len(stored) + 1, max_wait_ms=30_000, isolation_level=isolation)
        # These round trips let the Fetch begin its wait.
        assert_serves(leader, topic, stored)
        flip(leader, topic, len(stored) // 2 + position, evicts=evicts)
        write(leader, topic, 500)
        assert stored.startswith(end_fetch(connection)[: len(stored)])
    assert_serves(leader, topic, stored)


def test_a_slow_consumer_gets_no_byte_that_changes_while_its_response_is_sent(leader):
    stored = fill(leader, "slow", 1_000_000, 16)
    with Connection(leader.port) as connection:
        connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 256 << 10)
        begin_fetch(connection, "slow")
        length = int.from_bytes(connection.responses.read(4), "big")
        flip(leader, "slow", len(stored) - 10)
        received = b""
        with contextlib.suppress(ConnectionResetError):
            received = connection.responses.read(length)
    assert stored.startswith(received[length - len(stored) :]), "a changed byte was served"
    assert_serves(leader, "slow", stored)
