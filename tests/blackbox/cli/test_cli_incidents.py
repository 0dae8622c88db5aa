"""The commands for incidents: moves, elections, log levels, the search for a record, and the previews of changes."""

import json
import signal
import time
from subprocess import PIPE

import pytest
from broker import Broker, Cluster, running, start, wait_until_healthy
from commands import Commands, numbers
from confluent_kafka import Consumer, TopicPartition
from load import commit
from voters import name_peers
from waiting import wait_for

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def nodes(module_path):
    """Four brokers in the racks a, a, b and b. Only the first votes, so the others may all stop."""
    settings = {"offsets__topic__replication__factor": 1, "auto__leader__rebalance__enable": "false"}
    with Cluster(1, module_path, broker__rack="a", **settings) as cluster:
        name_peers(cluster.nodes[0], cluster.peers[0])
        settings["controller__quorum__bootstrap__servers"] = cluster.peers[0]
        others = [Broker(module_path / str(node), node__id=node, broker__rack=rack, **settings) for node, rack in enumerate("abb", 2)]
        with running(*others):
            wait_for(lambda: len(Commands(cluster.bootstrap).json("cluster", "describe")["brokers"]) == 4)
            yield dict(enumerate([*cluster.nodes, *others], 1))


@pytest.fixture
def cli(nodes):
    wait_until_healthy(nodes[1].bootstrap)
    return Commands(nodes[1].bootstrap)


def partitions(cli, topic):
    return cli.json("topic", "describe", topic)[0]["partitions"]


def replicas(cli, topic):
    return [partition["replicas"] for partition in partitions(cli, topic)]


def move(cli, topic, *brokers):
    return cli.done("topic", "reassign", topic, "--replicas", ",".join(map(str, brokers)))


def test_a_replication_factor_changes_as_previewed_and_uses_both_racks(cli):
    cli.create("factor", 4)
    cli.write("factor", numbers(10))
    before = replicas(cli, "factor")
    raised = ("topic", "reassign", "factor", "--replication-factor", 2)
    planned = cli.json(*raised, "--dry-run")
    assert planned["dryRun"] and planned["moves"][0]["bytes"] > 0 and replicas(cli, "factor") == before

    assert cli.json(*raised)["done"]
    after = replicas(cli, "factor")
    assert after == [planned_move["to"] for planned_move in planned["moves"]]
    assert all(min(pair) <= 2 < max(pair) for pair in after)
    assert "already" in cli.done(*raised)

    for words, advice in [("-r 5", "only 4 brokers"), ("--replicas 1,9", "broker 9 does not exist"), ("--replicas 1,1", "twice"),
                          ("-p 4 -r 1", "factor-4"), ("missing -r 1", "topic missing"), ("", "--cancel")]:
        assert advice in cli.failed("topic", "reassign", "factor", *words.split())
    assert replicas(cli, "factor") == after

    move(cli, "factor", 1, 2)
    assert "fewer racks than possible: factor-0" in cli.failed("cluster", "health")
    cli.done("topic", "reassign", "factor", "-r", 1)
    assert [len(brokers) for brokers in replicas(cli, "factor")] == [1] * 4 and cli.values("factor") == numbers(10)


def test_a_cancelled_move_restores_the_replicas_and_the_throttle(cli):
    cli.create("slow")
    move(cli, "slow", 1)
    for _ in range(3):
        cli.write("slow", ["x" * 100_000])

    with cli.running("topic", "reassign", "slow", "--replicas", 3, "--throttle", "1B", stdout=PIPE, stderr=PIPE) as command:
        wait_for(lambda: replicas(cli, "slow") == [[3, 1]])
        assert cli.json("cluster", "config") == [{"setting": "reassignment.rate", "value": "1", "source": "cluster"}]
        command.send_signal(signal.SIGTERM)
        assert "cancelled" in command.communicate(timeout=60)[1]
    assert replicas(cli, "slow") == [[1]] and cli.json("cluster", "config") == []

    cli.done("cluster", "config", "reassignment.rate=1")
    cli.done("topic", "reassign", "slow", "--replicas", 4, "--no-wait")
    assert cli.json("topic", "reassign", "slow", "--cancel")["moves"][0]["to"] == [1] and replicas(cli, "slow") == [[1]]
    cli.done("topic", "reassign", "slow", "--replicas", 2, "--throttle", "1GB")
    assert replicas(cli, "slow") == [[2]] and cli.json("cluster", "config")[0]["value"] == "1"
    cli.done("cluster", "config", "--unset", "reassignment.rate")


def test_the_preferred_leader_is_elected(cli):
    cli.create("preferred")
    move(cli, "preferred", 1)
    move(cli, "preferred", 3, 1)
    election = [{"topic": "preferred", "partition": 0, "from": 1, "to": 3}]
    assert cli.json("topic", "elect", "preferred", "--dry-run")["elections"] == election
    assert cli.json("topic", "elect", "preferred")["elections"] == election
    wait_for(lambda: partitions(cli, "preferred")[0]["leader"] == 3)


def test_an_unclean_election_shows_its_loss_and_elects_the_longest_log(nodes, cli):
    cli.create("lossy", min__insync__replicas=1)
    with Consumer({**cli.settings, "group.id": "reader"}) as consumer:
        commit(consumer, TopicPartition("lossy", 0, 25))
    move(cli, "__consumer_offsets", 1)
    move(cli, "lossy", 2, 3, 4)
    for node in (2, 3, 4):
        cli.write("lossy", numbers(10))
        assert nodes[node].stop() == 0
    start(nodes[2], nodes[3])

    elect = ("topic", "elect", "lossy", "--unclean")
    expected = [(2, 10, 15, False), (3, 20, 5, True), (4, None, None, False)]
    wait_for(lambda: [(row["broker"], row["end"], row["losesAtLeast"], row["chosen"])
                      for row in cli.json(*elect, "--dry-run")["replicas"]], lambda rows: rows == expected)
    unconfirmed = cli.run(*elect)
    assert "loses 5 records, and any further records that only broker 4 has" in unconfirmed.stdout
    assert unconfirmed.returncode == 1 and "--accept-data-loss" in unconfirmed.stderr
    assert "offline" in cli.failed(*elect, "--leader", 4, "--accept-data-loss")
    assert "broker 4 is down" in cli.failed("topic", "reassign", "__consumer_offsets", "--replicas", 4)
    assert partitions(cli, "lossy")[0]["leader"] is None

    assert "elected broker 3" in cli.done(*elect, "--accept-data-loss")
    assert replicas(cli, "lossy") == [[2, 3, 4]]
    wait_for(lambda: len(cli.values("lossy")) == 20)
    nodes[4].start()


def test_a_vote_is_removed(cli):
    assert "only voter" in cli.failed("node", "demote", 1)
    cli.done("node", "add", 2)
    assert cli.done("node", "demote", 2, "--dry-run") == "would demote node 2; voters: 1\n"
    assert cli.json("node", "demote", 2) == {"node": 2, "voters": [1], "dryRun": False}
    wait_for(lambda: "not a voter" in cli.run("node", "demote", 2, "--dry-run").stderr)


def test_a_log_level_changes_on_one_node(cli):
    def level(node):
        return {row["logger"]: row["level"] for row in cli.json("node", "log-level", node)}["norn_broker.cleaner"]

    before = level(2)
    assert "would change" in cli.done("node", "log-level", 2, "trace", "--dry-run") and level(2) == before
    cli.done("node", "log-level", 2, "norn_broker::cleaner=trace")
    assert (level(1), level(2)) == (before, "TRACE")
    cli.done("node", "log-level", 2, "--unset", "norn_broker.cleaner")
    assert level(2) == before
    assert "must be one of" in cli.failed("node", "log-level", 2, "loud")


def test_records_are_found_by_key_and_header(cli):
    cli.create("found")
    cli.write("found", ["1", "", None], key="a", headers=[("source", "web")])
    cli.write("found", ["2"], key="b", headers=[("source", "app"), ("retry", None)])
    assert cli.consumed("found", "--key", "a", "-Z") == ["1", "", "NULL"]
    assert cli.consumed("found", "--key", "a", "--key", "b", "-K", ":") == ["a:1", "a:", "a:", "b:2"]
    assert cli.consumed("found", "-H", "source=app", "-n", 1, "--null=-", "-f", r"%t %o %k %s %h\n") == ["found 3 b 2 source=app,retry=-"]
    assert cli.consumed("found", "-H", "retry", "-H", "source=web") == []
    assert "% must be followed" in cli.failed("topic", "consume", "found", "-f", "%q")


def test_the_preview_of_a_retention_counts_what_it_would_delete(cli):
    cli.done("topic", "create", "aged", "--config", "segment.bytes=2MiB")
    cli.write("aged", numbers(7), since_ms=int(time.time() * 1000) - 5 * HOUR_MS)
    cli.write("aged", numbers(3))
    config = ("topic", "config", "aged")
    listing = cli.run(*config)
    assert listing.stdout.split()[3:] == ["retention.ms", "604800000", "default", "segment.bytes", "2097152", "topic"]
    assert listing.stderr == "retention: 7d, no size limit\n"

    preview = cli.json(*config, "retention.ms=1h", "retention.bytes=0B", "--dry-run")
    assert preview["changes"][0] == {"setting": "retention.ms", "from": "604800000", "to": str(HOUR_MS)}
    size = partitions(cli, "aged")[0]["bytes"]
    assert preview["deletions"] == [{"topic": "aged", "partition": 0, "expiredRecords": 7, "excessBytes": size}]
    assert "no records" in cli.done(*config, "retention.ms=1d", "--dry-run")
    assert "up to 7 records" in cli.done("cluster", "config", "log.retention.ms=1h", "--dry-run")
    assert "expected a duration" in cli.failed(*config, "retention.ms=1GB")

    cli.done(*config, "retention.ms=3d")
    assert "no records" in cli.done("cluster", "config", "log.retention.ms=1h", "--dry-run")
    assert cli.json(*config, "--unset", "retention.ms", "--dry-run")["changes"][0]["to"] == "604800000"
    cli.done(*config, "cleanup.policy=compact")
    assert "lacks delete" in cli.failed("topic", "trim", "aged", "--before", "end", "--dry-run")


def test_each_change_prints_json_and_its_dry_run_changes_nothing(cli):
    def state():
        topics = {topic["name"]: topic["partitions"] for topic in cli.json("topic", "list")}
        return topics.get("changed"), cli.json("user", "list"), cli.json("quota", "list")

    for command in ["topic create changed", "topic add-partitions changed --total 2", "topic delete changed",
                    "user set alice --password-stdin", "user delete alice",
                    "quota set --user alice producer_byte_rate=1MB", "quota delete --user alice"]:
        before = state()
        preview = json.loads(cli.done(*command.split(), "--json", "--dry-run", input="secret\n"))
        assert preview["dryRun"] and state() == before, command
        assert json.loads(cli.done(*command.split(), "--json", input="secret\n")) == {**preview, "dryRun": False}, command
        assert state() != before, command
    assert "does not exist" in cli.failed("topic", "delete", "changed", "--dry-run")
    assert "SecurityDisabled" in cli.failed("acl", "add", "--allow", "alice", "--producer", "--topic", "changed", "--dry-run")
    assert cli.json("cluster", "upgrade", "--dry-run").keys() == {"from", "to", "highest", "dryRun"}
