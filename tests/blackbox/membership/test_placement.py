"""Where replicas and leaders end up: after a balance, after a restart, and in the data directory that a reassignment names."""

from collections import Counter

import pytest
from acl_server import Connection
from broker import partitions_of, running, start, wait_until_healthy
from commands import Commands
from voters import BOOTSTRAP_SERVERS, founders, node
from waiting import wait_for

REPLICA_NOT_AVAILABLE = 9


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """Three voters with a topic, and a fourth broker with two data directories that has joined later."""
    directory = tmp_path_factory.mktemp("placement")
    settings = {"leader.imbalance.check.interval.seconds": 1}
    voters, peers = founders(directory, 3, settings)
    dirs = f"{directory}/first,{directory}/second"
    added = node(directory, 4, {**settings, BOOTSTRAP_SERVERS: ",".join(peers), "log.dirs": dirs})
    with running(*voters):
        wait_until_healthy(voters[0].bootstrap)
        cli = Commands(voters[0].bootstrap)
        cli.create("large", 8, 3)
        for partition in range(8):
            cli.write("large", [bytes(50_000)] * (1 + partition % 4), partition)
        with running(added):
            wait_for(lambda: [each["state"] for each in cli.json("node", "list")["nodes"]] == ["active"] * 4)
            yield [*voters, added]


def placement(cli, topic):
    return {index: (each.replicas, each.leader) for index, each in partitions_of(cli.admin, topic).items()}


def test_dry_runs_change_nothing_and_fail_like_their_commands(nodes):
    cli = Commands(nodes[0].bootstrap)
    assert [each["voter"] for each in cli.json("node", "add", 4, "--dry-run")["nodes"]] == [True] * 4
    moves = cli.json("node", "remove", 1, "--dry-run")
    assert moves and all(1 in move["from"] and 1 not in [*move["to"], move["newLeader"]] for move in moves)
    assert cli.json("node", "remove", 1, "--dry-run", "--summary")[0]["after"] == {"replicas": 0, "leaders": 0, "bytes": 0}
    assert cli.json("node", "remove", 1, "--cancel", "--dry-run") == cli.json("cluster", "balance", "--cancel", "--dry-run") == []
    for flags in ([], ["--cancel"]):
        assert "node 9 is not in the cluster" in cli.failed("node", "remove", 9, "--dry-run", *flags)

    listed = cli.json("node", "list")["nodes"]
    assert [(each["voter"], each["leaving"]) for each in listed] == [(True, False)] * 3 + [(False, False)]
    assert all(each["freeBytes"] > 0 and each["usedBytes"] >= each["bytes"] for each in listed)


def test_a_balance_does_what_its_preview_shows(nodes):
    cli = Commands(nodes[0].bootstrap)
    wait_for(lambda: all(replicas[0] == leader for replicas, leader in placement(cli, "large").values()))
    expected = placement(cli, "large")
    for move in cli.json("cluster", "balance", "--dry-run"):
        if move["topic"] == "large":
            expected[move["partition"]] = (move["to"], move["newLeader"])
    shares = [share["after"] for share in cli.json("cluster", "balance", "--dry-run", "--summary")]
    assert "leader changes" in cli.done("cluster", "balance", "--dry-run")

    assert not cli.json("cluster", "balance")["balancing"]
    wait_for(lambda: placement(cli, "large") == expected)
    wait_for(lambda: [{field: each[field] for field in shares[0]} for each in cli.json("node", "list")["nodes"]] == shares)
    assert Counter(leader for _, leader in expected.values()) == {1: 2, 2: 2, 3: 2, 4: 2}
    assert max(share["bytes"] for share in shares) <= 1.15 * min(share["bytes"] for share in shares)
    assert cli.json("cluster", "balance", "--dry-run") == []


def test_leaders_return_after_a_restart_of_all_nodes(nodes):
    for each in nodes:
        each.kill()
    cli = Commands(nodes[1].bootstrap)
    start(*nodes[1:])
    wait_for(lambda: any(leader not in (-1, replicas[0]) for replicas, leader in placement(cli, "large").values()))
    start(nodes[0])
    wait_for(lambda: all(replicas[0] == leader for replicas, leader in placement(cli, "large").values()))


def test_new_replicas_are_created_in_the_requested_directory_or_else_in_their_former_one(nodes):
    added, partitions = nodes[3], list(range(4))
    wanted = added.directory.parent / "second"
    with Connection(added.port) as client:

        def place():
            dirs = [{"path": str(wanted), "topics": [{"name": "moved", "partitions": partitions}]}]
            return {each["error_code"] for each in client.ask("AlterReplicaLogDirs", 2, dirs=dirs)["results"][0]["partitions"]}

        def reassign(*replicas):
            moves = [{"partition_index": index, "replicas": list(replicas)} for index in partitions]
            client.ask("AlterPartitionReassignments", 0, timeout_ms=30_000, topics=[{"name": "moved", "partitions": moves}])
            wait_for(lambda: len(list(wanted.parent.glob("*/moved-?"))) == len(partitions) * (4 in replicas))

        assignments = [{"partition_index": index, "broker_ids": [1]} for index in partitions]
        topic = {"name": "moved", "num_partitions": -1, "replication_factor": -1, "assignments": assignments}
        client.ask("CreateTopics", 5, timeout_ms=30_000, topics=[topic])
        wait_for(lambda: client.ask("Metadata", 12, topics=[{"name": "moved"}])["topics"][0]["partitions"])
        assert place() == {REPLICA_NOT_AVAILABLE}
        reassign(1, 4)
        assert wait_for(place, lambda codes: REPLICA_NOT_AVAILABLE not in codes) == {0}

        # Kafka's tool names the directories of a rollback only after the reassignment.
        reassign(1)
        reassign(1, 4)
        assert wait_for(place, lambda codes: REPLICA_NOT_AVAILABLE not in codes) == {0}
    assert len(list(wanted.glob("moved-?"))) == len(partitions)
