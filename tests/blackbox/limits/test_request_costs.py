"""No short request takes much of a node's memory or delays other clients, and large requests that make sense are answered."""

import contextlib
import os
import pathlib
import re
import resource
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor, wait

import group_wire
import pytest
import share_group_wire
from acl_server import EVERYTHING, READ, SETTINGS, TOPIC, Acl, Connection, Server, codes, key_of
from broker import IS_OPTIMISED
from cost_rows import EMPTY, ITEMS, MEMBER_GROUPS, OFFSET_GROUPS, PARTITIONS, REQUEST_BYTES_MAX, ROWS, SLOW_PATTERN, TRUE, i64, zstd_batch
from group_wire import NO_TAGS, Reader, text
from kafka.record.default_records import DefaultRecordBatchBuilder
from secured_broker import SecuredBroker
from waiting import wait_for

pytestmark = pytest.mark.usefixtures("without_stacks")

GROWTH_MAX, DELAY_MAX = 100_000_000, 1
INVALID_REQUEST, POLICY_VIOLATION, INVALID_RECORD, INVALID_REGULAR_EXPRESSION = 42, 44, 87, 128
NOT_FLEXIBLE = ("OffsetDelete", "SaslHandshake")
TRANSACTIONAL_IDS = [f"{'billing-stream-' * 15}{number}" for number in range(300)]


def done(connection, api, version, **fields):
    response = connection.ask(api, version, **fields)
    assert not codes(response), f"{api}: {codes(response)}"
    return response


def add_groups(server):
    admin = server.admin
    server.commit("first", "t")
    offsets = [{"partition_index": index, "committed_offset": 1, "committed_metadata": "m" * 4000} for index in range(PARTITIONS)]
    for group in OFFSET_GROUPS:
        done(admin, "OffsetCommit", 8, group_id=group, generation_id_or_member_epoch=-1, topics=[{"name": "t", "partitions": offsets}])
    for group in MEMBER_GROUPS:
        joined = done(admin, "JoinGroup", 3, group_id=group, session_timeout_ms=1_800_000, rebalance_timeout_ms=1000, member_id="",
                      protocol_type="x", protocols=[{"name": "a", "metadata": bytes(450_000)}])
        member = {"member_id": joined["member_id"]}
        done(admin, "SyncGroup", 2, group_id=group, generation_id=joined["generation_id"], **member,
             assignments=[{**member, "assignment": bytes(450_000)}])
    topics = ["t", *(f"{'n' * 240}{number}" for number in range(1000))]
    server.until_done("ConsumerGroupHeartbeat", 1, body=group_wire.heartbeat("consumers", topics=topics))
    server.until_done("ShareGroupHeartbeat", 1, body=share_group_wire.heartbeat("shared", "m", 0, topics))


def add_producers(server):
    def first_batch(producer_id):
        builder = DefaultRecordBatchBuilder(2, 0, False, producer_id, 0, 0, 1 << 20)
        builder.append(0, None, None, b"v", [])
        return {"index": 0, "records": bytes(builder.build())}

    batches = [first_batch(producer_id) for producer_id in range(1 << 20, (1 << 20) + 1000)]
    done(server.admin, "Produce", 8, acks=1, timeout_ms=60_000, topic_data=[{"name": "t", "partition_data": batches}])
    producer_id, epoch = server.producer("wide")
    server.until_done("AddPartitionsToTxn", 3, v3_and_below_transactional_id="wide", v3_and_below_producer_id=producer_id,
                      v3_and_below_producer_epoch=epoch, v3_and_below_topics=[{"name": "t", "partitions": list(range(PARTITIONS))}])
    for name in TRANSACTIONAL_IDS:
        server.admin.send("InitProducerId", 1, transactional_id=name, transaction_timeout_ms=60_000)
    for _ in TRANSACTIONAL_IDS:
        server.admin.receive("InitProducerId", 1)


def add_users(server):
    users = [f"user-{number}" for number in range(1000)]
    done(server.admin, "CreateAcls", 3, creations=[Acl(READ, TOPIC, f"of-{user}").creation(user) for user in users])
    quota = [{"key": "producer_byte_rate", "value": 1e6}]
    done(server.admin, "AlterClientQuotas", 1,
         entries=[{"entity": [{"entity_type": "user", "entity_name": user}], "ops": quota} for user in users])
    credential = {"mechanism": 1, "iterations": 4096, "salt": bytes(16), "salted_password": bytes(32)}
    done(server.admin, "AlterUserScramCredentials", 0, upsertions=[{"name": user, **credential} for user in users])


class Meter:
    """The memory and the processor time of a node."""

    def __init__(self, node):
        self.directory = pathlib.Path(f"/proc/{node.process.pid}")

    def bytes_of(self, field):
        return int(re.findall(rf"{field}:\s+(\d+) kB", (self.directory / "status").read_text())[0]) * 1024

    def reset_peak(self):
        (self.directory / "clear_refs").write_text("5")
        return self.bytes_of("VmHWM")

    def busy_seconds(self):
        return sum(map(int, (self.directory / "stat").read_text().split()[13:15])) / os.sysconf("SC_CLK_TCK")

    def delay(self, connection):
        """How long a request waits. Time in which other processes keep the node from running does not count."""
        began, busy = time.monotonic(), self.busy_seconds()
        assert connection.ask("Metadata", 9, topics=[]) is not None
        return min(time.monotonic() - began, self.busy_seconds() - busy)


def exchange(connection, api, version, body):
    """The response's frame, which is empty if the node has closed the connection."""
    tags = b"" if api in NOT_FLEXIBLE else NO_TAGS
    connection.send_frame(struct.pack(">hhih", key_of(api), version, 1, -1) + tags + body)
    return connection.receive_frame()


@pytest.fixture(scope="module")
def server(module_path):
    # Memory that the allocator keeps from one request would hide the growth of the next.
    env = {"MIMALLOC_PURGE_DELAY": "0"}
    sessions = {f"group.{kind}.{bound}session.timeout.ms": 1_800_000 for kind in ("consumer", "share") for bound in ("", "max.")}
    settings = {**SETTINGS, **sessions, "num.network.threads": 1}
    with SecuredBroker(module_path, "SASL_PLAINTEXT", env=env, **settings) as node, Server(node.port) as server:
        topics = [{"name": "t", "num_partitions": PARTITIONS, "replication_factor": 1}]
        done(server.admin, "CreateTopics", 7, timeout_ms=60_000, topics=topics)
        server.node, server.meter, server.topic_id = node, Meter(node), server.topic("t")
        # Each log takes some syncs, so a slow disk needs more than one wait for all of them.
        for count in (PARTITIONS // 4, PARTITIONS // 2, PARTITIONS * 3 // 4, PARTITIONS):
            ends = [{"name": "t", "partitions": [{"partition_index": index, "timestamp": -1} for index in range(count)]}]
            server.until_done("ListOffsets", 1, replica_id=-1, topics=ends)
        for add in (add_users, add_producers, add_groups):
            add(server)
        # Without their limits some requests would take all memory of the machine.
        address_space = server.meter.bytes_of("VmSize") + (2 << 30)
        resource.prlimit(node.process.pid, resource.RLIMIT_AS, (address_space, address_space))
        yield server


def test_each_advertised_api_has_a_row(server):
    assert set(server.versions) == {key_of(row.api) for row in ROWS}


@pytest.mark.full
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_a_short_request_takes_little_memory_and_delays_no_other_client(server, row):
    body, delays = row.body(server.topic_id), []
    assert len(body) < REQUEST_BYTES_MAX
    user = server.user(*EVERYTHING if row.is_allowed else ()).user
    with Connection(server.port, user) as connection, ThreadPoolExecutor(1) as pool:
        before = server.meter.reset_peak()
        response = pool.submit(exchange, connection, row.api, row.version, body)
        while not (delays and response.done()):
            delays.append(server.meter.delay(server.admin))
            wait([response], 0.1)
        growth = server.meter.bytes_of("VmHWM") - before
        print(f"{row.name}: {len(response.result())} bytes, {growth // 1_000_000} MB of memory, a delay of {max(delays):.2f} s")
        assert growth <= GROWTH_MAX and max(delays) <= DELAY_MAX
        assert bool(response.result()) != row.is_refused
        if row.is_refused:
            port = connection.socket.getsockname()[1]
            wait_for(lambda: any(f":{port}" in line and "request is refused" in line for line in server.node.log().splitlines()))
    assert server.node.alive()


@pytest.mark.parametrize("length", [0, 15_000, REQUEST_BYTES_MAX])
def test_the_commands_of_tiered_storage_have_short_answers(server, length):
    name = "/" * length
    source = {"cluster": name, "topic_id": "0" * 32}
    before = server.meter.reset_peak()
    for command, fields in [
        ("tier_folders", {"cluster": name}),
        ("tier_claims", {"cluster": name}),
        ("tier_status", {"is_led": False, "after": [name, 2**31 - 1]}),
        ("tier_describe", {"source": source, "is_brief": False}),
        ("tier_verify", {"source": source, "partition": -1, "from": 2**63 - 1}),
        ("tier_inspect", {"source": source, "is_brief": True}),
        ("tier_purge", {"source": source}),
        ("tier_restore", {"source": source, "name": "", "configs": {}, "takes_over": True, "is_dry_run": False}),
    ]:
        answer = server.admin.command(command, **fields)
        assert len(str(answer)) < 100_000 and (answer["error_code"] == INVALID_REQUEST) == (length == REQUEST_BYTES_MAX), command
    assert server.meter.bytes_of("VmHWM") - before <= GROWTH_MAX


def test_a_full_response_has_errors_for_the_groups_that_a_second_request_gets(server):
    described = server.admin.ask("DescribeGroups", 4, groups=MEMBER_GROUPS * 2)["groups"]
    assert [group["group_id"] for group in described] == MEMBER_GROUPS
    rest = [group["group_id"] for group in described if not group["members"]]
    assert codes(described) == {POLICY_VIOLATION} and 0 < len(rest) < len(MEMBER_GROUPS) / 2
    assert all(group["members"] for group in done(server.admin, "DescribeGroups", 4, groups=rest)["groups"])


def test_clients_that_read_no_long_responses_share_one_budget_and_lose_it_to_one_that_reads(server):
    before = server.meter.reset_peak()
    with contextlib.ExitStack() as stack:
        for _ in range(2):
            silent = stack.enter_context(Connection(server.port, "admin"))
            silent.send("DescribeGroups", 4, groups=MEMBER_GROUPS)
            # It returns once the response is complete.
            silent.socket.recv(1, socket.MSG_PEEK)
        assert all(group["members"] for group in done(server.admin, "DescribeGroups", 4, groups=MEMBER_GROUPS[:50])["groups"])
        assert server.meter.bytes_of("VmHWM") - before <= GROWTH_MAX
        wait_for(lambda: "did not read a long response" in server.node.log())


def test_a_client_that_reads_a_full_response_slowly_loses_its_memory_to_another(server):
    with Connection(server.port, "admin") as slow, ThreadPoolExecutor(1) as pool:
        slow.send("DescribeGroups", 4, groups=MEMBER_GROUPS)
        slow.socket.recv(1, socket.MSG_PEEK)
        other = pool.submit(done, server.admin, "DescribeGroups", 4, groups=MEMBER_GROUPS[:50])
        # About 1 MB/s, so that no single write stalls.
        with contextlib.suppress(ConnectionError):
            while not other.done() and slow.socket.recv(64 << 10):
                time.sleep(0.05)
        assert all(group["members"] for group in other.result()["groups"])


def test_long_responses_that_exceed_the_budget_only_together_are_all_complete(server):
    def describe(_):
        with Connection(server.port, "admin") as connection:
            return len(done(connection, "DescribeGroups", 4, groups=MEMBER_GROUPS[:40])["groups"])

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(describe, range(4))) == [40] * 4


@pytest.mark.parametrize(("mebibytes", "window_log", "errors"), [(64, 27, set()), (128, 23, set()), (128, 27, {INVALID_RECORD})])
def test_only_a_batch_that_fills_the_widest_window_of_zstd_is_refused(server, mebibytes, window_log, errors):
    data = [{"name": "t", "partition_data": [{"index": 3, "records": zstd_batch(mebibytes << 20, window_log)}]}]
    assert codes(server.admin.ask("Produce", 8, acks=1, timeout_ms=60_000, topic_data=data)) == errors


def test_a_partition_is_searched_once_in_a_request(server):
    partitions = [{"partition_index": 0, "timestamp": timestamp} for timestamp in (0, 1, -1)]
    [answers] = server.admin.ask("ListOffsets", 5, replica_id=-1, topics=[{"name": "t", "partitions": partitions}])["topics"]
    assert [answer["error_code"] for answer in answers["partitions"]] == [0, INVALID_REQUEST, 0]


def test_a_pattern_is_matched_only_against_permitted_ids_and_only_for_a_while(server):
    def listed(connection, pattern):
        reader = Reader(exchange(connection, "ListTransactions", 2, EMPTY + EMPTY + i64(-1) + text(pattern) + NO_TAGS))
        error, _unknown_states = reader.number(2), reader.varint()
        return error, reader.varint() - 1

    # One of these ids alone takes an optimised build a tenth of a second.
    for number in range(20):
        server.producer(f"{'long' * (2500 if IS_OPTIMISED else 100)}{number}")
    # Any time for matching would end in the error.
    assert listed(server.user(), SLOW_PATTERN) == (0, 0)
    assert listed(server.admin, SLOW_PATTERN) == (INVALID_REGULAR_EXPRESSION, 0)
    assert listed(server.admin, "(.*)" * 300) == (INVALID_REGULAR_EXPRESSION, 0)
    assert listed(server.admin, "billing.*-1.") == (0, 10)


def test_ten_thousand_groups_are_described_in_one_request(server):
    groups = [f"group-{number}" for number in range(ITEMS)]
    assert len(done(server.admin, "DescribeGroups", 4, groups=groups)["groups"]) == ITEMS


def test_the_settings_of_ten_thousand_topics_fit_into_one_response(server):
    def size(names):
        resources = group_wire.array([b"\2" + text(name) + group_wire.NULL + NO_TAGS for name in names])
        return len(exchange(server.admin, "DescribeConfigs", 4, resources + TRUE + TRUE + NO_TAGS))

    assert 1000 < size(["t"]) < (64 << 20) / ITEMS
