"""Compacted topics as clients and operators see them."""

import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import confluent_kafka
import kafka
import pytest
from acl_server import Connection
from broker import JAVA_JAR, Broker, admin_of, partitions_of, wait_until_healthy
from compaction import QUICK_CLEANER, alter, create, metric, produce, read, rounds, text
from confluent_kafka import TopicPartition
from load import QUICK, commit, create_topics
from profiles import TIMEOUTS
from voters import bootstrap, three_voters
from waiting import wait_for

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]


def survivors(records):
    """The last record of each key that is not deleted, and the last of the log even if it is a tombstone."""
    return sorted(record for record in {record[1]: record for record in records}.values() if record[2] is not None or record == records[-1])


def read_with_kafka_python(servers, topic, end=None, **config):
    consumer, partition = kafka.KafkaConsumer(bootstrap_servers=servers, fetch_max_wait_ms=20, **config), kafka.TopicPartition(topic, 0)
    consumer.assign([partition])
    consumer.seek(partition, 0)
    end = consumer.end_offsets([partition])[partition] if end is None else end
    records, deadline = [], time.monotonic() + 60
    while consumer.position(partition) < end:
        assert time.monotonic() < deadline, f"{topic}: at {consumer.position(partition)} of {end}"
        records += [(it.offset, text(it.key), text(it.value)) for it in consumer.poll(100).get(partition, [])]
    consumer.close()
    return records


@pytest.fixture(scope="module")
def node(module_path):
    with Broker(module_path, offsets__topic__num__partitions=1, **QUICK_CLEANER) as running:
        yield running


@pytest.fixture(scope="module")
def compacted(node):
    """The records that are left of each topic: with gaps between them, with a gap at the end, and none at all."""
    servers, written = node.bootstrap, {}
    create(servers, "gaps")
    for topic in ("tail", "nothing"):
        create(servers, topic, **{"cleanup.policy": "delete"})
    written["gaps"] = [
        record
        for codec in CODECS
        for record in produce(servers, "gaps", [(codec, "kept"), *rounds(20), (f"last-{codec}", "kept")], **{"compression.type": codec})
    ]
    # Only a record without a key is removed from the end of a log.
    deletions = [(key, None) for key, _ in rounds(1)] + [(None, "keyless")]
    # The last batches of an idempotent producer stay without records, so this log ends with several empty ones.
    written["tail"] = produce(servers, "tail", [("first", "kept"), *rounds(20), *deletions], **{"enable.idempotence": True})
    written["nothing"] = produce(servers, "nothing", rounds(20) + deletions)
    left = {topic: [it for it in survivors(records) if it[1]] for topic, records in written.items()}
    for topic, records in left.items():
        alter(servers, topic, "cleanup.policy", "compact")
        wait_for(lambda topic=topic, records=records: read(servers, topic) == records)
    return left


def test_librdkafka_and_kafka_python_read_compacted_topics_to_their_ends(node, compacted):
    for topic, records in compacted.items():
        assert read(node.bootstrap, topic, **{"max.partition.fetch.bytes": 1}) == records
        assert read_with_kafka_python(node.bootstrap, topic) == records
    wait_for(lambda: metric(node, "norn_cleaner_passes_total") >= 3 and metric(node, "norn_cleaner_removed_records_total") > 0)


def test_java_reads_compacted_topics_to_their_ends(node, compacted):
    command = ["java", "-Xmx256m", "-cp", f"{JAVA_JAR}:{JAVA_JAR.parent}/libs/*", "norn.ReadToEnd", node.bootstrap, *compacted]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    expected = [f"{topic} {offset} {key} {value}" for topic, records in compacted.items() for offset, key, value in records]
    assert (done.returncode, done.stdout.splitlines()) == (0, expected), done.stderr


def test_a_client_of_the_old_message_formats_reads_over_gaps(node, compacted):
    records = compacted["gaps"]
    assert read_with_kafka_python(node.bootstrap, "gaps", records[-1][0] + 1, api_version=(0, 10, 1)) == records


def test_offsets_stay_and_a_search_by_time_finds_a_record_that_is_left(node, compacted):
    consumer = confluent_kafka.Consumer({"bootstrap.servers": node.bootstrap, "group.id": "search", **QUICK})
    assert consumer.get_watermark_offsets(TopicPartition("nothing", 0), 60) == (0, 211)
    found = consumer.offsets_for_times([TopicPartition("gaps", 0, 1), TopicPartition("nothing", 0, 1)], 60)
    assert {it.topic: it.offset for it in found} == {"gaps": compacted["gaps"][0][0], "nothing": confluent_kafka.OFFSET_END}
    consumer.close()


def test_a_running_topic_is_compacted_once_its_policy_and_its_lag_allow_it(node):
    servers = node.bootstrap
    create(servers, "changed", **{"cleanup.policy": "delete"})
    create(servers, "lagging", **{"min.compaction.lag.ms": "3600000", "max.compaction.lag.ms": "3600000"})
    create(servers, "witness")
    written = {topic: produce(servers, topic, rounds(40)) for topic in ("changed", "lagging", "witness")}
    written["changed"] += produce(servers, "changed", [(None, "keyless")])
    wait_for(lambda: read(servers, "witness") == survivors(written["witness"]))
    assert read(servers, "changed") == written["changed"] and read(servers, "lagging") == written["lagging"]
    alter(servers, "changed", "cleanup.policy", "compact,delete")
    wait_for(lambda: read(servers, "changed") == survivors(written["changed"][:-1]))
    alter(servers, "changed", "retention.ms", "1")
    wait_for(lambda: read(servers, "changed") == [])


def test_committed_offsets_are_compacted_with_default_settings(tmp_path):
    with Broker(tmp_path, offsets__topic__num__partitions=1, profile=TIMEOUTS) as node:
        create_topics(node.bootstrap, "read", partitions=25)
        group = confluent_kafka.Consumer({"bootstrap.servers": node.bootstrap, "group.id": "busy", **QUICK})
        # 10 MB, in a topic whose segments have 100 MB.
        for offset in range(100):
            commit(group, *(TopicPartition("read", partition, offset, "m" * 4000) for partition in range(25)))
        wait_for(lambda: metric(node, "norn_cleaner_removed_records_total") > 2000)
        # The idle coordinator keeps no removed segment open.
        wait_for(lambda: node.open_segments("__consumer_offsets") <= len(list(tmp_path.rglob("__consumer_offsets-0/*.log"))))
        node.kill()
        node.start()
        assert group.committed([TopicPartition("read", 0)], 60)[0].offset == 99
        group.close()


@pytest.fixture
def nodes(tmp_path):
    def prepare(node_id, node):
        node.settings |= {**QUICK_CLEANER, "broker.rack": f"r{node_id}", "auto.leader.rebalance.enable": "false"}
        node.settings["replica.selector.class"] = "org.apache.kafka.common.replica.RackAwareReplicaSelector"

    with three_voters(tmp_path / "replicas", prepare) as running:
        yield running


def state(servers, topic):
    return partitions_of(admin_of(servers), topic)[0]


def move(servers, topic, replicas):
    admin = kafka.KafkaAdminClient(bootstrap_servers=servers.split(","))
    assert not any(admin.alter_partition_reassignments({kafka.TopicPartition(topic, 0): replicas}).values())
    admin.close()


def elect(servers, topic):
    """Asks for the preferred leader."""
    admin = admin_of(servers)
    admin.elect_leaders(confluent_kafka.ElectionType.PREFERRED, [TopicPartition(topic, 0)]).result(60)


def read_on(servers, topic, node_id):
    """What this replica has: it becomes the only one."""
    wait_for(lambda: node_id in state(servers, topic).isrs)
    move(servers, topic, [node_id])
    wait_for(lambda: (it := state(servers, topic)).replicas == [node_id] and it.leader == node_id)
    return read(servers, topic)


def test_a_deleted_key_does_not_return_with_a_replica_that_was_away(nodes):
    servers, others, away = bootstrap(nodes), bootstrap(nodes[:2]), nodes[2]
    written = {}
    for topic in ("waits", "moved"):
        create(servers, topic, (1, 2, 3))
        written[topic] = produce(servers, topic, [("secret", "value"), ("other", "kept")])
    assert away.stop() == 0
    move(others, "moved", [1, 2])
    for topic, records in written.items():
        records += produce(others, topic, [("secret", None), *rounds(40)])
    # The tombstone goes where no replica is missing, and stays for the one that is.
    wait_for(lambda: read(others, "moved") == survivors(written["moved"]))
    wait_for(lambda: read(others, "waits") == sorted([*survivors(written["waits"]), (2, "secret", None)]))
    wait_for(lambda: sum(metric(node, "norn_cleaner_awaited_replicas") for node in nodes[:2]) >= 1)
    move(others, "moved", [1, 2, 3])
    away.start()
    wait_for(lambda: read(servers, "waits", **{"client.rack": "r3"}) == survivors(written["waits"]))
    for topic, records in written.items():
        assert [record for record in read_on(servers, topic, 3) if record[2] is not None] == survivors(records)
    wait_until_healthy(servers)


def assert_no_early_end(connection, topic, damaged, end):
    """A repair may make `read_committed` retry, but the partition must not seem to end at the damaged offset."""
    topics = [{"name": topic, "partitions": [{"partition_index": 0, "timestamp": -1}]}]
    listed = connection.ask("ListOffsets", 2, replica_id=-1, isolation_level=1, topics=topics)["topics"][0]["partitions"][0]
    if listed["offset"] != end:
        topics = [{"topic": topic, "partitions": [{"partition": 0, "fetch_offset": damaged, "partition_max_bytes": 4000}]}]
        fetched = connection.ask("Fetch", 6, replica_id=-1, isolation_level=1, max_bytes=4000, topics=topics)["responses"][0]["partitions"][0]
        # A new leader may not know the high watermark yet.
        assert fetched["last_stable_offset"] != damaged or fetched["high_watermark"] < end, fetched
        assert listed["error_code"], listed


@pytest.mark.parametrize("harm", ["flipped", pytest.param("removed", marks=pytest.mark.full)])
def test_a_replica_gets_a_damaged_compacted_segment_back_from_the_others(nodes, harm):
    servers, damaged = bootstrap(nodes), nodes[2]
    create(servers, harm, (1, 2, 3))
    kept = [(f"kept{n}", "value" * 20) for n in range(100)]
    written = produce(servers, harm, [("secret", "value"), *rounds(20), *kept, ("secret", None), ("last", "kept")])
    # The tombstone goes only after all replicas have compacted their logs.
    wait_for(lambda: read(servers, harm) == survivors(written))
    assert damaged.stop() == 0
    segment = max((damaged.directory / "data" / f"{harm}-0").glob("*.log"), key=lambda file: file.stat().st_size)
    if harm == "removed":
        shutil.move(segment, damaged.directory / "removed")
    else:
        segment.write_bytes(segment.read_bytes().replace(b"valuevalue", b"VALUEvalue", 1))
    damaged.start()
    wait_for(lambda: 3 in state(servers, harm).isrs)
    move(servers, harm, [3, 1, 2])
    wait_for(lambda: state(servers, harm).leader == 3 or elect(servers, harm))
    with ThreadPoolExecutor(1) as pool, Connection(damaged.port) as connection:
        records = pool.submit(read, servers, harm)
        while not records.done():
            assert_no_early_end(connection, harm, int(segment.name[:20]), written[-1][0] + 1)
    assert [record for record in records.result() if record[2] is not None] == survivors(written)
