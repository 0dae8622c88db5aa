"""Compaction under unusual settings and timestamps, and under changes of settings."""

import confluent_kafka
import pytest
from broker import Broker, admin_of
from compaction import alter, create, metric, produce, read, rounds
from load import QUICK
from mover import configure
from profiles import CLEANER
from waiting import wait_for

NEVER = str(2**63 - 1)


@pytest.fixture
def node(tmp_path):
    """It checks a log only when that changes."""
    with Broker(tmp_path, log__cleaner__backoff__ms=NEVER, **CLEANER) as running:
        yield running


def files(node, topic, pattern):
    return list((node.directory / "data" / f"{topic}-0").glob(pattern))


def test_lags_of_a_broker_that_would_freeze_topics_are_rejected(node):
    admin = admin_of(node.bootstrap)
    low, high = "log.cleaner.min.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms"
    with pytest.raises(confluent_kafka.KafkaException, match="must not be more than"):
        configure(admin, "broker", 1, {low: 20, high: 10})
    create(node.bootstrap, "prompt", **{"max.compaction.lag.ms": "200"})
    with pytest.raises(confluent_kafka.KafkaException, match=r"Topic prompt: min.compaction.lag.ms \(201\)"):
        configure(admin, "broker", 1, {low: 201})
    configure(admin, "broker", 1, {low: 200})
    produce(node.bootstrap, "prompt", rounds(1))


def test_records_with_old_timestamps_do_not_close_a_segment_at_each_change(node):
    servers = node.bootstrap
    create(servers, "past", **{"max.compaction.lag.ms": "86400000"})
    producer = confluent_kafka.Producer({"bootstrap.servers": servers, **QUICK})
    producer.produce("past", "value", "key", timestamp=1000)
    assert producer.flush(60) == 0
    alter(servers, "past", "delete.retention.ms", "5")
    # The cleaner checks all logs that have changed before it begins a pass.
    create(servers, "witness", **{"max.compaction.lag.ms": NEVER})
    produce(servers, "witness", rounds(40))
    wait_for(lambda: metric(node, "norn_cleaner_removed_records_total") > 0)
    assert [file.name for file in files(node, "past", "*.log")] == [f"{0:020}.log"]
    configure(admin_of(servers), "broker", 1, {"log.cleaner.backoff.ms": 50})
    wait_for(lambda: files(node, "past", "*-*.log"))


def test_a_pass_that_a_change_of_policy_ends_leaves_no_file(node):
    servers, admin = node.bootstrap, admin_of(node.bootstrap)
    create(servers, "ended", **{"max.compaction.lag.ms": NEVER})
    configure(admin, "broker", 1, {"log.cleaner.io.max.bytes.per.second": 3000, "log.cleaner.io.buffer.size": 0})
    written = produce(servers, "ended", [(f"k{n}", "value") for n in range(300)])
    wait_for(lambda: files(node, "ended", "cleaned-*.tmp") or files(node, "ended", "*-*.log"))
    alter(servers, "ended", "cleanup.policy", "delete")
    configure(admin, "broker", 1, {"log.cleaner.io.max.bytes.per.second": None})
    wait_for(lambda: not files(node, "ended", "cleaned-*.tmp"))
    assert read(servers, "ended") == written
