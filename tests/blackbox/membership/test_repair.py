"""The cluster repairs its placement, and a drained node leads only where no other can."""

import pytest
from broker import partitions_of, wait_until_healthy
from commands import Commands, numbers
from voters import three_voters
from waiting import wait_for


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """Nodes 1 and 2 share a rack."""

    def set_rack(node_id, node):
        node.settings["broker.rack"] = "b" if node_id == 3 else "a"

    with three_voters(tmp_path_factory.mktemp("repair"), set_rack) as nodes:
        yield nodes


def states(cli):
    return {each["node"]: each["state"] for each in cli.json("node", "list")["nodes"]}


def leaders(cli, topic):
    return [each.leader for _, each in sorted(partitions_of(cli.admin, topic).items())]


def test_a_topic_from_a_rack_outage_accepts_writes_and_gets_that_rack_later(nodes):
    first, _, last = nodes
    cli = Commands(first.bootstrap)
    assert last.stop() == 0
    wait_for(lambda: states(cli)[3] == "fenced")
    for flags in (["--dry-run"], []):
        assert "needs a majority" in cli.failed("node", "demote", 2, *flags)
    assert cli.json("node", "demote", 3, "--dry-run")["voters"] == [1, 2]

    cli.create("outage", 2, 2)
    cli.write("outage", numbers(10))
    wait_for(lambda: first.metric("norn_partitions_sharing_racks") == 2)
    assert "fewer racks than possible: outage-0, outage-1" in cli.failed("cluster", "health")
    first.wait_for_log("fewer racks than possible")

    last.start()
    wait_for(lambda: all(3 in each.isrs and len(each.replicas) == 2 for each in partitions_of(cli.admin, "outage").values()))
    wait_until_healthy(first.bootstrap)
    assert cli.values("outage") == numbers(10)


def test_a_drained_node_leads_only_where_no_other_can_until_it_is_undrained(nodes):
    first, second, _ = nodes
    cli = Commands(first.bootstrap)
    cli.create("served", 3, 3)
    cli.create("alone", 3, 1)
    wait_until_healthy(first.bootstrap)
    before = leaders(cli, "served")
    assert "node 9 is not in the cluster" in cli.failed("node", "drain", 9)
    planned = {(move["topic"], move["partition"]): move["newLeader"] for move in cli.json("node", "drain", 2, "--dry-run")}
    assert not any(each["drained"] for each in cli.json("node", "list")["nodes"])

    drained = cli.run("node", "drain", 2)
    assert drained.returncode == 0 and "keeps leading alone-" in drained.stderr, drained.stderr
    after = [planned.get(("served", index), leader) for index, leader in enumerate(before)]
    assert 2 in before and 2 not in after
    wait_for(lambda: leaders(cli, "served") == after)

    assert second.stop() == 0
    second.start()
    wait_until_healthy(first.bootstrap)
    cli.run("topic", "elect", "served")
    assert leaders(cli, "served") == after and 2 in leaders(cli, "alone")
    assert "active,drained" in cli.done("node", "list") and ">drained<" in first.get("/")[1]

    assert ["served", before.index(2)] in [[move["topic"], move["partition"]] for move in cli.json("node", "undrain", 2, "--dry-run")]
    assert not any(each["drained"] for each in cli.json("node", "undrain", 2)["nodes"])
    wait_for(lambda: leaders(cli, "served") == before)
