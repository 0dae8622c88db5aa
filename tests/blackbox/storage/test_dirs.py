"""Tests of data directories that are reordered, removed, added back, or full: no acknowledged record may be lost."""

import itertools
import os
import re
import shutil
import signal
import socket
import struct
import subprocess
import time

import confluent_kafka
import pytest
from broker import Broker, Cluster, admin_of, partitions_of
from commands import Commands
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from load import commit
from waiting import wait_for


def create(broker, name, partitions=1):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    admin.create_topics([NewTopic(name, partitions)])[name].result(20)


def delete(broker, name):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    admin.delete_topics([name])[name].result(20)


def produce(broker, topic, count, partition=0):
    errors = []
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap, "acks": "all", "log_level": 0})
    for n in range(count):
        producer.produce(topic, str(n), partition=partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(20) == 0 and errors == [None] * count, errors


def consumer(broker, group="g"):
    return confluent_kafka.Consumer({"bootstrap.servers": broker.bootstrap, "group.id": group, "log_level": 0,
                                     "enable.auto.commit": False})


def end(broker, topic, partition=0):
    reader = consumer(broker)
    try:
        return reader.get_watermark_offsets(TopicPartition(topic, partition), 20)[1]
    finally:
        reader.close()


def stop(broker):
    assert broker.stop() == 0, broker.log()


def error_output(broker):
    """Returns the error output of a failed start."""
    broker.launch()
    assert broker.process.wait(10) != 0
    return broker.log()


def names(directory):
    return sorted(path.name for path in directory.iterdir())


def with_dirs(tmp_path, *dirs):
    broker = Broker(tmp_path / "broker")
    order(broker, *dirs)
    return broker


def order(broker, *dirs):
    broker.settings["log.dirs"] = ",".join(map(str, dirs))


def test_the_start_fails_if_the_metadata_are_not_in_the_first_directory(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    broker = with_dirs(tmp_path, one, two)
    broker.start()
    create(broker, "orders", 2)
    produce(broker, "orders", 100)
    stop(broker)
    logs = names(one), names(two)
    order(broker, two, one)
    output = error_output(broker)
    assert f"{one}/__cluster_metadata" in output and f"put {one} first" in output
    assert (names(one), names(two)) == logs
    order(broker, one, two)
    broker.start()
    for directory in (one, two):
        broker.wait_for_log(f"{directory}: the last shutdown was clean")
    assert broker.log().count("no log is scanned") == 2, broker.log()
    assert end(broker, "orders") == 100
    stop(broker)


def test_a_start_fails_without_changes_if_a_directory_belongs_to_another_cluster(tmp_path):
    directory = tmp_path / "one"
    broker = with_dirs(tmp_path, directory)
    broker.start()
    create(broker, "orders")
    produce(broker, "orders", 100)
    stop(broker)
    properties = directory / "meta.properties"
    ours = properties.read_text()
    properties.write_text(re.sub("(?m)^cluster.id=.*$", "cluster.id=anotherAnotherAnothe", ours))
    assert "anotherAnotherAnothe" in error_output(broker)
    properties.write_text(ours)
    broker.start()
    broker.wait_for_log("no log is scanned")
    assert end(broker, "orders") == 100
    stop(broker)


def test_the_start_fails_with_metadata_in_two_directories(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    broker = with_dirs(tmp_path, one, two)
    broker.start()
    create(broker, "orders")
    produce(broker, "orders", 100)
    stop(broker)
    shutil.copytree(one / "__cluster_metadata", two / "__cluster_metadata")
    for dirs in ([one, two], [two, one]):
        order(broker, *dirs)
        output = error_output(broker)
        assert "__cluster_metadata" in output and str(one) in output and str(two) in output
    # The copy is of another directory's log, with its votes.
    (one / "__cluster_metadata").rename(tmp_path / "original")
    assert "put the log back into the data directory that it was written in" in error_output(broker)
    shutil.rmtree(two / "__cluster_metadata")
    (tmp_path / "original").rename(one / "__cluster_metadata")
    order(broker, one, two)
    broker.start()
    assert end(broker, "orders") == 100
    stop(broker)


def test_a_missing_metadata_log_does_not_found_a_new_cluster(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    broker = with_dirs(tmp_path, one, two)
    broker.start()
    stop(broker)
    (one / "__cluster_metadata").rename(tmp_path / "away")
    for dirs in ([one, two], [two], [one]):
        order(broker, *dirs)
        assert "__cluster_metadata is missing" in error_output(broker)
        assert not (two / "__cluster_metadata" / "00000000000000000001.wal").exists()
    shutil.rmtree(one / "__cluster_metadata", ignore_errors=True)
    (tmp_path / "away").rename(one / "__cluster_metadata")
    order(broker, one, two)
    broker.start()
    stop(broker)


def test_a_log_of_an_unknown_topic_becomes_a_stray_one(tmp_path):
    data = tmp_path / "data"
    name = "o" * 249
    broker = with_dirs(tmp_path, data)
    broker.start()
    stop(broker)
    shutil.copytree(data / "__cluster_metadata", tmp_path / "older")
    broker.start()
    create(broker, name)
    produce(broker, name, 100)
    stop(broker)
    records = (data / f"{name}-0" / "00000000000000000000.log").read_bytes()
    # The operator restores metadata from before the topic.
    shutil.rmtree(data / "__cluster_metadata")
    shutil.copytree(tmp_path / "older", data / "__cluster_metadata")
    # Without these files, the node cannot tell that the metadata is older.
    for marker in (".metadata-log-end", ".norn-last-run"):
        (data / marker).unlink()
    broker.start()
    [stray] = [path for path in data.iterdir() if path.name.endswith("-stray")]
    assert re.fullmatch(r"o+-0\.[0-9a-f]{32}-stray", stray.name) and len(stray.name) <= 255
    assert (stray / "00000000000000000000.log").read_bytes()[: len(records)] == records
    assert count_warnings(broker, "WARN", stray) == 1
    assert broker.metric(f'norn_log_stray_bytes{{log_directory="{data}"}}') == sum(file.stat().st_size for file in stray.iterdir())
    create(broker, name, 2)
    produce(broker, name, 3)
    assert end(broker, name) == 3
    for ending in (stop, Broker.kill):
        ending(broker)
        broker.start()
        assert str(stray) not in broker.log(), "the warning comes once"
        assert end(broker, name) == 3 and stray.is_dir()
    stop(broker)


def flip_a_bit(file):
    content = bytearray(file.read_bytes())
    content[20] ^= 4
    file.write_bytes(content)


def count_warnings(broker, *words):
    """The number of warnings and errors with all these words. Waits for one, since the broker writes its log asynchronously."""

    def count():
        lines = [line for line in broker.log().splitlines() if "WARN" in line or "ERROR" in line]
        # On a busy machine the watchdog may warn at any time.
        lines = [line for line in lines if "a task has not yielded" not in line]
        return sum(all(str(word) in line for word in words) for line in lines)

    return wait_for(count) if words else count()


def logs(directory, topic):
    return [name for name in names(directory) if name.startswith(topic)]


def strays(directory, log):
    return [path for path in directory.iterdir() if re.fullmatch(rf"{log}\.[0-9a-f]{{32}}-stray", path.name)]


def test_a_second_log_of_a_partition_becomes_a_stray_unless_the_assigned_one_links_to_it(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    other = {one: two, two: one}
    with with_dirs(tmp_path, one, two) as broker:
        for topic in ("copied", "linked"):
            create(broker, topic, 2)
            for partition in range(2):
                produce(broker, topic, 10, partition)
        stop(broker)
        # Each topic has a log in each directory, so the order of `log.dirs` cannot decide.
        copied = sorted(tmp_path.glob("*/copied-?"))
        linked = sorted(tmp_path.glob("*/linked-?"))
        assert [log.parent for log in copied + linked] == [one, two, one, two]
        for log in copied:
            shutil.copytree(log, other[log.parent] / log.name)
        for log in linked:
            log.symlink_to(log.rename(other[log.parent] / log.name))

        broker.start()
        for log in copied:
            [stray] = strays(other[log.parent], log.name)
            assert log.is_dir() and not (stray.parent / log.name).exists()
            assert (stray / "00000000000000000000.log").read_bytes() == (log / "00000000000000000000.log").read_bytes()
        assert all(log.is_symlink() and log.is_dir() for log in linked), (names(one), names(two))
        for topic in ("copied", "linked"):
            assert Commands(broker.bootstrap).values(topic) == [str(n) for n in range(10)] * 2
        stop(broker)


def test_logs_with_a_corrupt_topic_id_are_found_in_all_directories(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    broker = with_dirs(tmp_path, one, two)
    broker.start()
    create(broker, "orders", 8)
    for partition in range(8):
        produce(broker, "orders", 10 + partition, partition)
    stop(broker)
    before = logs(one, "orders"), logs(two, "orders")
    corrupt = [path for path in sorted(tmp_path.glob("*/orders-*/partition.metadata")) if path.parent.name < "orders-6"]
    for file in corrupt:
        flip_a_bit(file)
    broker.start()
    assert [end(broker, "orders", partition) for partition in range(8)] == [10 + n for n in range(8)]
    assert [count_warnings(broker, file) for file in corrupt] == [1] * 6, broker.log()
    produce(broker, "orders", 1, 0)
    broker.kill()
    broker.start()
    assert end(broker, "orders", 0) == 11 and count_warnings(broker) == 0, broker.log()
    assert (logs(one, "orders"), logs(two, "orders")) == before
    delete(broker, "orders")
    create(broker, "orders", 8)
    assert [end(broker, "orders", partition) for partition in range(8)] == [0] * 8
    assert not strays(one, "orders-.") + strays(two, "orders-.")
    stop(broker)


def test_a_node_deletes_the_logs_of_topics_that_were_deleted_while_it_was_down(tmp_path):
    with Cluster(3, tmp_path) as cluster:
        first, _, down = cluster.nodes
        data = down.directory / "data"
        admin = admin_of(first.bootstrap)
        for name in "gone", "renewed":
            admin.create_topics([NewTopic(name, 1, replica_assignment=[[1, 2, 3]])])[name].result(20)
            produce(first, name, 5)
        wait_for(lambda: (data / "gone-0").is_dir() and (data / "renewed-0").is_dir())
        stop(down)
        for name in "gone", "renewed":
            delete(first, name)
        admin.create_topics([NewTopic("renewed", 1, replica_assignment=[[1, 2, 3]])])["renewed"].result(20)

        down.start()
        wait_for(lambda: [path.name for path in data.glob("*-0*")] == ["renewed-0"])
        wait_for(lambda: (data / "renewed-0" / "partition.metadata").exists())
        assert (data / "renewed-0" / "00000000000000000000.log").stat().st_size == 0


def test_a_new_topic_does_not_adopt_files_of_the_same_name(tmp_path):
    data = tmp_path / "data"
    broker = with_dirs(tmp_path, data)
    broker.start()
    create(broker, "orders")
    for _ in range(2):
        produce(broker, "orders", 10)
        stop(broker)
        broker.start()
    # Copied files, without and with a corrupt partition.metadata, and the files of an interrupted creation.
    for name in "left-0", "left-1":
        shutil.copytree(data / "orders-0", data / name)
    (data / "left-0" / "partition.metadata").unlink()
    flip_a_bit(data / "left-1" / "partition.metadata")
    (data / "left-2").mkdir()
    (data / "left-2" / "00000000000000000000.log").touch()
    records = (data / "orders-0" / "00000000000000000000.log").read_bytes()
    create(broker, "left", 3)
    assert [end(broker, "left", partition) for partition in range(3)] == [0] * 3
    for log in "left-0", "left-1":
        [stray] = strays(data, log)
        assert (stray / "00000000000000000000.log").read_bytes() == records and count_warnings(broker, stray) == 1
    assert not strays(data, "left-2")
    stop(broker)
    # A start finds the files before a topic with their names is created.
    shutil.copytree(data / "orders-0", data / "right-0")
    (data / "right-0" / "partition.metadata").unlink()
    (data / "right-1").mkdir()
    broker.start()
    [stray] = strays(data, "right-0")
    assert count_warnings(broker, stray) == 1 and count_warnings(broker) == 1, broker.log()
    create(broker, "right", 2)
    assert [end(broker, name) for name in ("right", "orders")] == [0, 20]
    stop(broker)


def test_a_directory_with_unidentified_logs_is_offline_without_affecting_others(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    broker = with_dirs(tmp_path, one, two)
    broker.start()
    create(broker, "orders", 4)
    for partition in range(4):
        produce(broker, "orders", 10, partition)
    stop(broker)
    before = logs(one, "orders"), logs(two, "orders")
    here = [n for n in range(4) if f"orders-{n}" in before[0]]
    there = [n for n in range(4) if n not in here]
    # The file exists but cannot be read.
    file = two / f"orders-{there[0]}" / "partition.metadata"
    content = file.read_bytes()
    file.unlink()
    file.mkdir()
    broker.start()
    assert count_warnings(broker, two, "all others stay available") == 1, broker.log()
    assert [end(broker, "orders", n) for n in here] == [10] * len(here)
    for n in there:
        with pytest.raises(confluent_kafka.KafkaException):
            consumer(broker).get_watermark_offsets(TopicPartition("orders", n), 2)
    stop(broker)
    assert (logs(one, "orders"), logs(two, "orders")) == before
    file.rmdir()
    file.write_bytes(content)
    broker.start()
    assert [end(broker, "orders", n) for n in range(4)] == [10] * 4
    stop(broker)


def test_a_deleted_topics_files_are_removed_and_a_recreated_one_is_empty(tmp_path):
    data = tmp_path / "data"
    broker = with_dirs(tmp_path, data)
    broker.start()
    for round in range(5):
        create(broker, "orders")
        produce(broker, "orders", 10 + round)
        assert end(broker, "orders") == 10 + round
        delete(broker, "orders")
    # An acknowledged deletion is still in effect after a restart.
    stop(broker)
    assert "orders-0" not in names(data)
    # A deletion interrupted after the rename.
    left = data / "orders-0.0123456789abcdef0123456789abcdef-delete"
    left.mkdir(exist_ok=True)
    (left / "00000000000000000000.log").write_bytes(b"x" * 100)
    broker.start()
    wait_until_gone(data, "orders")
    stop(broker)


def first_answers(broker, topic, partitions):
    """The error codes of one ListOffsets v1 request, which a client would hide by retries."""
    def text(value):
        return struct.pack(">h", len(value)) + value.encode()

    asked = b"".join(struct.pack(">iq", partition, -1) for partition in range(partitions))
    body = struct.pack(">hhi", 2, 1, 7) + text("raw") + struct.pack(">ii", -1, 1) + text(topic)
    body += struct.pack(">i", partitions) + asked
    with socket.create_connection(("127.0.0.1", broker.port), 10) as s:
        s.sendall(struct.pack(">i", len(body)) + body)
        answers = s.makefile("rb")
        (length,) = struct.unpack(">i", answers.read(4))
        answer = answers.read(length)
    at = 4 + 4 + 2 + len(topic) + 4
    return [error for _, error, _, _ in struct.iter_unpack(">ihqq", answer[at:])]


def test_partitions_are_ready_after_creation_and_start(tmp_path):
    broker = with_dirs(tmp_path, tmp_path / "data")
    broker.start()
    for n in range(20):
        create(broker, f"t{n}", 30)
        assert first_answers(broker, f"t{n}", 30) == [0] * 30
    for ending in (stop, Broker.kill):
        ending(broker)
        broker.launch()
        wait_for(broker.answers)
        for n in reversed(range(20)):
            assert first_answers(broker, f"t{n}", 30) == [0] * 30
    stop(broker)


def test_a_recreated_topic_does_not_inherit_committed_offsets(tmp_path):
    one, two, away = tmp_path / "one", tmp_path / "two", tmp_path / "away"
    broker = with_dirs(tmp_path, one, two)
    broker.settings["offsets.topic.num.partitions"] = "1"
    broker.start()
    create(broker, "kept")
    create(broker, "orders")
    create(broker, "filler")
    reader = consumer(broker)
    commit(reader, TopicPartition("orders", 0, 7), TopicPartition("kept", 0, 5))
    reader.close()
    assert "__consumer_offsets-0" in names(two), (names(one), names(two))
    stop(broker)
    two.rename(away)
    order(broker, one)
    broker.start()
    delete(broker, "orders")
    stop(broker)
    away.rename(two)
    order(broker, one, two)
    broker.start()
    create(broker, "orders")
    reader = consumer(broker)
    committed = reader.committed([TopicPartition("orders", 0), TopicPartition("kept", 0)], 20)
    assert [at.offset for at in committed] == [confluent_kafka.OFFSET_INVALID, 5]
    reader.close()
    stop(broker)


@pytest.fixture
def small_disk(tmp_path):
    disk = tmp_path / "small"
    disk.mkdir()
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=32m,nr_inodes=64", "norn-test", str(disk)])
    if mounted.returncode != 0:
        pytest.skip("a small disk cannot be mounted here")
    yield disk
    subprocess.run(["umount", "-l", str(disk)], check=True)


def fill_with_bytes(disk):
    with open(disk / "filler", "wb") as filler:
        filler.write(bytes(24 << 20))


def fill_with_names(disk):
    with pytest.raises(OSError, match="No space left"):
        for n in range(100):
            (disk / f"filler{n}").touch()


@pytest.mark.root
@pytest.mark.parametrize("fill", [fill_with_bytes, fill_with_names])
def test_a_new_partition_is_created_in_a_directory_with_free_space(tmp_path, small_disk, fill):
    roomy = tmp_path / "roomy"
    broker = with_dirs(tmp_path, roomy, small_disk)
    broker.settings |= {"internal.journal.file.bytes": str(1 << 20), "offsets.topic.num.partitions": "1"}
    broker.start()
    create(broker, "before", 4)
    assert "before-0" in names(roomy) and "before-1" in names(small_disk)
    fill(small_disk)
    create(broker, "orders", 4)
    assert [name for name in names(roomy) if "orders" in name] == [f"orders-{n}" for n in range(4)]
    assert not [name for name in names(small_disk) if "orders" in name]
    for partition in range(4):
        produce(broker, "orders", 10, partition)
    broker.kill()
    # Full, it has no room for the mark of a clean shutdown either.
    for filler in small_disk.glob("filler*"):
        filler.unlink()
    broker.start()
    assert [end(broker, "orders", partition) for partition in range(4)] == [10] * 4
    stop(broker)


def test_a_new_partition_is_not_created_in_a_read_only_directory(tmp_path, preload):
    writable, read_only, flag = tmp_path / "writable", tmp_path / "read-only", tmp_path / "flag"
    broker = with_dirs(tmp_path, writable, read_only)
    broker.env = {**preload, "NORN_TEST_READ_ONLY": str(flag)}
    with broker:
        flag.write_text(f"{read_only}/orders")
        create(broker, "orders", 2)
        assert [name for name in names(writable) if "orders" in name] == ["orders-0", "orders-1"]
        produce(broker, "orders", 1, 1)


def test_health_names_a_directory_without_inodes_and_its_broker_gets_no_new_partitions(tmp_path, preload):
    cluster = Cluster(2, tmp_path)
    first, second = cluster.nodes
    no_inodes = tmp_path / "no-inodes"
    no_inodes.write_text("/orders-")
    first.env = {**preload, "NORN_TEST_NO_INODES": str(no_inodes)}
    with cluster:
        admin = admin_of(second.bootstrap)
        admin.create_topics([NewTopic("orders", 1, replica_assignment=[[1]])])
        wait_for(lambda: f"1 partitions are offline (orders-0 in {first.data}: " in first.get("/healthz")[1])
        assert "No space left on device" in first.get("/healthz")[1]

        def leaders_of_new_topic(name):
            admin.create_topics([NewTopic(name, 2, 1)])[name].result(20)
            return [partition.leader for partition in partitions_of(admin, name).values()]

        numbers = itertools.count()
        wait_for(lambda: leaders_of_new_topic(f"t{next(numbers)}") == [2, 2])


def wait_until_gone(directory, topic):
    wait_for(lambda: not any(topic in name for name in names(directory)))


def test_a_deleted_topics_files_are_removed_although_its_log_is_offline(tmp_path):
    data = tmp_path / "data"
    broker = with_dirs(tmp_path, data)
    broker.start()
    create(broker, "orders", 2)
    produce(broker, "orders", 10, 1)
    stop(broker)
    segment = data / "orders-0" / "00000000000000000000.log"
    segment.unlink()
    segment.mkdir()
    # A new one, whose creation fails.
    (data / "payments-0" / segment.name).mkdir(parents=True)
    broker.start()
    admin = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    created = admin.create_topics([NewTopic("payments", 1)])
    broker.wait_for_log("payments-0")
    wait_for(lambda: broker.log().count("the log cannot be opened") == 2)
    delete(broker, "orders")
    delete(broker, "payments")
    assert created["payments"].exception(20) is None
    wait_until_gone(data, "orders")
    wait_until_gone(data, "payments")
    create(broker, "orders")
    produce(broker, "orders", 3)
    assert end(broker, "orders") == 3
    stop(broker)


def test_a_topic_that_is_deleted_while_its_log_opens_is_gone_after_a_stop(tmp_path):
    data = tmp_path / "data"
    broker = with_dirs(tmp_path, data)
    broker.start()
    create(broker, "kept")
    produce(broker, "kept", 10)
    # Opening the log waits for one who writes into this.
    slow = data / "orders-0" / "leader-epoch-checkpoint"
    slow.parent.mkdir()
    os.mkfifo(slow)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap, "log_level": 0})
    created = admin.create_topics([NewTopic("orders", 1)], operation_timeout=0.5)
    wait_for(lambda: (slow.parent / "partition.metadata").exists())
    created["orders"].exception(20)
    delete(broker, "orders")
    broker.process.send_signal(signal.SIGTERM)
    time.sleep(1)
    assert broker.alive()
    os.close(os.open(slow, os.O_WRONLY))
    assert broker.process.wait(20) == 0, broker.log()
    assert "orders-0" not in names(data)
    broker.start()
    wait_until_gone(data, "orders")
    assert "stray" not in broker.log() and end(broker, "kept") == 10
    stop(broker)


def test_leaders_are_spread_over_as_many_disks_as_a_topic_has_replicas(tmp_path):
    cluster = Cluster(2, tmp_path)
    disks = {node.id: [tmp_path / f"disk-{node.id}-{index}" for index in range(2)] for node in cluster.nodes}
    for node in cluster.nodes:
        node.settings["log.dirs"] = ",".join(map(str, disks[node.id]))
    with cluster:
        admin = admin_of(cluster.bootstrap)
        wait_for(lambda: len(admin.list_topics(timeout=60).brokers) == 2)
        admin.create_topics([NewTopic("t", 8, 2)])["t"].result(60)
        partitions = partitions_of(admin, "t").values()
        wait_for(lambda: len(list(tmp_path.glob("disk-*/t-?"))) == 16)
        for node in cluster.nodes:
            led = [f"t-{partition.id}" for partition in partitions if partition.replicas[0] == node.id]
            assert [sum((disk / name).exists() for name in led) for disk in disks[node.id]] == [2, 2]


@pytest.mark.parametrize("is_mount_point", [False, True])
def test_a_directory_that_is_deleted_under_a_running_broker_goes_offline(tmp_path, is_mount_point):
    first, second = tmp_path / "first", tmp_path / "second"
    with with_dirs(tmp_path, first, second) as broker:
        create(broker, "t", 2)
        for partition in range(2):
            produce(broker, "t", 1, partition)
        kept = 0 if (first / "t-0").exists() else 1

        # A mount point cannot be deleted, so it stays behind empty.
        subprocess.run(["find", second, "-mindepth", str(int(is_mount_point)), "-delete"], check=True)
        broker.wait_for_log("deleted or renamed while the broker was running")
        wait_for(lambda: partitions_of(admin_of(broker.bootstrap), "t")[1 - kept].leader == -1)
        produce(broker, "t", 1, kept)
