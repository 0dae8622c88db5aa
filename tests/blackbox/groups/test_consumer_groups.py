"""Groups with the consumer protocol (KIP-848): real members, their errors, the settings of groups, and the tools."""

import contextlib
import re
import subprocess

import pytest
from acl_server import DESCRIBE, GROUP, PREFIXED, READ, SETTINGS, TOPIC, TOPIC_DENIED, Acl, Connection, Server
from broker import Broker, partitions_of, wait_until_healthy
from commands import Commands, kafka_tool, numbers
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from false_source import FalseSource, framed
from group_members import TIMEOUT_S, Group, Java, Librdkafka
from group_wire import KEYS, LEAVING, description, heartbeat_answer
from heartbeats import QUICK, answered, beat, share_beat
from secured_broker import SecuredBroker
from voters import bootstrap, three_voters
from waiting import wait_for

INVALID_REQUEST, GROUP_ID_NOT_FOUND, UNRELEASED_INSTANCE_ID, UNSUPPORTED_ASSIGNOR, BAD_PATTERN = 42, 69, 111, 112, 128
UNKNOWN_TOPIC_ID = 100


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path / "broker", **QUICK) as running:
        yield running


@pytest.fixture
def cli(node):
    return Commands(node.bootstrap)


@pytest.fixture
def raw(node):
    with Connection(node.port) as connection:
        yield connection


def until_assigned(answer, again):
    """Sends heartbeats in the epoch of the last answer until one has partitions."""
    def has_partitions():
        assert answers[-1]["error_code"] == 0, answers[-1]
        return answers[-1]["assignment"] or answers.append(again(answers[-1]["member_epoch"]))

    answers = [answer]
    wait_for(has_partitions)
    return answers[-1]


def described(cli, group):
    return cli.json("group", "describe", group)[0]


def types(cli):
    return {listed["group"]: listed["type"] for listed in cli.json("group", "list")}


def spread(cli, topic, partitions, values):
    producer, errors = Producer({**cli.settings, "enable.idempotence": True}), []
    for index, value in enumerate(values):
        producer.produce(topic, value, partition=index % partitions, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(TIMEOUT_S) == 0 and not any(errors), errors


@pytest.mark.parametrize("rounds", [1, pytest.param(5, marks=pytest.mark.full)])
def test_members_work_through_kills_of_their_coordinator_and_of_leaders(tmp_path, rounds):
    with three_voters(tmp_path, lambda _, node: node.settings.update(QUICK)) as nodes, Group(bootstrap(nodes), "workers") as group:
        cli, written = Commands(bootstrap(nodes)), []

        def write():
            values = numbers(len(written), len(written) + 60)
            spread(cli, "jobs", 6, values)
            written.extend(values)

        @contextlib.contextmanager
        def killed(node_id):
            write()
            nodes[node_id - 1].kill()
            yield
            write()
            group.wait_for_values(written)
            nodes[node_id - 1].start()
            wait_until_healthy(bootstrap(nodes))

        cli.create("jobs", 6, 3)
        java, _ = group.join(Java, "jobs"), group.join(Librdkafka, "jobs")
        group.wait_for_shares(3, 3)
        for _ in range(rounds):
            with killed(described(cli, "workers")["coordinator"]):
                third = group.join(Librdkafka, "jobs")
                group.wait_for_shares(2, 2, 2)
            with killed(partitions_of(cli.admin, "jobs")[min(java.partitions)[1]].leader):
                third.leave()
                group.wait_for_shares(3, 3)
        assert all(member.values for member in group.members)
        group.wait_until(lambda: sum(cli.committed("workers", "jobs", 6)) == len(written))


@pytest.mark.parametrize("client", [Librdkafka, pytest.param(Java, marks=pytest.mark.full)])
def test_a_pattern_follows_new_grown_and_deleted_topics(node, cli, client):
    prefix = client.__name__
    cli.create(f"{prefix}-1")
    cli.create(f"{prefix}-1.old")
    with Group(node.bootstrap, prefix) as group:
        member = group.join(client, f"^{prefix}-[0-9]+")
        group.wait_until(lambda: member.partitions == {(f"{prefix}-1", 0)})
        cli.create(f"{prefix}-2", 2)
        group.wait_for_shares(3)
        cli.done("topic", "add-partitions", f"{prefix}-2", "--total", 3)
        cli.done("topic", "delete", f"{prefix}-1")
        group.wait_until(lambda: member.partitions == {(f"{prefix}-2", index) for index in range(3)})


def test_an_assigned_topic_is_found_by_its_id_and_an_empty_name_as_java_asks(cli, raw):
    cli.create("by-id")
    topic_id = raw.ask("Metadata", 12, topics=[{"name": "by-id"}])["topics"][0]["topic_id"]
    (found,) = raw.ask("Metadata", 12, topics=[{"name": "", "topic_id": topic_id}])["topics"]
    assert (found["error_code"], found["name"]) == (0, "by-id")
    cli.done("topic", "delete", "by-id")
    (missing,) = raw.ask("Metadata", 12, topics=[{"name": "", "topic_id": topic_id}])["topics"]
    assert (missing["error_code"], missing["topic_id"]) == (UNKNOWN_TOPIC_ID, topic_id)


def test_a_java_member_follows_its_pattern_after_one_of_its_topics_is_deleted(node, cli):
    # The member must learn of the deletion from a fetch, before its next heartbeat.
    cli.done("group", "config", "renewed", "consumer.heartbeat.interval.ms=2000")
    cli.create("renewed-1")
    cli.write("renewed-1", ["old"])
    with Group(node.bootstrap, "renewed") as group:
        group.join(Java, "^renewed-.*")
        group.wait_for_values(["old"])
        cli.done("topic", "delete", "renewed-1")
        cli.create("renewed-2")
        cli.write("renewed-2", ["new"])
        group.wait_for_values(["new"])


def test_a_static_member_returns_to_its_partitions_and_disturbs_nobody(node, cli, raw):
    cli.create("static", 4)
    with Group(node.bootstrap, "static") as group:
        first, other = (group.join(Librdkafka, "static", group__instance__id=name, group__remote__assignor="range") for name in "ab")
        group.wait_for_shares(2, 2)
        assert first.partitions == {("static", 0), ("static", 1)}
        assert beat(raw, "static", "twin", topics=["static"], instance="a")["error_code"] == UNRELEASED_INSTANCE_ID
        changes = list(other.changes)
        first.leave()
        again = group.join(Librdkafka, "static", group__instance__id="a", group__remote__assignor="range")
        group.wait_until(lambda: again.partitions == {("static", 0), ("static", 1)})
        assert other.changes == changes and described(cli, "static")["assignor"] == "range"


def test_a_transaction_commits_the_offsets_of_a_member_and_not_of_a_former_one(cli):
    cli.create("input")
    cli.write("input", numbers(5))
    producer = Producer({**cli.settings, "transactional.id": "copier"})
    producer.init_transactions(TIMEOUT_S)
    settings = {"group.id": "copiers", "group.protocol": "consumer", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with contextlib.closing(Consumer({**cli.settings, **settings})) as consumer:
        consumer.subscribe(["input"])
        assert consumer.poll(TIMEOUT_S).value() == b"0"
        member = consumer.consumer_group_metadata()
        for offset, end in [(2, producer.commit_transaction), (4, producer.abort_transaction)]:
            producer.begin_transaction()
            producer.send_offsets_to_transaction([TopicPartition("input", 0, offset)], member, TIMEOUT_S)
            end(TIMEOUT_S)
    wait_for(lambda: not described(cli, "copiers")["members"])
    producer.begin_transaction()
    with pytest.raises(KafkaException, match=r"UNKNOWN_MEMBER_ID|Unknown member"):
        producer.send_offsets_to_transaction([TopicPartition("input", 0, 5)], member, TIMEOUT_S)
    producer.abort_transaction(TIMEOUT_S)
    assert cli.committed("copiers", "input") == [2]


@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_a_running_group_migrates_in_both_directions(node, cli, strategy):
    cli.create(strategy, 4)
    classic = {"group.protocol": "classic", "heartbeat.interval.ms": 100, "partition.assignment.strategy": strategy}
    with Group(node.bootstrap, strategy) as group:
        def step(kind, shares, values):
            group.wait_until(lambda: types(cli).get(strategy) == kind)
            group.wait_for_shares(*shares)
            spread(cli, strategy, 4, values)
            group.wait_for_values(values)

        old = group.join(Librdkafka, strategy, **classic)
        step("classic", [4], numbers(20))
        # From the second generation on, librdkafka's sticky assignments have user data.
        passing = group.join(Librdkafka, strategy, **classic)
        group.wait_for_shares(2, 2)
        passing.leave()
        group.wait_for_shares(4)
        new = group.join(Librdkafka, strategy)
        step("consumer", [2, 2], numbers(20, 40))
        new.leave()
        step("classic", [4], numbers(40, 60))
        assert new.values and old.values >= set(numbers(40, 60))
        group.wait_until(lambda: cli.committed(strategy, strategy, 4) == [15] * 4)


def test_the_consume_command_shares_a_consumer_group(node, cli):
    cli.create("mixed", 2)
    with Group(node.bootstrap, "mixed") as group:
        member = group.join(Librdkafka, "mixed")
        group.wait_for_shares(2)
        with cli.running("topic", "consume", "mixed", "-g", "mixed", "-n", 1, stdout=subprocess.PIPE) as command:
            group.wait_for_shares(1)
            ((_, kept),) = member.partitions
            cli.write("mixed", ["printed"], partition=1 - kept)
            assert command.communicate(timeout=TIMEOUT_S)[0] == "printed\n" and command.returncode == 0
        group.wait_for_shares(2)
    assert cli.committed("mixed", "mixed", 2)[1 - kept] == 1


def test_a_bad_heartbeat_gets_kafkas_error_and_changes_nothing(cli, raw):
    cli.create("kept")
    epoch = until_assigned(beat(raw, "kept", topics=["kept"]), lambda epoch: beat(raw, "kept", "m", epoch))["member_epoch"]
    before = described(cli, "kept")
    for fields, code, words in [({"pattern": "a)|(b"}, BAD_PATTERN, "not a valid regular expression"),
                                ({"topics": [], "assignor": "sticky"}, UNSUPPORTED_ASSIGNOR, "Supported assignors: uniform, range"),
                                ({"topics": [], "instance": " "}, INVALID_REQUEST, "InstanceId")]:
        for target in [("never",), ("kept", "other"), ("kept", "m", epoch)]:
            answer = beat(raw, *target, **fields)
            assert answer["error_code"] == code and words in answer["error_message"], (target, answer)
    assert "never" not in types(cli) and described(cli, "kept") == before
    assert beat(raw, "kept", "m", epoch)["member_epoch"] == epoch


def test_a_group_of_another_kind_is_not_found(cli, raw):
    join = {"session_timeout_ms": 600_000, "protocol_type": "connect", "protocols": [{"name": "default", "metadata": b""}]}
    assert answered(raw, "connect", lambda: raw.ask("JoinGroup", 0, group_id="connect", member_id="", **join))["error_code"] == 0
    assert share_beat(raw, "sharing", 0, ["missing"])["error_code"] == 0
    for name, kind in [("connect", "classic"), ("sharing", "share")]:
        assert beat(raw, name, topics=["t"])["error_code"] == GROUP_ID_NOT_FOUND
        assert raw.ask("ConsumerGroupDescribe", 1, body=description(name))["error_code"] == GROUP_ID_NOT_FOUND
        assert (described(cli, name)["type"], len(described(cli, name)["members"])) == (kind, 1)


def test_a_group_has_settings_of_its_own(cli, raw):
    for setting, words in [("consumer.heartbeat.interval.ms=99", "100 to 15000"), ("retention.ms=1", "Unknown group config"),
                           ("share.auto.offset.reset=by_duration:1h", "by_duration:PnDTnHnMn.nS")]:
        assert words in cli.failed("group", "config", "tuned", "share.isolation.level=read_committed", setting)
    assert cli.json("group", "config", "tuned") == []
    cli.done("group", "config", "tuned", "consumer.heartbeat.interval.ms=777")
    assert cli.json("group", "config", "tuned") == [{"setting": "consumer.heartbeat.interval.ms", "value": "777", "source": "group"}]
    listed = raw.ask("ListConfigResources", 1, resource_types=[32])["config_resources"]
    assert "tuned" in [resource["resource_name"] for resource in listed]
    epoch = beat(raw, "tuned", topics=[])["member_epoch"]
    wait_for(lambda: beat(raw, "tuned", "m", epoch)["interval_ms"] == 777)
    cli.done("group", "config", "tuned", "--unset", "consumer.heartbeat.interval.ms")
    wait_for(lambda: beat(raw, "tuned", "m", epoch)["interval_ms"] == 100)
    inherited = {"setting": "consumer.heartbeat.interval.ms", "value": "100", "source": "static"}
    assert inherited in cli.json("group", "config", "tuned", "--all")


@pytest.mark.parametrize("kind", ["consumer", "share"])
def test_the_commands_and_metrics_cover_the_group(node, cli, raw, kind):
    def send(epoch, topics=None):
        return share_beat(raw, name, epoch, topics) if kind == "share" else beat(raw, name, "m", epoch, topics=topics)

    name, column = f"{kind}-admin", "start" if kind == "share" else "committed"
    cli.create(name, 2)
    cli.write(name, numbers(10))
    until_assigned(send(0, [name]), send)
    shown = described(cli, name)
    assert types(cli)[name] == shown["type"] == kind
    assert [row["member"] for row in shown["partitions"]] == [shown["members"][0]["member"]] * 2
    wait_for(lambda: re.search(rf'^norn_groups{{type="{kind}",state="\w+"}} [1-9]', node.metrics_page(), re.MULTILINE))
    for words in [("reset-offsets", name, "--topic", name, "--to", "start"), ("delete", name)]:
        assert "stop them first" in cli.failed("group", *words)
    assert send(LEAVING)["error_code"] == 0
    cli.done("group", "reset-offsets", name, "--topic", f"{name}:0", "--to", 3)
    cli.done("group", "reset-offsets", name, "--shift-by", 1)
    assert [(row[column], row["lag"]) for row in described(cli, name)["partitions"]] == [(4, 6)]
    cli.done("group", "delete", name)
    assert name not in types(cli)
    cli.done("group", "reset-offsets", name, "--topic", name, "--to", "end", *["--share"] * (kind == "share"))
    assert [row[column] for row in described(cli, name)["partitions"]] == [10, 0]


def test_a_pattern_and_a_description_reveal_only_permitted_topics(tmp_path):
    with SecuredBroker(tmp_path, "SASL_PLAINTEXT", **{**QUICK, **SETTINGS}) as broker, Server(broker.port) as server:
        open_id, secret_id = server.topic("open"), server.topic("secret")
        name = next(server.users)
        server.grant(name, Acl(READ, GROUP, "g"), Acl(DESCRIBE, TOPIC, "open"))
        user = Connection(broker.port, name)
        answer = until_assigned(beat(user, "g", pattern=".*"), lambda epoch: beat(user, "g", "m", epoch))
        assert [str(topic_id) for topic_id in answer["assignment"]] == [str(open_id)]
        assert user.ask("ConsumerGroupDescribe", 1, body=description("g"))["error_code"] == 0
        stranger = server.user(Acl(DESCRIBE, GROUP, "g"))
        assert stranger.ask("ConsumerGroupDescribe", 1, body=description("g"))["error_code"] == TOPIC_DENIED

        server.grant(name, Acl(DESCRIBE, TOPIC, "sec", pattern=PREFIXED))
        unchanged = beat(user, "g", "m", answer["member_epoch"], owned=answer["assignment"])
        answer = until_assigned(unchanged, lambda epoch: beat(user, "g", "m", epoch))
        assert {str(topic_id) for topic_id in answer["assignment"]} == {str(open_id), str(secret_id)}


def test_a_member_and_the_settings_of_its_group_outlast_a_restart(tmp_path):
    with Broker(tmp_path, **QUICK) as node:
        cli = Commands(node.bootstrap)
        cli.done("group", "config", "g", "share.delivery.count.limit=3")
        with Connection(node.port) as raw:
            epoch = beat(raw, "g", topics=[])["member_epoch"]
            assert epoch > 0
        node.kill()
        with Connection(node.start().port) as raw:
            assert beat(raw, "g", "m", epoch)["error_code"] == 0
        assert [row["value"] for row in cli.json("group", "config", "g")] == ["3"]


@pytest.mark.kafka_tools
def test_kafkas_tools_list_describe_configure_reset_and_delete(node, cli, raw):
    def tool(name, *args):
        ran = kafka_tool(name, node.bootstrap, *args)
        assert "Error" not in ran.stdout + ran.stderr, ran.stdout + ran.stderr
        return " ".join(ran.stdout.split())

    def consumer_groups(*args):
        return tool("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand", "--group", "tooled", *args)

    cli.create("tooled", 2)
    cli.write("tooled", numbers(5))
    until_assigned(beat(raw, "tooled", topics=["tooled"]), lambda epoch: beat(raw, "tooled", "m", epoch))
    assert "tooled Consumer consumer" in tool("org.apache.kafka.tools.GroupsCommand", "--list", "--consumer")
    assert "tooled:0,1" in consumer_groups("--describe", "--members", "--verbose")
    assert "uniform Stable 1" in consumer_groups("--describe", "--state")
    entity = ("kafka.admin.ConfigCommand", "--entity-type", "groups")
    tool(*entity, "--entity-name", "tooled", "--alter", "--add-config", "consumer.session.timeout.ms=50000")
    assert "consumer.session.timeout.ms=50000" in tool(*entity, "--describe")
    beat(raw, "tooled", "m", LEAVING)
    consumer_groups("--reset-offsets", "--topic", "tooled", "--to-latest", "--execute")
    assert cli.committed("tooled", "tooled", 2) == [5, 0]
    assert "successful" in consumer_groups("--delete") and "tooled" not in types(cli)


def test_a_rebalance_ends_although_responses_with_assignments_are_lost(tmp_path):
    latest, lost = {}, []

    def lose_changes_within_an_epoch(correlation_id, rest):
        answer = heartbeat_answer(correlation_id + rest)
        member, epoch, assignment = answer["member_id"], answer["member_epoch"], answer["assignment"]
        if assignment is not None and latest.setdefault((member, epoch), assignment) != assignment:
            latest[member, epoch] = assignment
            lost.append(answer)
            return b""
        return framed(correlation_id + rest)

    broker = Broker(tmp_path, **QUICK)
    with FalseSource(broker.port, client_id=b"rdkafka") as relay:
        relay.lies[KEYS["ConsumerGroupHeartbeat"]] = lose_changes_within_an_epoch
        broker.settings["advertised.listeners"] = f"PLAINTEXT://{relay.address}"
        with broker, Group(relay.address, "lossy") as group:
            Commands(relay.address).create("lossy", 6)
            for shares in ([6], [3, 3], [2, 2, 2]):
                group.join(Librdkafka, "lossy")
                group.wait_for_shares(*shares)
    assert lost
