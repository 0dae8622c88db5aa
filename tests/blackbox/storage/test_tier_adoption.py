"""A cluster that continues after the uploads of its clone keeps its own records, whatever the clone deletes afterwards."""

import contextlib

import pytest
from acl_server import Connection
from tiered import KEPT_LOCALLY, SWITCH_OFF, TASK_INTERVAL, TieredCluster, as_clone, owning
from transactional import begin, producer_of
from waiting import wait_for

SETTINGS = {TASK_INTERVAL: 100, "transaction.state.log.num.partitions": 1, "transaction.state.log.min.isr": 1}
DELETIONS = {
    "trim": ("topic", "trim", "t", "--before=end"),
    "retention": ("topic", "config", "t", "retention.ms=1"),
    "topic": ("topic", "delete", "t"),
    "tiering": ("topic", "config", "t", *SWITCH_OFF),
}


def upload_on_both(cluster):
    with cluster:
        cluster.create("t", **KEPT_LOCALLY)
        # This topic keeps the clone using the store.
        cluster.create("other")
        cluster.upload("t", "kept 1", "kept 2")
        cluster.stop()
    with as_clone(cluster):
        cluster.upload("t", "adopted")


def has_on_disk(node, value):
    with contextlib.suppress(FileNotFoundError):
        return any(value.encode() in path.read_bytes() for path in (node.data / "t-0").glob("*.log"))
    return True


def wait_until_erased(store, value):
    def is_erased():
        with contextlib.suppress(FileNotFoundError):
            return not any(value.encode() in path.read_bytes() for path in store.objects())

    wait_for(is_erased)


@pytest.mark.parametrize("deletion", DELETIONS)
def test_an_original_keeps_its_records_when_the_clone_whose_records_it_has_adopted_deletes_all(tmp_path, store, deletion):
    cluster = TieredCluster(1, tmp_path, store, **SETTINGS)
    upload_on_both(cluster)
    with owning(cluster):
        cluster.upload("t", "later")
        assert cluster.cli.values("t") == ["kept 1", "kept 2", "adopted", "later"]
    with as_clone(cluster):
        cluster.upload("t", "of the clone")
        cluster.cli.done(*DELETIONS[deletion])
        wait_until_erased(store, "kept 1")

    with owning(cluster):
        cluster.upload("t", "last")
        expected = [(0, b"kept 1"), (1, b"kept 2"), (3, b"later"), (4, b"last")]
        assert [(record.offset(), record.value()) for record in cluster.cli.read("t")] == expected
        cluster.drop_local("t")
        assert [(record.offset(), record.value()) for record in cluster.cli.read("t")] == expected
        cluster.cli.done("tier", "verify", "t")


def test_followers_keep_their_records_and_serve_the_adopted_ones_as_leaders(tmp_path, store):
    cluster = TieredCluster(3, tmp_path, store, **SETTINGS)
    upload_on_both(cluster)
    with owning(cluster):
        cluster.upload("t", "later")
        wait_for(lambda: all(has_on_disk(node, "later") for node in cluster.nodes))
        assert cluster.leader("t").stop() == 0
        cluster.upload("t", "last")
        assert cluster.cli.values("t") == ["kept 1", "kept 2", "adopted", "later", "last"]
    assert all(has_on_disk(node, "kept 1") for node in cluster.nodes)


@pytest.mark.parametrize("command", [("topic", "trim", "t", "--before=3"), ("topic", "config", "t", "local.retention.ms=1")])
def test_its_own_deletions_remove_the_records_before_the_adopted_ones(tmp_path, store, command):
    cluster = TieredCluster(1, tmp_path, store, **SETTINGS)
    upload_on_both(cluster)
    with owning(cluster):
        wait_for(lambda: cluster.cli.values("t"), lambda values: values == ["kept 1", "kept 2", "adopted"])
        assert has_on_disk(cluster.nodes[0], "kept 1")
        wait_for(lambda: cluster.cli.run(*command).returncode == 0)
        wait_for(lambda: not has_on_disk(cluster.nodes[0], "kept 1"))


def test_adopted_records_that_a_clone_has_not_trimmed_become_a_fork(tmp_path, store):
    cluster = TieredCluster(1, tmp_path, store, **SETTINGS)
    upload_on_both(cluster)
    with owning(cluster):
        cluster.upload("t", "later")
    with as_clone(cluster):
        wait_for(lambda: cluster.cli.values("t")[-1] == "later")
        wait_for(lambda: cluster.cli.run("topic", "trim", "t", "--before=1").returncode == 0)
        wait_until_erased(store, "kept 1")

    with owning(cluster):
        cluster.upload("t", "last")
        assert cluster.cli.values("t") == ["kept 1", "kept 2", "later", "last"]
        [fork] = [row["topicId"] for row in cluster.cli.json("tier", "list") if row["state"] == "fork"]
        cluster.cli.done("tier", "restore", fork, "--as", "forked")
        assert "adopted" in cluster.cli.values("forked")


def test_an_aborted_record_before_adopted_ones_stays_hidden_and_consumers_see_no_truncation(tmp_path, store):
    cluster = TieredCluster(1, tmp_path, store, **SETTINGS)
    with cluster:
        cluster.create("t", **KEPT_LOCALLY)
        producer = producer_of(cluster.nodes[0], "writer")
        begin(producer, "t", "aborted")
        producer.abort_transaction(60)
        cluster.upload("t", "kept")
        cluster.stop()
    with as_clone(cluster):
        cluster.upload("t", "adopted")
        last = cluster.cli.read("t")[-1]

    with owning(cluster), Connection(cluster.nodes[0].port) as connection:
        cluster.upload("t", "later")
        assert cluster.cli.values("t") == ["kept", "adopted", "later"]
        topics = [{"topic": "t", "partitions": [{"partition": 0, "current_leader_epoch": -1, "leader_epoch": last.leader_epoch()}]}]
        answer = wait_for(
            lambda: connection.ask("OffsetForLeaderEpoch", 3, replica_id=-1, topics=topics)["topics"][0]["partitions"][0],
            lambda answer: answer["error_code"] == 0,
        )
        assert answer["end_offset"] == last.offset() + 1
    with as_clone(cluster):
        cluster.upload("t", "of the clone")
        cluster.cli.done(*DELETIONS["trim"])
        wait_until_erased(store, "kept")

    with owning(cluster):
        cluster.upload("t", "last")
        assert cluster.cli.values("t") == ["kept", "later", "last"]


def test_a_cluster_that_has_lost_its_manifest_names_a_command_that_keeps_its_local_records(tmp_path, store):
    cluster = TieredCluster(1, tmp_path, store, **SETTINGS)
    upload_on_both(cluster)
    with owning(cluster):
        cluster.upload("t", "later")
    for path in store.objects():
        if path.suffix in (".manifest", ".records"):
            path.unlink()

    with owning(cluster):
        cluster.wait_for_problem(" ".join(SWITCH_OFF))
        cluster.cli.done("topic", "config", "t", *SWITCH_OFF)
        wait_for(lambda: cluster.cli.values("t"), lambda values: values == ["kept 1", "kept 2", "later"])
