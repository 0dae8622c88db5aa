"""An old copy of a data directory lacks acknowledged records, and never wins a clean election."""

import re
import shutil
import signal

import pytest
from broker import Broker, Cluster, admin_of, freeze, partitions_of, start, wait_until_healthy
from commands import Commands
from confluent_kafka import ElectionType, TopicPartition
from confluent_kafka.admin import NewTopic
from waiting import wait_for

SECONDS = 60
OFFLINE_DIRS = "kafka_log_logmanager_offlinelogdirectorycount"


def orders(node):
    return partitions_of(admin_of(node.bootstrap), "orders")[0]


def write(node, value, replicas):
    wait_for(lambda: len(orders(node).isrs) == replicas)
    Commands(node.bootstrap).done("topic", "produce", "orders", input=f"{value}\n")


def elect_uncleanly(node):
    admin = admin_of(node.bootstrap)
    [error] = admin.elect_leaders(ElectionType.UNCLEAN, [TopicPartition("orders", 0)]).result(SECONDS).values()
    assert error is None


def put_back(copy, directory):
    """Returns where the replaced directory is now."""
    current = directory.rename(directory.with_name("current"))
    copy.rename(directory)
    return current


@pytest.mark.parametrize("origin", ["late mount", "snapshot of the latest run"])
def test_the_last_in_sync_replica_does_not_lead_with_an_old_log(tmp_path, origin):
    cluster = Cluster(3, tmp_path)
    first, second, _ = cluster.nodes
    disk = first.data
    copy = tmp_path / "copy"
    with cluster:
        topic = NewTopic("orders", 1, replica_assignment=[[1, 2]], config={"min.insync.replicas": "1"})
        admin = admin_of(first.bootstrap)
        admin.create_topics([topic])["orders"].result(SECONDS)
        write(first, "one", replicas=2)
        if origin == "late mount":
            assert first.stop() == 0
            disk.rename(copy)
            first.start()
            wait_until_healthy(first.bootstrap)
        else:
            freeze(first.process)
            shutil.copytree(disk, copy)
            first.process.send_signal(signal.SIGCONT)
        # A follower learns with the third record that the second one is committed.
        write(first, "two", replicas=2)
        write(first, "three", replicas=2)
        assert second.stop() == 0
        wait_for(lambda: orders(first).isrs == [1])
        first.kill()
        # The third node may be the quorum's leader, which would notice an old metadata log.
        cluster.nodes[2].kill()
        put_back(copy, disk)

        start(*cluster.nodes[1:])
        if origin != "late mount":
            assert first.launch().wait(SECONDS) == 1
            assert f"{disk} is an old copy: orders-0 ends at offset 1, but node 2 has committed records" in first.log()
        first.start()
        assert first.metric(OFFLINE_DIRS) == 1
        assert orders(first).leader == -1
        elect_uncleanly(first)
        wait_for(lambda: len(orders(first).isrs) == 2)
        assert Commands(first.bootstrap).values("orders") == ["one", "two", "three"]


def test_a_copy_of_one_disk_from_an_earlier_run_waits_for_the_operator(tmp_path):
    disks = [tmp_path / "one", tmp_path / "two"]
    node = Broker(tmp_path, log__dirs=",".join(map(str, disks)))
    with node:
        for name in ("others", "orders"):
            Commands(node.bootstrap).done("topic", "create", name, "--partitions", "1")
        write(node, "one", replicas=1)
    assert (disks[1] / "orders-0").exists()
    copy = shutil.copytree(disks[1], tmp_path / "copy")
    with node:
        write(node, "two", replicas=1)
    current = put_back(copy, disks[1])

    # The second start finds that the copy has taken part in the latest run.
    for is_first_start in (True, False):
        with node:
            assert (f"{disks[1]} is an old copy" in node.log()) == is_first_start
            assert orders(node).leader == -1
            assert "an old copy is in its place" in node.get("/healthz")[1]

    disks[1].rename(copy)
    current.rename(disks[1])
    with node:
        assert Commands(node.bootstrap).values("orders") == ["one", "two"]

    put_back(copy, disks[1])
    with node:
        elect_uncleanly(node)
        assert Commands(node.bootstrap).values("orders") == ["one"]


def contents(*directories):
    return {path: path.read_bytes() for directory in directories for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("remedy", ["remove the copy", "give the copy a new id"])
def test_a_copy_beside_its_original_fails_the_startup_without_changes(tmp_path, remedy):
    first, original, copy = (tmp_path / name for name in ("one", "two", "copy"))
    node = Broker(tmp_path, log__dirs=f"{first},{original}")
    commands = Commands(node.bootstrap)
    with node:
        for name in ("others", "orders"):
            commands.done("topic", "create", name, "--partitions", "1")
        write(node, "one", replicas=1)
    assert (original / "orders-0").exists()
    shutil.copytree(original, copy)
    with node:
        write(node, "two", replicas=1)

    before = contents(first, original, copy)
    for earlier, later in ((copy, original), (original, copy)):
        node.settings["log.dirs"] = f"{first},{earlier},{later}"
        assert node.launch().wait(10) == 1
        assert f"{later} cannot be used: it has the same directory.id as {earlier}" in node.log()
        assert contents(first, original, copy) == before

    if remedy == "remove the copy":
        node.settings["log.dirs"] = f"{first},{original}"
    else:
        properties = copy / "meta.properties"
        properties.write_text(re.sub("(?m)^directory.id=.*$", "directory.id=bXktZGlyZWN0b3J5LWlkAA", properties.read_text()))
    with node:
        assert commands.values("orders") == ["one", "two"]
