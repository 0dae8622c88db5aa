"""The members and the offsets of share groups, request by request and with Kafka's tool."""

import time
import uuid

import group_wire
import pytest
import share_group_wire as wire
from acl_server import Connection, codes
from broker import Broker
from commands import Commands, kafka_tool, numbers
from confluent_kafka.admin import NewPartitions
from profiles import CLEANER
from share_members import PROMPT, configure
from share_session import Session
from share_wire import ACCEPT
from waiting import wait_for

UNKNOWN_TOPIC, LOADING, NOT_AVAILABLE, NOT_COORDINATOR, UNKNOWN_MEMBER, INVALID_REQUEST = 3, 14, 15, 16, 25, 42
NON_EMPTY_GROUP, GROUP_NOT_FOUND, GROUP_FULL, FENCED_EPOCH = 68, 69, 81, 110
STATE_TOPIC = "__share_group_state"
SETTINGS = {**PROMPT, "group.share.max.size": 3, "share.coordinator.state.topic.num.partitions": 2, **CLEANER, "log.cleaner.backoff.ms": 50,
            "share.coordinator.state.topic.segment.bytes": 1000, "offsets.topic.segment.bytes": 1000}


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path / "node", **SETTINGS) as running:
        yield running


class Group:
    """A share group, and a topic of the same name with two partitions."""

    def __init__(self, node):
        self.node, self.name, self.commands = node, f"s{uuid.uuid4().hex[:8]}", Commands(node.bootstrap)
        self.epochs, self.assigned = {}, {}
        self.commands.create(self.name, 2)
        configure(self.commands, self.name)

    def ask(self, api, version=0, **fields):
        """Repeats the request while a coordinator is missing."""
        responses = []

        def is_answered():
            with Connection(self.node.port) as connection:
                connection.ask("FindCoordinator", 1, key=self.name, key_type=0)
                responses.append(connection.ask(api, version, **fields))
            return not codes(responses[-1]) & {LOADING, NOT_AVAILABLE, NOT_COORDINATOR}

        wait_for(is_answered)
        return responses[-1]

    def beat(self, member, epoch=None):
        """The error code."""
        epoch = self.epochs.get(member, 0) if epoch is None else epoch
        answer = self.ask("ShareGroupHeartbeat", 1, body=wire.heartbeat(self.name, member, epoch, None if epoch else [self.name]))
        if not answer["error_code"]:
            self.epochs[member] = answer["member_epoch"]
        if answer["assignment"] is not None:
            self.assigned[member] = [index for indexes in answer["assignment"].values() for index in indexes]
        return answer["error_code"]

    def settles_at(self, members, partitions):
        """Until each member has a partition, and all together have one of these lists."""
        def is_stable():
            assert not any(self.beat(member) for member in members)
            own = [self.assigned[member] for member in members]
            return all(own) and sorted(index for indexes in own for index in indexes) in partitions

        wait_for(is_stable)

    def offsets(self, partitions=None):
        described = self.ask("DescribeShareGroupOffsets", body=wire.describe_offsets(self.name, partitions))
        assert not codes(described), described
        return [each["start_offset"] for topic in described["topics"] for each in topic["partitions"]]

    def alter(self, offsets):
        return codes(self.ask("AlterShareGroupOffsets", body=wire.alter_offsets(self.name, {self.name: offsets})))

    def delete_offsets(self):
        return codes(self.ask("DeleteShareGroupOffsets", body=wire.delete_offsets(self.name, self.name)))

    def delete(self):
        return codes(self.ask("DeleteGroups", 2, groups_names=[self.name]))

    def description(self):
        return self.ask("ShareGroupDescribe", 1, body=group_wire.description(self.name))

    def consume(self):
        """The first range of partition 0 that a new member gets. It accepts that, and leaves."""
        with Session(self.node.port, self.name, self.name) as session:
            first, last, deliveries = session.join().acquire()[0]
            assert session.acknowledge((first, last, ACCEPT)) == 0
            assert self.beat(session.member, -1) == 0
        return first, deliveries


@pytest.fixture
def group(node):
    return Group(node)


def metric(node, series):
    lines = node.metrics_page().splitlines()
    return next((int(line.split()[1]) for line in lines if line.startswith(f"{series} ")), None)


def stored_states(node):
    return metric(node, "norn_share_states")


def test_members_split_partitions_and_share_them_when_there_are_too_few(group):
    group.settles_at("ab", [[0, 1]])
    group.settles_at("abc", [[0, 0, 1], [0, 1, 1]])
    assert [group.beat("d"), group.beat("d", 1), group.beat("a", 1000), group.beat("", 0)] == [
        GROUP_FULL, UNKNOWN_MEMBER, FENCED_EPOCH, INVALID_REQUEST]
    group.commands.admin.create_partitions([NewPartitions(group.name, 4)])[group.name].result(60)
    group.settles_at("abc", [[0, 1, 2, 3]])
    assert group.beat("c", -1) == 0
    group.settles_at("ab", [[0, 1, 2, 3]])
    listed = group.ask("ListGroups", 5, states_filter=["Stable"], types_filter=["share"])["groups"]
    assert [(each["protocol_type"], each["group_type"]) for each in listed if each["group_id"] == group.name] == [("share", "share")]
    assert group.alter({0: 1}) == group.delete_offsets() == group.delete() == {NON_EMPTY_GROUP}


def test_a_join_is_answered_with_the_partitions_that_have_a_state(group):
    assert group.beat("a") == 0 and group.epochs["a"] == 2
    group.settles_at("a", [[0, 1]])
    assert group.beat("a", -1) == group.beat("b") == group.beat("c") == 0
    assert group.assigned["b"] == [0, 1] and len(group.assigned["c"]) == 1


def test_a_group_that_begins_at_the_end_gets_all_records_of_added_partitions(node, group):
    configure(group.commands, group.name, auto_offset_reset="latest")
    group.commands.write(group.name, numbers(5))
    group.settles_at("a", [[0, 1]])
    group.commands.admin.create_partitions([NewPartitions(group.name, 4)])[group.name].result(60)
    group.settles_at("a", [[0, 1, 2, 3]])
    for index in (2, 3):
        group.commands.write(group.name, numbers(5), partition=index)
    trimmed = [{"name": group.name, "partitions": [{"partition_index": 3, "offset": 2}]}]
    assert not codes(group.ask("DeleteRecords", 2, topics=trimmed, timeout_ms=60_000))
    with Session(node.port, group.name, group.name) as session:
        assert session.acquire(wait_ms=0) == []
        wait_for(lambda: group.offsets()[0] == 5)
    for index, first in [(2, 0), (3, 2)]:
        with Session(node.port, group.name, group.name) as session:
            assert session.acquire(index=index, wait_ms=30_000)[0][0] == first


def test_a_reset_delivers_accepted_records_again_and_a_deletion_starts_anew(group):
    group.commands.write(group.name, numbers(10))
    assert group.alter({0: 4}) == set() and group.description()["state"] == "Empty"
    assert group.consume() == (4, 1)
    assert group.offsets({group.name: [0]})[0] > 4
    assert group.alter({0: 2, 1: -2, 7: 0}) == {INVALID_REQUEST, UNKNOWN_TOPIC}
    assert group.offsets({group.name: [0, 7], "missing": [0]}) == [2, -1, -1]
    assert group.consume() == (2, 1)
    assert group.delete_offsets() == set() and group.offsets() == []
    assert group.delete_offsets() == {UNKNOWN_TOPIC}
    assert group.consume() == (0, 1)
    assert group.delete() == set() and codes(group.description()) == group.delete_offsets() == {GROUP_NOT_FOUND}
    assert group.consume() == (0, 1)


def test_a_missing_state_is_read_again_only_for_a_fetch(node, group):
    group.commands.write(group.name, numbers(5))
    with Session(node.port, group.name, group.name) as session:
        assert codes(session.fetch(wait_ms=60_000)) == {UNKNOWN_TOPIC}
        assert group.alter({0: 2}) == set()
        # A leader writes its epoch into each state that it has read. No event shows that it does not read.
        time.sleep(1)
        [topic] = group.ask("DescribeShareGroupOffsets", body=wire.describe_offsets(group.name))["topics"]
        assert [each["leader_epoch"] for each in topic["partitions"]] == [-1]
        assert session.acquire()[0][0] == 2


def test_the_lag_counts_from_the_start_offsets_also_without_members(node, group):
    def lag():
        return metric(node, f'norn_consumer_lag_records{{group="{group.name}",topic="{group.name}"}}')

    for index in (0, 1):
        group.commands.write(group.name, numbers(10), partition=index)
    assert group.alter({0: 4, 1: 9}) == set()
    wait_for(lambda: lag() == 7 and metric(node, "norn_consumer_lag_incomplete") == 0)
    group.consume()
    left = 20 - sum(group.offsets())
    wait_for(lambda: lag() == left < 7)
    assert group.delete() == set()
    wait_for(lambda: lag() is None)


def test_a_group_of_another_kind_is_refused_and_unchanged(node, group):
    offsets = [{"name": group.name, "partitions": [{"partition_index": 0, "committed_offset": 7}]}]
    assert not codes(group.ask("OffsetCommit", 8, group_id=group.name, generation_id_or_member_epoch=-1, topics=offsets))
    assert {group.beat("a")} == group.alter({0: 1}) == group.delete_offsets() == codes(group.description()) == {GROUP_NOT_FOUND}
    assert group.commands.committed(group.name, group.name) == [7]
    share = Group(node)
    assert share.alter({0: 1}) == set()
    assert codes(share.ask("OffsetCommit", 8, group_id=share.name, generation_id_or_member_epoch=-1, topics=offsets)) == {GROUP_NOT_FOUND}
    assert codes(share.ask("ConsumerGroupHeartbeat", 1, body=group_wire.heartbeat(share.name, topics=[share.name]))) == {GROUP_NOT_FOUND}
    assert share.offsets() == [1]


def test_the_state_survives_compaction_and_a_kill_and_goes_with_its_topic(tmp_path):
    with Broker(tmp_path, **SETTINGS) as node:
        group = Group(node)
        assert group.alter({1: 5}) == set()
        for offset in range(40):
            assert group.alter({0: offset}) == set()
        group.settles_at("a", [[0, 1]])
        wait_for(lambda: len(group.commands.read(STATE_TOPIC)) < 25)
        node.kill()
        node.start()
        assert group.offsets() == [39, 5] and group.beat("a") == 0
        wait_for(lambda: stored_states(node) == 2)
        assert "cannot be deleted" in group.commands.failed("topic", "delete", STATE_TOPIC)
        Commands(node.bootstrap).done("topic", "delete", group.name)
        wait_for(lambda: group.beat("a") == 0 and not group.assigned["a"])
        wait_for(lambda: stored_states(node) == 0)
        assert group.offsets() == []


def corrupt_states(node, group, intact):
    """Flips a bit in each batch of the stopped node that has a state of the group, except in the first `intact` ones."""
    [segment] = (node.directory / "data" / f"{STATE_TOPIC}-0").glob("*.log")
    content, at, ends = bytearray(segment.read_bytes()), 0, []
    while length := int.from_bytes(content[at + 8:at + 12], "big"):
        end = at + 12 + length
        ends += [end] * (group.name.encode() in content[at:end])
        at = end
    assert ends[intact:]
    for end in ends[intact:]:
        content[end - 1] ^= 1
    segment.write_bytes(content)


def test_a_corrupt_state_skips_no_record_and_is_reported_until_its_topic_is_replaced(tmp_path):
    with Broker(tmp_path, **PROMPT, **{"change.internal.topics.enable": "true"}) as node:
        groups = without_state, without_choice, intact = Group(node), Group(node), Group(node)
        for group in groups:
            configure(group.commands, group.name, auto_offset_reset="latest")
            group.commands.write(group.name, numbers(3))
            with Session(node.port, group.name, group.name) as session:
                assert session.join().acquire(wait_ms=0) == []
                wait_for(lambda group=group: group.offsets()[0] == 3)
                assert group.beat(session.member, -1) == 0
            group.commands.write(group.name, numbers(3))
        node.stop()
        corrupt_states(node, without_state, 0)
        corrupt_states(node, without_choice, 1)
        node.start()
        assert len(without_state.commands.read(without_state.name)) == 6
        # As a member does whose group coordinator has not moved.
        with Session(node.port, without_state.name, without_state.name) as session:
            assert session.acquire(wait_ms=30_000)[0][0] == 0
        assert [group.consume()[0] for group in groups] == [0, 0, 3]
        node.wait_for_log(f"skipped corrupt records of {STATE_TOPIC}")
        assert "group metadata" not in node.log()
        wait_for(lambda: f"1 partitions of {STATE_TOPIC} have lost records" in node.get("/healthz")[1])
        wait_for(lambda: metric(node, "norn_share_state_corrupt_partitions") == 1)

        Commands(node.bootstrap).done("topic", "delete", STATE_TOPIC)
        wait_for(lambda: metric(node, "norn_share_state_corrupt_partitions") == 0)
        assert intact.alter({0: 4}) == set()
        assert intact.consume()[0] == 4
        without_choice.settles_at("a", [[0, 1]])
        wait_for(lambda: without_choice.offsets() == [0, 0])


@pytest.mark.kafka_tools
def test_kafkas_tool_lists_describes_resets_and_deletes(node, group):
    def tool(*args):
        ran = kafka_tool("org.apache.kafka.tools.consumer.group.ShareGroupCommand", node.bootstrap, "--timeout", "60000", *args)
        assert "Error" not in ran.stdout + ran.stderr, ran.stdout + ran.stderr
        return " ".join(ran.stdout.split())

    name = group.name
    group.commands.write(name, numbers(10))
    assert group.consume() == (0, 1)
    assert f"{name} Empty" in tool("--list", "--state")
    tool("--reset-offsets", "--group", name, "--topic", f"{name}:0", "--to-earliest", "--execute")
    assert f"{name} {name} 0 0 10" in tool("--describe", "--group", name)
    group.settles_at(["member"], [[0, 1]])
    assert f"{name}:0,1" in tool("--describe", "--group", name, "--members")
    assert group.beat("member", -1) == 0
    assert f"{name} Successful" in tool("--delete-offsets", "--group", name, "--topic", name) and group.offsets() == []
    assert "was successful" in tool("--delete", "--group", name) and codes(group.description()) == {GROUP_NOT_FOUND}
