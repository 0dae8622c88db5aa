"""Aborted records, the gaps of a compaction and a mirror's copy stay as they were when their objects are rewritten or change hands."""

import pytest
from batches import append
from commands import numbers
from compaction import QUICK_CLEANER
from confluent_kafka import Producer
from mirrored import QUICK, Mirror
from tiered import KEPT_LOCALLY, LATEST, TASK_INTERVAL, TieredCluster
from waiting import wait_for

SETTINGS = {
    **QUICK_CLEANER,
    TASK_INTERVAL: 200,
    "remote.log.delete.delay.ms": 86_400_000,
    "internal.remote.log.sweep.interval.ms": 300,
    "transaction.state.log.num.partitions": 1,
}


@pytest.fixture
def cluster(tmp_path, bucket):
    with TieredCluster(1, tmp_path / "node", bucket, **SETTINGS) as running:
        yield running


def records(cluster, topic="t"):
    return [(record.offset(), record.timestamp(), record.value()) for record in cluster.cli.read(topic)]


def write_transactions(cluster):
    cluster.create("t", **KEPT_LOCALLY, retention__ms=-1)
    producer = Producer({**cluster.cli.settings, "transactional.id": "writer"})
    producer.init_transactions(60)
    for number in range(4):
        producer.begin_transaction()
        producer.produce("t", str(number))
        assert producer.flush(60) == 0
        (producer.abort_transaction if number % 2 else producer.commit_transaction)(60)
        wait_for(lambda: cluster.offset("t", LATEST) % 2 == 0)
        cluster.wait_until_copied("t")
    assert cluster.cli.values("t") == ["0", "2"]


def write_gaps(cluster):
    cluster.cli.create("t", cleanup__policy="compact", max__compaction__lag__ms=100, segment__ms=100, retention__ms=-1)
    for keys in ("b", "ab", "b", "b", "c"):
        append(cluster.nodes[0], "t", [(key.encode(), b"") for key in keys])
    wait_for(lambda: [record.offset() for record in cluster.cli.read("t")] == [1, 4, 5])
    cluster.cli.done("topic", "config", "t", "cleanup.policy=delete")
    cluster.cli.done("topic", "config", "t", "remote.storage.enable=true")
    cluster.wait_until_copied("t")


def repair_and_merge(cluster, bucket, upload):
    [node] = cluster.nodes
    for name in bucket.names(".records"):
        del bucket.contents[name]
    wait_for(lambda: cluster.cli.run("tier", "verify").returncode == 0)

    def is_merged_after_an_upload():
        upload()
        return node.metric("norn_tier_merged_objects_total") > 0

    wait_for(is_merged_after_an_upload)


@pytest.mark.parametrize("write", [write_transactions, write_gaps])
def test_consumers_get_the_same_after_a_repair_a_merge_and_each_kind_of_restore(cluster, tmp_path, bucket, write):
    cli = cluster.cli
    write(cluster)
    repair_and_merge(cluster, bucket, lambda: cluster.upload("t", "filler" * 20))
    expected = records(cluster)
    cluster.drop_local("t")
    assert records(cluster) == expected

    cli.done("topic", "trim", "t", "--before=3")
    cli.done("tier", "restore", "t", "--with-deleted", "--as", "copy")
    cli.done("topic", "delete", "t")
    cli.done("tier", "restore", "t", "--with-deleted")
    assert records(cluster) == records(cluster, "copy") == expected

    cluster.kill()
    with TieredCluster(1, tmp_path / "new", bucket, **SETTINGS) as new:
        new.cli.done("tier", "restore", "--from", cluster.id, "--take-over")
        new.cli.done("tier", "purge", "--all")
        assert records(new) == records(new, "copy") == expected


def test_a_mirrored_topic_is_repaired_merged_and_restored_as_an_ordinary_one(tmp_path, bucket):
    settings = {**QUICK, **SETTINGS}
    source, target, new = (TieredCluster(1, tmp_path / name, bucket, **settings) for name in ("source", "target", "new"))

    def upload():
        source.cli.write("t", numbers(1))
        wait_for(lambda: target.offset("t", LATEST) == source.offset("t", LATEST))
        target.wait_until_copied("t")

    with source, target:
        source.cli.create("t", retention__ms=-1)
        Mirror("old", source.cli, target.cli).create("t", "--wait")
        target.cli.done("topic", "config", "t", "remote.storage.enable=true")
        upload()
        repair_and_merge(target, bucket, upload)
        expected = records(source)
        target.cli.done("tier", "restore", "t", "--as", "copy")
        target.upload("copy", "own")

    with new:
        new.cli.done("tier", "restore", "--from", target.id, "--take-over")
        new.upload("t", "own")
        assert records(new)[:-1] == records(new, "copy")[:-1] == expected
