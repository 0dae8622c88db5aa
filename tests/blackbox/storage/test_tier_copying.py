"""Copying to the object store and deleting there: settings, retention, replicas with short logs, and copies of a cluster."""

import shutil
import time

import pytest
from acl_server import Connection, codes
from broker import Broker, norn
from commands import Commands, numbers
from confluent_kafka import KafkaException
from confluent_kafka.admin import NewTopic
from kafka.record.default_records import DefaultRecordBatchBuilder
from kafka.record.util import calc_crc32c
from tiered import EARLIEST, EARLIEST_LOCAL, LATEST, LATEST_TIERED, QUICK, TIERED, Directory, TieredCluster, list_offset
from waiting import wait_for

HASTY = {
    "remote.log.manager.task.interval.ms": 300,
    "internal.remote.log.sweep.interval.ms": 500,
    "internal.remote.log.deletion.grace.ms": 300,
}


@pytest.fixture
def cluster(tmp_path, store):
    settings = {**HASTY, "follower.fetch.last.tiered.offset.enable": "true", "min.insync.replicas": 1}
    # A long value fills its object, which is therefore never merged.
    settings["internal.remote.log.object.bytes"] = 10_000
    with TieredCluster(3, tmp_path, store, **settings) as started:
        yield started


def folder_of(cluster, topic):
    """The folder of the topic's first partition, within the store."""
    metadata = cluster.leader(topic).data / f"{topic}-0" / "partition.metadata"
    return f"{cluster.id}/{metadata.read_text().split('topic_id:')[1].split()[0]}/0"


def kinds(store, folder):
    return sorted(path.suffix for path in store.objects(folder))


def create_on(cluster, topic, replicas, config):
    asked = NewTopic(topic, 1, replica_assignment=[replicas], config={"remote.storage.enable": "true", **config})
    cluster.cli.admin.create_topics([asked])[topic].result(60)


def write_tiered(cluster, topic, values, **fields):
    cluster.cli.write(topic, values, **fields)
    cluster.wait_until_only_tiered(topic)


@pytest.mark.parametrize(
    ("topic", "config", "named"),
    [
        ("bad", {"cleanup.policy": "compact"}, "cannot be compacted"),
        ("bad", {"retention.bytes": 10, "local.retention.bytes": 11}, "local.retention.bytes"),
        ("bad", {"local.retention.ms": -1}, "local.retention.ms"),
        ("bad", {"remote.log.copy.disable": "true"}, "while remote.log.copy.disable=true"),
        ("__share_group_state", {}, "the topic is internal"),
    ],
)
def test_settings_that_contradict_tiering_are_refused(tmp_path, store, topic, config, named):
    with TieredCluster(1, tmp_path, store) as cluster, pytest.raises(KafkaException, match=f"INVALID_CONFIG.*{named}"):
        cluster.create(topic, **config)


def test_retention_and_trims_raise_the_start_and_remove_objects(cluster, store):
    cluster.create("aging")
    folder, values = folder_of(cluster, "aging"), [str(number) * 10_000 for number in range(6)]
    for value, hours in zip(values, (3, 2, 0, 0, 0, 0)):
        write_tiered(cluster, "aging", [value], since_ms=int(time.time() - 3600 * hours) * 1000)
    wait_for(lambda: [int(path.stem) for node in cluster.nodes for path in node.data.glob("aging-0/*.log")] == [6, 6, 6])
    assert cluster.cli.values("aging") == values

    for words, start in ((("config", "retention.ms=3600000"), 2), (("config", "retention.bytes=25000"), 3), (("trim", "--before=5"), 5)):
        cluster.cli.done("topic", words[0], "aging", words[1])
        wait_for(lambda start=start: kinds(store, folder) == [".manifest"] + [".records"] * (6 - start))
        assert cluster.offset("aging", EARLIEST) == start
        assert cluster.cli.values("aging") == values[start:]


def test_copying_goes_on_after_a_trim_within_a_batch_that_was_not_copied(cluster):
    cluster.create("cut", **{"local.retention.ms": -2, "remote.log.copy.disable": "true"})
    produce_once(cluster, "cut", numbers(10))
    cluster.cli.done("topic", "trim", "cut", "--before=4")
    cluster.cli.done("topic", "config", "cut", "remote.log.copy.disable=false", "local.retention.ms=1")
    cluster.wait_until_only_tiered("cut")
    assert cluster.cli.values("cut") == numbers(4, 10)


def test_a_topic_is_switched_off_and_on_and_its_deletion_leaves_only_foreign_objects(cluster, store):
    cluster.create("switched")
    folder = folder_of(cluster, "switched")
    write_tiered(cluster, "switched", numbers(5))
    (store.path / folder / "notes.txt").touch()
    orphan = store.path / folder / f"{20:020}-0-{7:016x}.records"
    orphan.touch()
    wait_for(lambda: not orphan.exists())

    assert "remote.log.delete.on.disable" in cluster.cli.failed("topic", "config", "switched", "remote.storage.enable=false")
    cluster.cli.done("topic", "config", "switched", "remote.storage.enable=false", "remote.log.delete.on.disable=true")
    wait_for(lambda: kinds(store, folder) == [".txt"])
    cluster.cli.write("switched", numbers(5, 9))
    assert cluster.offset("switched", EARLIEST) == 5

    cluster.cli.done("topic", "config", "switched", "remote.storage.enable=true")
    cluster.wait_until_only_tiered("switched")
    assert cluster.cli.values("switched") == numbers(5, 9)
    cluster.cli.done("topic", "delete", "switched")
    wait_for(lambda: kinds(store, folder) == [".txt"])


def produce_once(cluster, topic, values):
    """Sends the first batch of an idempotent producer, and returns its offset."""
    builder, answers = DefaultRecordBatchBuilder(2, 0, False, 77, 0, 0, 1 << 20), []
    for index, value in enumerate(values):
        builder.append(index, None, None, value.encode(), [])
    data = [{"name": topic, "partition_data": [{"index": 0, "records": bytes(builder.build())}]}]

    def is_acknowledged():
        with Connection(cluster.leader(topic).port) as connection:
            answers.append(connection.ask("Produce", 8, acks=-1, timeout_ms=30_000, topic_data=data))
        return not codes(answers[-1])

    wait_for(is_acknowledged)
    return answers[-1]["responses"][0]["partition_responses"][0]["base_offset"]


def test_a_moved_replica_copies_no_tiered_record_and_still_knows_a_duplicate_after_a_crash(cluster):
    create_on(cluster, "moved", [1], {})
    assert produce_once(cluster, "moved", numbers(3)) == 0
    cluster.wait_until_copied("moved")
    # Otherwise it could copy so few records before the leader has dropped them.
    target = cluster.nodes[1]
    target.kill()
    with Connection(cluster.nodes[0].port) as connection:
        moves = [{"name": "moved", "partitions": [{"partition_index": 0, "replicas": [2]}]}]
        wait_for(lambda: not codes(connection.ask("AlterPartitionReassignments", 0, timeout_ms=30_000, topics=moves)))
    wait_for(lambda: cluster.offset("moved", EARLIEST_LOCAL) == 3)
    target.start()
    wait_for(lambda: cluster.leader("moved") is target)
    target.kill()
    target.start()
    assert cluster.offset("moved", EARLIEST_LOCAL) == 3
    assert produce_once(cluster, "moved", numbers(3)) == 0
    assert cluster.cli.values("moved") == numbers(3)


def test_an_uncleanly_elected_replica_continues_at_the_tiered_end(cluster):
    create_on(cluster, "unclean", [1, 2], {"unclean.leader.election.enable": "true"})
    first, second, third = cluster.nodes
    cluster.cli.write("unclean", numbers(3))
    second.kill()
    Commands(third.bootstrap).write("unclean", numbers(3, 8))
    cluster.wait_until_copied("unclean")
    first.kill()
    second.start()
    assert cluster.offset("unclean", LATEST) == 8
    cli = Commands(third.bootstrap)
    cli.write("unclean", numbers(8, 10))
    assert cli.values("unclean") == numbers(10)


def test_brokers_with_unshared_directories_are_named_at_each_attempt(tmp_path):
    pair = TieredCluster(2, tmp_path, Directory(tmp_path / "one"))
    pair.nodes[1].settings |= Directory(tmp_path / "other").settings
    with pair:
        pair.cli.create("plain")
        for node in pair.nodes:
            assert "must be shared" in Commands(node.bootstrap).failed("topic", "config", "plain", "remote.storage.enable=true")
        with pytest.raises(KafkaException, match="INVALID_CONFIG.*must be shared"):
            pair.create("tiered")


def recover(broker):
    recovered = norn("metadata", "recover", "--force", *(f"--set={name}={value}" for name, value in broker.settings.items()))
    assert recovered.returncode == 0, recovered.stderr


@pytest.mark.parametrize("is_recovered", [False, True], ids=["backup", "recovered"])
def test_a_copy_of_the_cluster_changes_no_object_until_its_original_is_gone(tmp_path, is_recovered):
    store = Directory(tmp_path / "store")
    settings = {**QUICK, **HASTY, **store.settings}
    original, copy = (Broker(tmp_path / name, **settings) for name in ("original", "copy"))

    def write(broker, topic, start, end):
        Commands(broker.bootstrap).write(topic, numbers(start, end))
        wait_for(lambda: list_offset(broker.port, topic, EARLIEST_LOCAL) == end)

    with original:
        for topic in ("kept", "deleted"):
            Commands(original.bootstrap).create(topic, **TIERED)
            write(original, topic, 0, 3)
        original.stop()
        shutil.copytree(original.data, copy.data)
        if is_recovered:
            recover(copy)
        original.start()
        write(original, "kept", 3, 6)
        records = [path for path in store.objects() if path.suffix == ".records"]

        copy.settings["remote.log.manager.task.interval.ms"] = "3000"
        with copy:
            wait_for(lambda: list_offset(copy.port, "kept", LATEST) == 6)
            drill = Commands(copy.bootstrap)
            drill.done("topic", "delete", "deleted")
            drill.write("kept", numbers(6, 8))
            assert drill.values("kept") == numbers(8)
            wait_for(lambda: "started from a backup" in copy.get("/healthz")[1])
        assert records == [path for path in store.objects() if path.suffix == ".records"]
        Commands(original.bootstrap).write("kept", ["only in the original"])
        wait_for(lambda: list_offset(original.port, "kept", EARLIEST_LOCAL) == 7)
        records = [path for path in store.objects() if path.suffix == ".records"]

    copy.settings["remote.log.manager.task.interval.ms"] = "100"
    with copy:
        Commands(copy.bootstrap).done("tier", "reclaim")
        write(copy, "kept", 8, 9)
        assert Commands(copy.bootstrap).values("kept") == numbers(9)
        # The new owner forgets the drill's deletion, and keeps the original's last record as a fork.
        wait_for(lambda: copy.metric("norn_tier_unknown_topics") >= 1)
        assert all(path.exists() for path in records)


def test_old_metadata_keeps_the_records_of_a_topic_that_was_switched_off_or_on_since(tmp_path):
    store, backup = Directory(tmp_path / "store"), tmp_path / "backup"
    with Broker(tmp_path, **QUICK, **{**HASTY, "remote.log.manager.task.interval.ms": 100}, **store.settings) as broker:
        cli, metadata = Commands(broker.bootstrap), tmp_path / "data" / "__cluster_metadata"
        cli.create("off", remote__storage__enable="true")
        cli.create("on", local__retention__ms=1)
        for topic in ("off", "on"):
            cli.write(topic, numbers(3))
        wait_for(lambda: list_offset(broker.port, "off", LATEST_TIERED) == 2)
        broker.stop()
        shutil.copytree(metadata, backup)
        broker.start()
        cli.done("topic", "config", "off", "remote.storage.enable=false", "remote.log.delete.on.disable=true")
        wait_for(lambda: ".records" not in kinds(store, ""))
        cli.done("topic", "config", "on", "remote.storage.enable=true")
        wait_for(lambda: list_offset(broker.port, "on", EARLIEST_LOCAL) == 3)
        broker.stop()

        shutil.rmtree(metadata)
        backup.rename(metadata)
        recover(broker)
        broker.start()
        for topic in ("off", "on"):
            cli.done("topic", "config", topic, "remote.storage.enable=true", "local.retention.ms=1")
            cli.write(topic, ["3"])
            wait_for(lambda topic=topic: list_offset(broker.port, topic, EARLIEST_LOCAL) == 4)
            assert cli.values(topic) == numbers(4)


def test_a_lost_manifest_costs_no_record_that_the_disks_have(cluster, store):
    cluster.create("again", **{"local.retention.ms": -2})
    folder = folder_of(cluster, "again")
    cluster.cli.write("again", numbers(3))
    cluster.wait_until_copied("again")
    for path in store.objects(folder):
        path.unlink(missing_ok=True)
    wait_for(lambda: ".records" in kinds(store, folder))
    cluster.cli.done("topic", "config", "again", "local.retention.ms=1")
    cluster.wait_until_only_tiered("again")
    assert cluster.cli.values("again") == numbers(3)


def test_the_rate_holds_copies_back_until_it_is_lifted(tmp_path):
    rate = "remote.log.manager.copy.max.bytes.per.second"
    with Broker(tmp_path, **QUICK, **{rate: 1000, "log.local.retention.ms": 1}) as broker:
        cli = Commands(broker.bootstrap)
        cli.create("slow", remote__storage__enable="true")
        cli.write("slow", ["small"])
        wait_for(lambda: list_offset(broker.port, "slow", EARLIEST_LOCAL) == 1)
        cli.write("slow", ["x" * 900_000])
        time.sleep(1)
        wait_for(lambda: "\nnorn_tier_copy_lag_offsets 1\n" in broker.metrics_page())
        cli.done("cluster", "config", f"{rate}={1 << 30}")
        wait_for(lambda: list_offset(broker.port, "slow", EARLIEST_LOCAL) == 2)


def tier_corrupt_log(cluster, topic):
    """Tiers three batches, of which the second is corrupt on the leader."""
    cluster.create(topic, **{"remote.storage.enable": "false"})
    for value in ("first", "second", "third"):
        cluster.cli.write(topic, [value])
    with open(cluster.leader(topic).data / f"{topic}-0" / f"{0:020}.log", "r+b") as segment:
        segment.seek(segment.read().index(b"second"))
        segment.write(b"S")
    cluster.cli.done("topic", "config", topic, "remote.storage.enable=true")
    cluster.wait_until_only_tiered(topic)


def test_a_leader_that_has_deleted_more_than_the_tier_has_completes_that_deletion(tmp_path, store):
    with TieredCluster(2, tmp_path, store) as pair:
        pair.create("t", **{"local.retention.ms": -2, "min.insync.replicas": 2})
        pair.upload("t", "uploaded")
        with store.down():
            for value in ("deleted", "kept"):
                pair.cli.write("t", [value])
            pair.kill()
    # Each log is now that of a replica whose retention was ahead of its leader's when the topic became tiered.
    start = b"%020d" % 2
    for node in pair.nodes:
        (node.data / "t-0" / "log-start-offset-checkpoint").write_bytes(start + calc_crc32c(start).to_bytes(4, "big"))

    with pair.unchecked():
        wait_for(lambda: pair.offset("t", LATEST_TIERED) == 2)
        assert [node.metric("norn_tier_lost_offsets_total") for node in pair.nodes] == [0, 0]
        assert pair.cli.values("t") == ["kept"]


def test_an_only_replica_that_has_lost_its_first_segment_keeps_its_tier(tmp_path, store):
    with TieredCluster(1, tmp_path, store) as single:
        single.create("t", **{"local.retention.ms": -2, "segment.bytes": 1 << 20})
        single.upload("t", "uploaded")
        with store.down():
            # The second one begins a segment.
            for word in ("lost", "kept"):
                single.cli.write("t", [word.ljust(600_000, ".")])
            single.stop()
    for path in (single.nodes[0].data / "t-0").glob(f"{0:020}.*"):
        path.unlink()

    with single.unchecked():
        wait_for(lambda: single.offset("t", LATEST_TIERED) == 2)
        assert [single.offset("t", timestamp) for timestamp in (EARLIEST, EARLIEST_LOCAL)] == [0, 2]
        assert "offsets 1 to 1" in single.cli.failed("tier", "verify")


def test_replicas_that_are_added_after_such_a_loss_keep_the_tier_too(tmp_path, store):
    with TieredCluster(2, tmp_path, store) as pair:
        create_on(pair, "t", [1], {"segment.bytes": str(1 << 20)})
        pair.upload("t", "uploaded")
        pair.cli.done("topic", "config", "t", "remote.log.copy.disable=true")
        for word in ("lost", "kept"):
            pair.cli.write("t", [word.ljust(600_000, ".")])
        only = pair.nodes[0]
        assert only.stop() == 0
        for path in (only.data / "t-0").glob(f"{0:020}.*"):
            path.unlink()
        only.start()

        with Connection(only.port) as connection:
            moves = [{"name": "t", "partitions": [{"partition_index": 0, "replicas": [1, 2]}]}]
            wait_for(lambda: not codes(connection.ask("AlterPartitionReassignments", 0, timeout_ms=30_000, topics=moves)))
        wait_for(lambda: len(pair.cli.admin.list_topics(timeout=60).topics["t"].partitions[0].isrs) == 2)
        pair.cli.done("topic", "config", "t", "remote.log.copy.disable=false")
        pair.wait_until_copied("t")
        assert pair.offset("t", EARLIEST) == 0


def test_corrupt_records_are_repaired_before_they_are_copied(cluster):
    tier_corrupt_log(cluster, "repaired")
    assert cluster.cli.values("repaired") == ["first", "second", "third"]


@pytest.mark.full
def test_copying_goes_on_after_records_that_no_replica_has(tmp_path):
    with TieredCluster(1, tmp_path, Directory(tmp_path / "store")) as single:
        tier_corrupt_log(single, "lost")
        wait_for(lambda: single.nodes[0].metric("norn_tier_lost_offsets_total") == 1)
        # As the oldest object, that of the lost record must not expire before its time.
        single.cli.done("topic", "trim", "lost", "--before=1")
        wait_for(lambda: sum(path.suffix == ".records" for path in Directory(tmp_path / "store").objects()) < 3)
        assert single.offset("lost", EARLIEST) == 1
        single.cli.done("topic", "trim", "lost", "--before=2")
        assert single.cli.values("lost") == ["third"]
