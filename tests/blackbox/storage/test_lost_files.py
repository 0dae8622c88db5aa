"""A node that may lack acknowledged records does not lead with them, and none is acknowledged into a deleted file."""

import re
import shutil
import subprocess

import pytest
from broker import NORN, Broker, Cluster, admin_of, partitions_of, start
from commands import Commands
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from waiting import TIMEOUT_S, wait_for


def create(node, *replicas):
    admin = admin_of(node.bootstrap)
    admin.create_topics([NewTopic("orders", 1, replica_assignment=[list(replicas)])])["orders"].result(TIMEOUT_S)


def orders(node):
    return partitions_of(admin_of(node.bootstrap), "orders")[0]


def write(node, value):
    Commands(node.bootstrap).done("topic", "produce", "orders", input=f"{value}\n")


def copy_without_hidden_files(node):
    """Replaces the data directory as `cp -r data/* new` would. Returns the original."""
    original = node.data.rename(node.directory / "original")
    shutil.copytree(original, node.data, ignore=shutil.ignore_patterns(".*"))
    return original


def test_a_replica_without_its_journal_gives_way_to_an_intact_one(tmp_path):
    with Cluster(3, tmp_path) as cluster:
        first, second, third = cluster.nodes
        create(first, 1, 2)
        write(first, "one")
        assert second.stop() == 0
        first.kill()
        third.kill()
        copy_without_hidden_files(first)
        # After a power loss, only the journal may have had the record.
        (first.data / "orders-0" / f"{0:020}.log").write_bytes(b"")

        start(first, third)
        first.wait_for_log("may lack acknowledged records")
        assert orders(first).leader == -1
        second.start()
        wait_for(lambda: len(orders(first).isrs) == 2)
        assert Commands(first.bootstrap).values("orders") == ["one"]


@pytest.mark.parametrize("remedy", ["copy the hidden files", "accept the loss"])
def test_the_last_replica_does_not_start_without_its_journal(tmp_path, remedy):
    accepted = tmp_path / "data" / "accept-lost-records"
    with Broker(tmp_path) as broker:
        create(broker, 1)
        write(broker, "one")
        broker.kill()
        original = copy_without_hidden_files(broker)
        for _ in range(2):
            assert broker.launch().wait(TIMEOUT_S) == 2
            assert f"touch {accepted}" in broker.log()

        if remedy == "accept the loss":
            accepted.touch()
        else:
            shutil.copytree(original / ".journal", broker.data / ".journal", dirs_exist_ok=True)
        broker.start()
        assert not accepted.exists()
        broker.kill()
        broker.start()
        assert Commands(broker.bootstrap).values("orders") == ["one"]


def test_the_last_replica_leads_with_unverified_records_once_their_loss_is_accepted(tmp_path):
    with Cluster(3, tmp_path) as cluster:
        first, second, third = cluster.nodes
        admin = admin_of(first.bootstrap)
        topic = NewTopic("orders", 1, replica_assignment=[[1, 2]], config={"min.insync.replicas": "1"})
        admin.create_topics([topic])["orders"].result(TIMEOUT_S)
        write(first, "one")
        assert second.stop() == 0
        assert first.stop() == 0
        (first.data / "orders-0" / "unverified-replay").touch()
        copy_without_hidden_files(first)
        (first.data / "accept-lost-records").touch()

        start(first, second)
        wait_for(lambda: len(orders(third).isrs) == 2)
        assert Commands(third.bootstrap).values("orders") == ["one"]


def is_acknowledged(node):
    errors = []
    producer = Producer({"bootstrap.servers": node.bootstrap, "retries": 0, "log_level": 0})
    producer.produce("orders", "later", partition=0, on_delivery=lambda error, _: errors.append(error))
    # The client keeps a record whose partition has no leader.
    wait_for(lambda: producer.poll(0.1) or "deleted or renamed" in node.log())
    producer.flush(0.5)
    producer.purge()
    producer.flush(TIMEOUT_S)
    return any(error is None for error in errors)


HARMS = {
    "log deleted": lambda data: shutil.rmtree(data / "orders-0"),
    "log renamed": lambda data: (data / "orders-0").rename(data.parent / "moved"),
    "segment deleted": lambda data: (data / "orders-0" / f"{0:020}.log").unlink(),
}


@pytest.mark.parametrize("harm", HARMS)
def test_no_record_is_acknowledged_into_a_file_that_a_restart_would_not_find(tmp_path, harm):
    with Broker(tmp_path) as broker:
        create(broker, 1)
        write(broker, "one")
        HARMS[harm](broker.data)
        assert not is_acknowledged(broker)
        wait_for(lambda: "offline" in broker.get("/healthz")[1])
        broker.kill()


def test_a_deleted_journal_takes_its_directory_offline(tmp_path):
    with Broker(tmp_path) as broker:
        create(broker, 1)
        write(broker, "one")
        shutil.rmtree(broker.data / ".journal")
        # A write that is synced in its segment is safe, and reaches the journal a little later.
        is_acknowledged(broker)
        wait_for(lambda: "the journal .journal/" in broker.log() and "deleted or renamed" in broker.log())
        broker.kill()


def test_no_change_is_committed_to_a_deleted_metadata_log(tmp_path):
    with Broker(tmp_path) as broker:
        shutil.rmtree(broker.data / "__cluster_metadata")
        admin = admin_of(broker.bootstrap)
        created = admin.create_topics([NewTopic("orders", 1)])["orders"]
        assert broker.process.wait(TIMEOUT_S) == 1
        assert "deleted or renamed" in broker.log()
        assert not created.done() or created.exception()


def test_an_idle_node_notices_its_deleted_metadata_log_and_its_records_can_be_copied(tmp_path):
    with Broker(tmp_path) as broker:
        create(broker, 1)
        write(broker, "one")
        shutil.rmtree(broker.data / "__cluster_metadata")
        assert broker.process.wait(TIMEOUT_S) == 1
        assert broker.launch().wait(TIMEOUT_S) != 0
        assert "norn log dump DIR/TOPIC-N --records" in broker.log()

        former = broker.data.rename(tmp_path / "former")
        broker.start()
        create(broker, 1)
        dump = subprocess.run([NORN, "log", "dump", former / "orders-0", "--records"], check=True, capture_output=True, text=True)
        Commands(broker.bootstrap).done("topic", "produce", "orders", "--json", "--partition", "0", input=dump.stdout)
        assert Commands(broker.bootstrap).values("orders") == ["one"]


def recreate_with_backup(node, *replicas):
    """Deletes and recreates the topic. Returns a backup of the deleted log, whose size, offsets and epochs equal the new one's."""
    create(node, *replicas)
    write(node, "old")
    backup = shutil.copytree(node.data / "orders-0", node.directory / "backup")
    admin = admin_of(node.bootstrap)
    admin.delete_topics(["orders"])["orders"].result(TIMEOUT_S)
    create(node, *replicas)
    write(node, "new")
    return backup


def restore(node, backup, identity):
    assert node.stop() == 0
    shutil.rmtree(node.data / "orders-0")
    file = backup.rename(node.data / "orders-0") / "partition.metadata"
    if identity == "missing":
        file.unlink()
    elif identity == "corrupt":
        file.write_text(file.read_text().replace("version", "vursion"))
    node.start()


@pytest.mark.parametrize("identity", ["intact", "corrupt", "missing"])
def test_a_single_replica_does_not_get_the_records_of_a_deleted_topic(tmp_path, identity):
    with Broker(tmp_path) as broker:
        restore(broker, recreate_with_backup(broker, 1), identity)
        if identity != "intact":
            wait_for(lambda: orders(broker).leader == -1)
            broker.wait_for_log("may belong to a deleted topic")
            assert broker.stop() == 0
            (broker.data / "orders-0").rename(tmp_path / "moved")
            broker.start()
        write(broker, "later")
        assert Commands(broker.bootstrap).values("orders") == ["later"]


def test_a_replica_without_a_topic_id_is_copied_again(tmp_path):
    with Cluster(3, tmp_path) as cluster:
        first, second, _ = cluster.nodes
        restore(first, recreate_with_backup(first, 1, 2), "missing")
        wait_for(lambda: list(first.data.glob("orders-0.*-stray")) and len(orders(first).isrs) == 2)
        assert second.stop() == 0
        assert Commands(first.bootstrap).values("orders") == ["new"]


def test_the_operator_can_confirm_the_topic_of_a_log(tmp_path):
    with Broker(tmp_path) as broker:
        create(broker, 1)
        write(broker, "one")
        broker.kill()
        (broker.data / "orders-0" / "partition.metadata").unlink()
        broker.start()
        broker.wait_for_log("may belong to a deleted topic")
        advice = re.search(r"echo '.*' > \S+", broker.log())[0]
        assert broker.stop() == 0
        subprocess.run(advice, shell=True, check=True)
        broker.start()
        assert Commands(broker.bootstrap).values("orders") == ["one"]


@pytest.mark.root
def test_a_remount_counts_as_a_lost_page_cache_and_a_process_crash_does_not(tmp_path):
    def run(*words):
        return subprocess.run(words, check=True, capture_output=True, text=True).stdout.strip()

    def boot_id_after_a_crash():
        broker.start()
        broker.kill()
        return (broker.data / ".lock").read_text()

    broker = Broker(tmp_path)
    image = tmp_path / "image"
    broker.data.mkdir()
    run("truncate", "-s", "1G", image)
    run("mkfs.ext4", "-q", image)
    # The device stays attached, so only the mount changes.
    device = run("losetup", "--find", "--show", image)
    try:
        run("mount", device, broker.data)
        first = boot_id_after_a_crash()
        assert boot_id_after_a_crash() == first
        run("umount", broker.data)
        run("mount", device, broker.data)
        assert boot_id_after_a_crash() != first
    finally:
        subprocess.run(["umount", "--lazy", broker.data], check=False)
        run("losetup", "--detach", device)
