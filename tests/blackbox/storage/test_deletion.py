"""Deleted and expired records leave the disks without waiting for a periodic check."""

from broker import Broker, norn
from peer_links import create, produce
from waiting import wait_for


def stored_bytes(broker, log):
    try:
        return sum(path.stat().st_size for path in (broker.directory / "data").glob(f"{log}*/*.log"))
    except FileNotFoundError:
        return None


def run(broker, *arguments):
    done = norn(*arguments, "-b", broker.bootstrap)
    assert done.returncode == 0, done


def test_a_lower_retention_applies_at_once(tmp_path):
    with Broker(tmp_path, **{"log.retention.check.interval.ms": 3_600_000}) as broker:
        create(broker, "t", [broker.id])
        produce(broker, "t", [1000])
        run(broker, "topic", "config", "t", "retention.bytes=0")
        wait_for(lambda: stored_bytes(broker, "t-0") == 0)


def test_a_disk_that_is_short_of_space_starts_a_retention_check(tmp_path):
    with Broker(tmp_path, **{"log.retention.check.interval.ms": 3_600_000}) as broker:
        create(broker, "t", [broker.id], **{"retention.bytes": "0"})
        produce(broker, "t", [1000])
        broker.stop()
        assert stored_bytes(broker, "t-0") > 0

        broker.settings["log.dir.min.free.bytes"] = str(1 << 50)
        broker.start()
        wait_for(lambda: stored_bytes(broker, "t-0") == 0)
