"""Requests, responses and sessions that are each within all limits use bounded memory together, and delay no small request."""

import contextlib
import pathlib
import re
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
from broker import Broker, admin_of
from confluent_kafka.admin import NewTopic
from raw_requests import FETCH, METADATA, text
from sasl_clients import TIMEOUT, Bare
from waiting import wait_for

pytestmark = pytest.mark.usefixtures("without_stacks")

LIST_OFFSETS, OFFSET_COMMIT, OFFSET_FETCH, FIND_COORDINATOR, JOIN_GROUP, DESCRIBE_GROUPS = 2, 8, 9, 10, 11, 15
MIB = 1 << 20
# The least budgets for decoded requests: 16 MiB.
SETTINGS = {"queued.max.request.bytes": 16 * MIB, "offsets.topic.num.partitions": 1, "num.network.threads": 1}
HOUR_MS = 3_600_000


def array(items):
    return struct.pack(">i", len(items)) + b"".join(items)


def topic(name, partitions):
    return array([text(name) + array(partitions)])


def fetch(name, partitions, wait_ms=0, epoch=-1):
    """A Fetch that no records satisfy."""
    subscribed = topic(name, [struct.pack(">iqqi", index, 0, -1, 1000) for index in range(partitions)])
    return Bare.request(FETCH, 7, struct.pack(">iiiibii", -1, wait_ms, MIB, MIB, 0, 0, epoch) + subscribed + array([]))


def list_offsets(partitions):
    return Bare.request(LIST_OFFSETS, 1, struct.pack(">i", -1) + topic("t", [struct.pack(">iq", index, -1) for index in range(partitions)]))


def offset_fetch(partitions):
    return Bare.request(OFFSET_FETCH, 3, text("g") + topic("t", [struct.pack(">i", index) for index in range(partitions)]))


def peak(node):
    status = pathlib.Path(f"/proc/{node.process.pid}/status").read_text()
    return int(re.findall(r"VmHWM:\s+(\d+) kB", status)[0]) * 1024


def budget(node, name, metric="used_bytes"):
    return node.metric(f'norn_budget_{metric}{{class="{name}",log_directory=""}}')


def ask(node, request):
    with Bare(node.port) as client:
        client.send(request)
        return client.receive()


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path, env={"MIMALLOC_PURGE_DELAY": "0"}, **SETTINGS) as node:
        admin = admin_of(node.bootstrap)
        admin.create_topics([NewTopic("t", 1)])["t"].result(TIMEOUT)
        yield node


@pytest.mark.parametrize("make", [lambda: offset_fetch(60_000), lambda: list_offsets(60_000), lambda: fetch("t", 15_000, 300)],
                         ids=["OffsetFetch", "ListOffsets", "Fetch"])
def test_concurrent_large_requests_take_turns(node, make):
    request, before = make(), peak(node)
    with ThreadPoolExecutor(12) as pool:
        assert all(pool.map(lambda _: ask(node, request), range(12)))
    assert peak(node) - before <= 64 * MIB


def test_a_long_poll_ends_early_only_when_another_request_needs_its_memory(node):
    with Bare(node.port) as polling, Bare(node.port) as small:
        polling.send(fetch("t", 20_000, HOUR_MS))
        wait_for(lambda: budget(node, "decoded_large_requests") == 16 * MIB)
        assert small.is_served() and ask(node, fetch("t", 1000))
        assert budget(node, "decoded_large_requests") == 16 * MIB
        assert ask(node, list_offsets(20_000)) and polling.receive()
    wait_for(lambda: budget(node, "decoded_large_requests") == 0)


def test_fetches_behind_a_long_poll_end_it_when_they_have_used_up_their_memory(node):
    with Bare(node.port) as client:
        client.send(fetch("t", 1, HOUR_MS), *[fetch("t", 900)] * 50)
        assert all(client.receive() for _ in range(51))


def test_a_client_that_reads_nothing_loses_the_memory_of_its_requests(node):
    names = array([text(f"{'n' * 200}{number}") for number in range(1000)])
    metadata = Bare.request(METADATA, 4, names + b"\0")
    with Bare(node.port) as silent, ThreadPoolExecutor(1) as pool:
        def send():
            # The responses to the first requests fill the socket's buffers.
            with contextlib.suppress(ConnectionError):
                silent.send(*[metadata, list_offsets(8000)] * 100)

        pool.submit(send)
        wait_for(lambda: ask(node, list_offsets(60_000)) and "did not read a long response" in node.log())


def test_long_responses_to_short_requests_share_one_budget(node):
    admin = admin_of(node.bootstrap)
    admin.create_topics([NewTopic("wide", 200)])["wide"].result(TIMEOUT)
    offsets = topic("wide", [struct.pack(">iq", index, 0) + text("m" * 4000) for index in range(200)])
    commit = Bare.request(OFFSET_COMMIT, 2, text("g") + struct.pack(">ihq", -1, 0, -1) + offsets)
    wait_for(lambda: ask(node, Bare.request(FIND_COORDINATOR, 0, text("g"))) and ask(node, commit).endswith(b"\0\0"))
    with Bare(node.port) as silent:
        silent.send(*[Bare.request(OFFSET_FETCH, 3, text("g") + struct.pack(">i", -1))] * 50)
        wait_for(lambda: budget(node, "long_responses") > 0)
        assert all(len(silent.receive()) > 800_000 for _ in range(50))
    wait_for(lambda: budget(node, "long_responses") == 0)


def test_members_that_wait_for_a_rebalance_leave_the_memory_to_further_members(node):
    def join(metadata):
        protocols = array([text("range") + struct.pack(">i", len(metadata)) + metadata])
        return Bare.request(JOIN_GROUP, 1, text("g") + struct.pack(">ii", 600_000, HOUR_MS) + text("") + text("consumer") + protocols)

    def members():
        # Each member is described with its host.
        return ask(node, Bare.request(DESCRIBE_GROUPS, 0, array([text("g")]))).count(b"127.0.0.1")

    # The first member does not join again, so the others keep waiting for it.
    wait_for(lambda: ask(node, Bare.request(FIND_COORDINATOR, 0, text("g"))) and ask(node, join(b""))[4:6] == b"\0\0")
    with contextlib.ExitStack() as stack:
        for _ in range(32):
            stack.enter_context(Bare(node.port)).send(join(bytes(300_000)))
        wait_for(lambda: members() == 33)
        wait_for(lambda: budget(node, "decoded_requests") == 0)


def test_fetch_sessions_share_a_limit_in_bytes(node):
    def session_id(client, request):
        client.send(request)
        return struct.unpack_from(">iihi", client.receive())[3]

    # Each partition counts the name of its topic.
    name, partitions = "n" * 32_000, 500
    fitting = int(budget(node, "fetch_sessions", "bytes")) // ((len(name) + 512) * partitions)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Bare(node.port)) for _ in range(fitting + 1)]
        assert [bool(session_id(client, fetch(name, partitions, epoch=0))) for client in clients] == [True] * fitting + [False]
    # Sessions without a connection give way.
    with Bare(node.port) as client:
        wait_for(lambda: session_id(client, fetch(name, partitions, epoch=0)))
