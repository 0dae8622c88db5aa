"""The data directories of earlier releases open, those of format 1 after a migration. tests/powerloss/test_migration.py interrupts it."""

import fcntl
import json
import os
import shutil

import pytest
from broker import FULL, NORN, Broker, norn, wait_until_healthy
from confluent_kafka import ElectionType, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient
from load import PARTITIONS, Load, assert_all_delivered, create_topics
from stored_data import FIXTURES, Client, Fixture
from stored_features import Features
from voters import bootstrap
from waiting import wait_for

NAMES = sorted(path.name.removesuffix(".tar.xz") for path in FIXTURES.glob("*.tar.xz"))
FIRST_RELEASE = "04bff83"
RELEASES = [FIRST_RELEASE, "d347db8", "44a976b9", "1b733355", "f45f816e", "d1bc8dec", "ad00b038", "458f854f"]
# This commit shortly precedes version 0.5, and has the same formats.
PRERELEASE = "f45f816e"


def archives(*kinds):
    """The archives of these kinds as parameters. Those of the prerelease are opened only in full runs."""
    names = [name for name in NAMES if name.split("-")[1] in kinds]
    return [pytest.param(name, marks=pytest.mark.full if name.startswith(PRERELEASE) else ()) for name in names]


def files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def refusal(broker):
    """The log of a start that fails."""
    assert broker.launch().wait(60) == 1, broker.log()
    assert "panicked" not in broker.log(), broker.log()
    return broker.log()


def flip(path, at):
    content = bytearray(path.read_bytes())
    content[at] ^= 1
    path.write_bytes(content)


def elect_preferred(node, topic):
    """Returns once each partition is led by its first replica."""
    admin = AdminClient({"bootstrap.servers": node.bootstrap, "log_level": 0})

    def is_elected():
        try:
            admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition(topic, index) for index in range(PARTITIONS)]).result(60)
            partitions = admin.list_topics(topic, 30).topics[topic].partitions.values()
        except KafkaException:
            return False
        return sum(partition.leader == partition.replicas[0] for partition in partitions) == PARTITIONS

    wait_for(is_elected)


def test_there_are_directories_of_each_release():
    assert {f"{release}-{ending}" for release in RELEASES for ending in ("clean", "killed")} <= set(NAMES)


@pytest.mark.parametrize("name", archives("clean", "killed", "power"))
def test_a_node_serves_all_that_a_release_has_stored_and_goes_on(tmp_path, name):
    fixture = Fixture(name, tmp_path)
    with fixture.broker as broker:
        client = fixture.check()
        wait_for(lambda: ("migrated the data directory" in broker.log()) == name.startswith(FIRST_RELEASE))
        assert "ERROR" not in broker.log() and "snapshot is missing or corrupt" not in broker.log(), broker.log()
        batch = fixture.expected["batches"][0]
        end = fixture.expected["seen"]["topics"]["orders"]["partitions"][0]["records"][-1][0] + 1
        assert client.produce("orders", 0, ["next"], batch["producer"], batch["sequence"] + 2) == end
        seen = client.everything()
        broker.kill()
        broker.start()
        assert Client(broker.bootstrap).everything() == seen
        assert broker.stop() == 0
        assert "migrat" not in broker.log().replace(str(tmp_path), "")
    image = [json.loads(line) for line in norn("metadata", "image", fixture.data / "a").stdout.splitlines()]
    # A single node raises its level only as far as it must.
    level = 9 if name.startswith("458f854f") else 8
    assert [record["data"] for record in image if "featureLevel" in record["data"]] == [{"featureLevel": level}]


@pytest.mark.parametrize("name", archives("cluster"))
def test_a_cluster_serves_all_that_a_release_has_stored(tmp_path, name):
    fixture = Fixture(name, tmp_path)
    with fixture.cluster():
        fixture.check()


@pytest.mark.parametrize("name", archives("features"))
def test_a_cluster_keeps_transactions_compacted_topics_users_acls_and_share_groups(tmp_path, name):
    with Fixture(name, tmp_path).cluster() as nodes:
        features = Features(nodes)
        features.check()
        features.go_on()


@pytest.mark.full
def test_a_cluster_of_the_previous_release_rolls_forward_and_back_under_load_and_keeps_all_its_features(tmp_path):
    release = os.environ["NORN_TEST_LEVEL_8_BINARY"]
    fixture = Fixture("ad00b038-features-killed", tmp_path)
    for node in fixture.brokers:
        node.binary = release
    with fixture.cluster() as nodes:
        features, servers = Features(nodes), bootstrap(nodes)
        create_topics(servers, "orders")
        load = Load(servers, "orders", 30, pause=0.02, **{"enable.idempotence": True, "message.timeout.ms": 300_000})
        for binary, end in [(NORN, Broker.stop), (release, Broker.kill), (NORN, Broker.kill)]:
            for node in nodes:
                assert not end(node), node.log()
                node.binary = binary
                node.start()
                wait_until_healthy(servers)
                # The node takes its partitions back, also from leaders of the other build.
                elect_preferred(node, "orders")
                # Each mix of builds writes metadata that all have to read.
                create_topics(servers, f"after-start-{node.starts}-of-{node.id}", partitions=1)
                load.await_ack()
                features.check()
        features.commands.done("cluster", "upgrade")
        features.check()
        features.go_on()
        load.stop()
        assert_all_delivered(load, servers)


@pytest.mark.parametrize(
    ("ending", "pattern", "at"),
    [
        ("clean", "a/__cluster_metadata/*.wal", 100),
        ("clean", "a/__cluster_metadata/*.wal", -1),
        ("killed", "a/__cluster_metadata/snapshot-*", 100),
        ("power-loss", "b/.journal/*", 20),
        ("power-loss", "b/.journal/*", 300),
    ],
)
def test_a_corrupt_file_is_named_and_nothing_is_migrated(tmp_path, ending, pattern, at):
    fixture = Fixture(f"{FIRST_RELEASE}-{ending}", tmp_path)
    # Of the journal's files, the one whose first frame has the highest sequence.
    path = max(fixture.data.glob(pattern), key=lambda path: int.from_bytes(path.read_bytes()[9:17], "little"))
    flip(path, at)
    before = files(fixture.data)
    assert f"{path} is corrupt" in refusal(fixture.broker)
    assert files(fixture.data) == before


def test_a_corrupt_marker_or_producer_snapshot_is_replaced_by_what_else_is_stored(tmp_path):
    fixture = Fixture(f"{FIRST_RELEASE}-clean", tmp_path)
    for path in [fixture.data / "a/.norn-clean-shutdown", *fixture.data.glob("a/orders-*/*.snapshot")]:
        flip(path, 10)
    with fixture.broker:
        fixture.check()


def test_wrong_settings_a_running_process_and_tools_leave_the_directories_as_they_are(tmp_path):
    fixture = Fixture(f"{FIRST_RELEASE}-killed", tmp_path)
    broker, before, settings = fixture.broker, files(fixture.data), fixture.broker.settings
    first, second = fixture.data / "a", fixture.data / "b"
    for change, advice in [
        ({"node.id": "7"}, "check node.id"),
        ({"log.dirs": f"{second},{first}"}, f"put {first} first"),
        ({"log.dirs": f"{second}"}, "__cluster_metadata is missing"),
        ({"log.dirs": f"{tmp_path / 'empty'},{second}"}, "__cluster_metadata is missing"),
    ]:
        broker.settings = settings | change
        assert advice in refusal(broker)
    broker.settings = settings
    with open(second / ".lock") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert "in use by another process" in refusal(broker)
    for command in ("log", "image"):
        shown = norn("metadata", command, first)
        assert shown.returncode != 0 and "start `norn serve` with it once, which migrates it" in shown.stderr, shown.stderr
    assert files(fixture.data) == before


def test_a_directory_that_is_away_keeps_its_partitions_offline_and_is_migrated_when_it_returns(tmp_path):
    fixture = Fixture(f"{FIRST_RELEASE}-power-loss", tmp_path)
    away = (fixture.data / "b").rename(tmp_path / "away")
    with fixture.broker as broker:
        client = Client(broker.bootstrap)
        logs = [(topic, index) for topic, found in client.refresh().topics.items() for index in found.partitions]
        offline = {f"{topic}-{index}" for topic, index in logs if client.metadata.topics[topic].partitions[index].leader < 0}
        assert offline == {path.name for path in away.glob("*-*[0-9]")} != set()
        assert broker.stop() == 0
        assert not list(fixture.data.glob("b/*-*[0-9]")), "an empty log has taken the place of one that is away"
        shutil.rmtree(fixture.data / "b")
        away.rename(fixture.data / "b")
        broker.start()
        fixture.check()


def test_a_migration_that_finds_the_disk_full_says_so_and_continues_at_the_next_start(tmp_path, preload):
    # The last two fail after a commit. Segments and the WAL wait some seconds for space.
    suffixes = [".log", ".wal"] * FULL + [".staged.tmp", "/snapshot.tmp", "b/meta.properties.tmp", ".snapshot.tmp"]
    fixture = Fixture(f"{FIRST_RELEASE}-power-loss", tmp_path)
    for suffix in suffixes:
        fixture.broker.env = {**preload, "NORN_TEST_FULL_FOR": suffix}
        log = refusal(fixture.broker)
        assert "No space left on device" in log and "the migration then continues" in log, log
    fixture.broker.env = {}
    with fixture.broker:
        fixture.check()
