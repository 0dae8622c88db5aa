"""What a replica derives from its log stays right, and costs little, when the log is repaired, copied or replayed."""

import os
import pathlib
import time
from contextlib import suppress

import kafka
import pytest
from broker import Broker, norn
from confluent_kafka import Producer
from mover import Mover
from peer_links import create, in_sync, produce
from profiles import CLEANER
from transactional import TIMEOUT_S, begin, producer_of, read
from voters import three_voters
from waiting import wait_for

EXPIRING = {"producer.id.expiration.ms": 1000, "log.retention.check.interval.ms": 100}


def with_settings(settings):
    return lambda _, node: node.settings.update({"transaction.state.log.num.partitions": 1, **settings})


def segments(node):
    return sorted(pathlib.Path(node.settings["log.dirs"], "t-0").glob("*.log"))


def test_a_copy_of_a_compacted_log_is_not_repaired_with_aborted_records(tmp_path):
    def set_cleaner(node_id, is_on):
        done = norn("cluster", "config", "--broker", str(node_id), f"log.cleaner.enable={is_on}", "-b", leader.bootstrap)
        assert done.returncode == 0, done.stderr

    def is_cleaned(node):
        # The cleaner may replace a segment after the directory has been listed.
        with suppress(FileNotFoundError):
            return not any(b"aborted" in path.read_bytes() for path in segments(node)[:-1])
        return False

    def values(node):
        return [value[:7] for value in read(node, "t")]

    with three_voters(tmp_path, with_settings({**CLEANER, "log.cleaner.backoff.ms": 200})) as (uncleaned, leader, copy):
        # A cleaner that is off stands for one that is busy with another log.
        for node_id in (1, 2, 3):
            set_cleaner(node_id, "false")
        create(leader, "t", [2, 3, 1], **{"cleanup.policy": "compact", "segment.bytes": str(1 << 20)})
        copy.stop()
        producer = producer_of(leader, "t")
        for key in range(12):
            for value, end in ("commits" * 40_000, producer.commit_transaction), ("aborted", producer.abort_transaction):
                producer.begin_transaction()
                producer.produce("t", value, str(key), 0)
                assert producer.flush(TIMEOUT_S) == 0
                end(TIMEOUT_S)
        set_cleaner(2, "true")
        wait_for(lambda: is_cleaned(leader))
        copy.start()
        wait_for(lambda: in_sync(leader, "t") == {1, 2, 3})
        copy.stop()
        segments(copy)[1].unlink()
        copy.start()
        wait_for(lambda: in_sync(leader, "t") == {1, 2, 3})
        leader.stop()
        wait_for(lambda: values(copy) == ["commits"] * 12)
        leader.start()
        set_cleaner(3, "true")
        wait_for(lambda: is_cleaned(copy))
        assert values(uncleaned) == ["commits"] * 12


@pytest.mark.parametrize("harm", ["emptied", "zeroed"])
def test_a_repair_reads_the_log_a_few_times_however_much_is_lost(tmp_path, harm):
    size = 20_000_000
    with three_voters(tmp_path, with_settings({})) as (leader, follower, _):
        create(leader, "t", [1, 2], **{"min.insync.replicas": "1"})
        producer = producer_of(leader, "t")
        begin(producer, "t", "aborted")
        producer.abort_transaction(TIMEOUT_S)
        produce(leader, "t", [500_000] * (size // 500_000))
        follower.stop()
        (segment,) = segments(follower)
        whole = segment.read_bytes()
        os.truncate(segment, 0)
        if harm == "zeroed":
            os.truncate(segment, len(whole))
        for derived in [*segment.parent.glob("*.snapshot"), *segment.parent.glob("*.index")]:
            derived.unlink()
        follower.start()
        wait_for(lambda: b"".join(path.read_bytes() for path in segments(follower)) == whole)
        wait_for(lambda: in_sync(leader, "t") == {1, 2})
        bytes_read = int(pathlib.Path(f"/proc/{follower.process.pid}/io").read_text().split()[1])
        assert bytes_read < 8 * size
        leader.stop()
        wait_for(lambda: [value[0] for value in read(follower, "t")] == ["x"] * (size // 500_000))


def write(node, **record):
    producer = Producer({"bootstrap.servers": node.bootstrap, "enable.idempotence": True, "log_level": 0})
    producer.produce("t", "x", partition=0, **record)
    assert producer.flush(TIMEOUT_S) == 0


def producers(node, leader=None):
    """How many the leader of the partition knows. Without its id, the client asks any node who leads."""
    admin, partition = kafka.KafkaAdminClient(bootstrap_servers=node.bootstrap), kafka.TopicPartition("t", 0)
    try:
        return len(admin.describe_producers([partition], leader)[partition].active_producers)
    finally:
        admin.close()


def expire_producers(node):
    """Leaves three expired producers in the log, and one that has just written old records. None expires afterwards."""
    long_ago = int(time.time() * 1000) - 86_400_000
    for _ in range(3):
        write(node, timestamp=long_ago)
    wait_for(lambda: producers(node) == 0)
    done = norn("cluster", "config", "producer.id.expiration.ms=3600000", "-b", node.bootstrap)
    assert done.returncode == 0, done.stderr
    write(node, timestamp=long_ago)


def test_a_new_replica_forgets_expired_producers_and_keeps_one_that_writes_old_records(tmp_path):
    with three_voters(tmp_path, with_settings(EXPIRING)) as nodes:
        create(nodes[0], "t", [1])
        expire_producers(nodes[0])
        cluster = Mover(nodes)
        cluster.move("t", [[2]])
        # Only one of the nodes is known to have applied the end of the move.
        wait_for(lambda: cluster.metric(2, "norn_leader_elections_total") > 0)
        wait_for(lambda: producers(nodes[1], leader=2) == 1)


def test_expired_producers_do_not_return_after_a_crash(tmp_path):
    with Broker(tmp_path, **EXPIRING) as node:
        create(node, "t", [1])
        expire_producers(node)
        node.kill()
        node.start()
        wait_for(lambda: read(node, "t") == ["x"] * 4)
        assert producers(node) == 1
