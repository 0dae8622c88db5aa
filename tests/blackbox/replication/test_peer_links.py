"""Tests that nodes work together over slow links, and that broken connections between them end."""

import pathlib
import socket
import struct

import pytest
from broker import Cluster
from confluent_kafka.admin import AdminClient, NewTopic
from peer_links import create, in_sync, linked_cluster, produce, start_all
from profiles import PRODUCTION
from raw_requests import fetch_all
from tls_clients import RPC_PREFACE
from waiting import wait_for

# The default, which the slow transfers of these tests outlast.
REQUEST_TIMEOUT = {"controller.quorum.request.timeout.ms": 3000}


@pytest.fixture
def brokers(tmp_path):
    with linked_cluster(tmp_path, socket__request__max__bytes=200 << 20, **REQUEST_TIMEOUT) as brokers:
        start_all(brokers)
        yield brokers


def segment(broker, topic):
    return pathlib.Path(broker.settings["log.dirs"], f"{topic}-0", f"{0:020}.log")


@pytest.mark.parametrize(
    ("partitions", "sizes"), [(1, [1_000_000]), (3, [400_000])], ids=["one long batch", "batches behind each other"]
)
def test_a_follower_behind_a_slow_link_gets_each_record_once(brokers, partitions, sizes):
    leader, _, follower = brokers
    create(leader, "t", [1, 2, 3], partitions)
    follower.stop()
    produce(leader, "t", sizes, partitions)
    follower.relay.rate, before = 200_000, follower.relay.passed
    follower.start()
    wait_for(lambda: 3 in in_sync(leader, "t"))
    assert follower.relay.passed - before < 1.5 * partitions * sum(sizes)


def test_a_node_behind_a_slow_link_gets_a_long_entry_of_the_metadata(tmp_path):
    with linked_cluster(tmp_path, **REQUEST_TIMEOUT) as brokers:
        first, second, slow = brokers
        # With the default timeouts, the slow node campaigns while the entry is on its way.
        slow.profile = PRODUCTION
        start_all(brokers)
        slow.stop()
        admin = AdminClient({"bootstrap.servers": first.bootstrap, "log_level": 0})
        config = {"leader.replication.throttled.replicas": ",".join(["0:1"] * 7_500)}
        topics = [NewTopic(f"t{n}", 1, replica_assignment=[[1]], config=config) for n in range(30)]
        for created in admin.create_topics(topics).values():
            created.result(60)
        slow.relay.rate, before = 200_000, slow.relay.passed
        slow.start()
        assert 900_000 < slow.relay.passed - before < 4_000_000


def test_corrupt_records_are_replaced_over_a_slow_link(brokers):
    source, corrupt, _ = brokers
    create(source, "t", [2, 1])
    produce(source, "t", [1_000_000, 10])
    with open(segment(corrupt, "t"), "r+b") as file:
        file.seek(5_000)
        file.write(b"y")
    source.relay.rate = 150_000

    def is_replaced():
        # A broker verifies records that a consumer fetches again.
        with socket.create_connection(("127.0.0.1", corrupt.port), 10) as consumer:
            consumer.sendall(fetch_all("t", 1))
            consumer.recv(4)
        return "replaced corrupt records" in corrupt.log()

    wait_for(is_replaced)
    assert segment(corrupt, "t").read_bytes() == segment(source, "t").read_bytes()


def test_a_batch_of_any_allowed_length_is_replicated(brokers):
    leader, follower, _ = brokers
    create(leader, "t", [1, 2], **{"max.message.bytes": str(200 << 20), "min.insync.replicas": "2", "flush.mode": "async"})
    produce(leader, "t", [129 << 20])
    assert segment(follower, "t").stat().st_size > 129 << 20


def test_connections_that_the_other_node_has_lost_are_closed(brokers):
    for broker in brokers:
        # Raft and replication, from two nodes.
        wait_for(lambda: len(broker.relay.established()) >= 4)
        broker.relay.abandon()
    wait_for(lambda: not any(far in broker.relay.abandoned for broker in brokers for _, far in broker.relay.established()))


def test_concurrent_calls_to_a_new_controller_share_a_connection(brokers):
    for node, leader in enumerate(brokers, 1):
        create(leader, f"t{node}", [node, node % 3 + 1, (node + 1) % 3 + 1], 40)
    for broker in brokers:
        broker.stop()
        broker.start()
        wait_for(lambda: all(len(in_sync(brokers[0], f"t{node}")) == 3 for node in (1, 2, 3)))
    assert sum(broker.relay.calls for broker in brokers) <= 18, "three processes of each node, and two others for each"


def h2_frame(kind, flags, stream, payload):
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def test_many_cancelled_calls_do_not_end_their_connection(tmp_path):
    """A node that was paused reads all calls that have timed out meanwhile at once, each with its cancellation."""
    headers, reset, goaway, end_headers, end_stream = 1, 3, 7, 4, 1
    # POST, http and / in HPACK's static table, and the error code CANCEL.
    request, cancel = bytes([0x83, 0x86, 0x84]), struct.pack(">I", 8)
    *cancelled, last = range(1, 1000, 2)
    calls = [h2_frame(headers, end_headers, stream, request) + h2_frame(reset, 0, stream, cancel) for stream in cancelled]
    calls.append(h2_frame(headers, end_headers | end_stream, last, request))
    with Cluster(1, tmp_path) as cluster:
        host, port = cluster.peers[0].split(":")
        with socket.create_connection((host, int(port)), 60) as connection, connection.makefile("rb") as frames:
            connection.sendall(RPC_PREFACE + b"".join(calls))
            kind = stream = None
            while kind != goaway and stream != last:
                length, kind, _, stream = struct.unpack(">IBBI", b"\0" + frames.read(9))
                frames.read(length)
            assert kind == headers
