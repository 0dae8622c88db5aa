"""Rolling upgrades, rollbacks and the feature level.

The old build is this one with a cap on its level. If NORN_TEST_LEVEL_8_BINARY names version 0.6, each test also runs with that.
"""

import os
import re

import pytest
from broker import NORN, Broker, norn, wait_until_healthy
from commands import Commands
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import NewTopic
from kafka import errors
from kafka.admin import KafkaAdminClient
from load import Load, assert_all_delivered, commit, create_topics
from voters import bootstrap, three_voters
from waiting import wait_for

RELEASE = os.environ.get("NORN_TEST_LEVEL_8_BINARY")
CAP = "internal.feature.level.max"

# The release replays deferred writes, for which a busy machine appends too slowly.
pytestmark = pytest.mark.parametrize("old", ["capped", pytest.param("release", marks=pytest.mark.timed)] if RELEASE else ["capped"])


def install(node, build):
    """Chooses what the node's next start runs."""
    node.binary = RELEASE if build == "release" else NORN
    node.settings.pop(CAP, None)
    if build == "capped":
        node.settings[CAP] = "8"


def level(node):
    return int(re.search(r"^norn_feature_level (\d+)", node.metrics_page(), re.M).group(1))


def upgrade(node, *flags):
    done = norn("cluster", "upgrade", "-b", node.bootstrap, *flags)
    return done.returncode, done.stdout + done.stderr


def assert_fails(result, text):
    assert result[0] == 1 and text in result[1], result


def assignments(node):
    topics = Commands(node.bootstrap).admin.list_topics(timeout=60).topics
    return {(name, index): each.replicas for name, topic in topics.items() for index, each in topic.partitions.items()}


def kill_with_tails(node):
    wait_for(node.has_tails)
    node.kill()


def test_a_cluster_rolls_forward_and_back_under_load_and_then_raises_its_level(tmp_path, old):
    with three_voters(tmp_path, lambda _, node: install(node, old)) as nodes:
        servers = bootstrap(nodes)
        create_topics(servers, "orders")
        load = Load(servers, "orders", 30, pause=0.02, **{"enable.idempotence": True, "message.timeout.ms": 300_000})
        group = Consumer({"bootstrap.servers": servers, "group.id": "billing", "log_level": 0})
        commit(group, TopicPartition("orders", 0, 7))
        assigned = assignments(nodes[0])

        def roll(some, build, end=Broker.stop):
            for node in some:
                assert not end(node), node.log()
                install(node, build)
                node.start()
                wait_until_healthy(servers)
                # Each mix of builds writes metadata that all have to read.
                create_topics(servers, f"after-{sum(node.starts for node in nodes)}", partitions=1)
                load.await_ack()

        roll(nodes[:2], "new")
        assert_fails(upgrade(nodes[0]), "Node 3 only supports versions 1-8")
        roll(nodes[2:], "new")
        assert upgrade(nodes[0], "--dry-run") == (0, "the feature level can be raised from 8 to 9\n")
        assert [level(node) for node in nodes] == [8, 8, 8]
        # After a kill the old build also replays the new one's journal.
        if old == "release":
            create_topics(servers, "busy")
            busy = Load(servers, "busy", 30, **{"enable.idempotence": True, "message.timeout.ms": 300_000, "batch.num.messages": 1})
            roll(nodes[:2], old, kill_with_tails)
            busy.stop()
            assert_all_delivered(busy, servers)
            roll(nodes[2:], old)
            roll(nodes[1:], "new", Broker.kill)
        else:
            roll(nodes[:1], old, Broker.kill)
        roll(nodes[:1], "new")
        assert upgrade(nodes[1]) == (0, "raised the feature level from 8 to 9\n")
        wait_for(lambda: [level(node) for node in nodes] == [9, 9, 9])
        load.await_ack()
        load.stop()
        assert_all_delivered(load, servers)
        assert group.committed([TopicPartition("orders", 0)], 30)[0].offset == 7
        group.close()
        assert assigned.items() <= assignments(nodes[0]).items()


@pytest.mark.full
def test_an_upgrade_moves_no_replica_even_to_a_better_rack(tmp_path, old):
    def prepare(node_id, node):
        install(node, old)
        node.settings["broker.rack"] = "b" if node_id == 3 else "a"

    with three_voters(tmp_path, prepare) as nodes:
        first, _, last = nodes
        cli = Commands(bootstrap(nodes))
        compacted = {"cleanup.policy": "compact"}
        topics = [NewTopic("older", 1, replica_assignment=[[1, 2]]), NewTopic("__consumer_offsets", 1, 3, config=compacted)]
        for created in cli.admin.create_topics(topics).values():
            created.result(60)
        assigned = wait_for(lambda: assignments(first), lambda found: len(found) == 2)
        for build in ("new", old, "new"):
            for node in nodes:
                assert node.stop() == 0
                install(node, build)
                node.start()
        assert "needs feature level 9" in cli.failed("node", "drain", 1)
        wait_for(lambda: upgrade(first)[0] == 0)

        # The repair of a newer topic shows that the controller has had its chance to move the older ones.
        assert last.stop() == 0
        cli.create("newer", 1, 2)
        last.start()
        wait_for(lambda: 3 in assignments(first).get(("newer", 0), []))
        assert assigned.items() <= assignments(first).items()
        assert "fewer racks than possible: older-0." in cli.failed("cluster", "health")


def test_an_old_founder_keeps_the_level_low_until_it_is_dead_and_exempt(tmp_path, old):
    with three_voters(tmp_path, lambda node_id, node: install(node, old if node_id == 3 else "new")) as (first, second, last):
        assert (level(first), level(second)) == (8, 8)
        assert_fails(upgrade(first, "--exempt", "3"), "Node 3 cannot be exempted")
        last.kill()
        wait_for(lambda: "norn cluster upgrade --exempt 3" in upgrade(first)[1])
        assert upgrade(first, "--exempt", "3")[0] == 0
        wait_for(lambda: level(second) == 9)
        last.launch()
        first.wait_for_log("node 3 speaks versions 1 to 8 of the protocol between nodes")
        assert not last.answers(2)
        last.kill()
        install(last, "new")
        last.start()
        wait_until_healthy(first.bootstrap)
        wait_for(lambda: level(last) == 9)


def test_a_single_node_keeps_the_level_of_its_data_until_it_is_raised(tmp_path, old):
    node = Broker(tmp_path / "old")
    for build in (old, "new", old):
        install(node, build)
        with node:
            create_topics(node.bootstrap, f"start-{node.starts}")
    install(node, "new")
    with node:
        node.wait_for_log("`norn cluster upgrade` raises it")
        admin = KafkaAdminClient(bootstrap_servers=node.bootstrap)
        assert admin.describe_features()["norn.version"]["finalized"] == (8, 8)
        admin.update_features({"norn.version": 9})
        assert admin.describe_features()["norn.version"]["finalized"] == (9, 9)
        with pytest.raises(errors.InvalidUpdateVersionError, match="downgrade"):
            admin.update_features({"norn.version": 8})
        admin.close()
        assert upgrade(node) == (0, "the cluster is at feature level 9; the highest of this broker is 9\n")
        assert_fails(upgrade(node, "--to", "1"), "cannot be lowered")
        assert_fails(upgrade(node, "--to", "99"), "only supports versions 1-")
    install(node, old)
    assert node.launch().wait(60) == 1
    assert re.search("feature level 9|upgrade this node|start a newer Norn", node.log()), node.log()
    with Broker(tmp_path / "new") as fresh:
        assert level(fresh) == 9
