"""One member's slow pattern or large record disturbs neither other groups nor its own."""

from acl_server import Connection
from broker import Broker
from commands import Commands
from confluent_kafka.admin import NewTopic
from heartbeats import QUICK, beat, share_beat
from waiting import wait_for

UNKNOWN_SERVER_ERROR, UNKNOWN_MEMBER_ID = -1, 25
# Each character of a name passes thousands of states.
SLOW_PATTERN = "(?:[a-z0-9]*){1000}" * 2


def is_assigned(connection, group, **subscription):
    return bool(beat(connection, group, **subscription)["assignment"])


def test_slow_patterns_delay_no_other_group(tmp_path):
    with Broker(tmp_path, **QUICK) as node, Connection(node.port) as connection:
        cli = Commands(node.bootstrap)
        topics = [NewTopic(name, 1, 1) for name in ["quick", *(f"{'x' * 240}{number}" for number in range(100))]]
        for created in cli.admin.create_topics(topics).values():
            created.result(60)
        slow = [f"slow-{number}" for number in range(5)]
        for group in slow:
            assert beat(connection, group, pattern=SLOW_PATTERN)["error_code"] == 0
        wait_for(lambda: is_assigned(connection, "by-name", topics=["quick"]))
        wait_for(lambda: is_assigned(connection, "by-pattern", pattern="qu.*"))
        assert not any(is_assigned(connection, group, pattern=SLOW_PATTERN) for group in slow)


def test_a_member_that_exceeds_the_present_batch_size_is_refused_before_any_write(tmp_path):
    names = [f"{'x' * 240}{number}" for number in range(100)]
    with Broker(tmp_path, **{**QUICK, "offsets.topic.num.partitions": 1}) as node, Connection(node.port) as connection:
        cli = Commands(node.bootstrap)
        assert beat(connection, "g", "small", topics=["t"])["error_code"] == 0
        assert beat(connection, "before", topics=names)["error_code"] == 0
        cli.done("topic", "config", "__consumer_offsets", "max.message.bytes=10000")
        probes = iter(range(1_000_000))

        def is_limited():
            return "max.message.bytes" in (beat(connection, f"probe-{next(probes)}", topics=names)["error_message"] or "")

        wait_for(is_limited)

        def failed_writes():
            return [line for line in node.metrics_page().splitlines() if line.startswith("norn_group_failed_w")]

        before = failed_writes()
        for answer in (beat(connection, "g", "large", topics=names), share_beat(connection, "shared", 0, names)):
            assert answer["error_code"] == UNKNOWN_SERVER_ERROR and "max.message.bytes" in answer["error_message"]
        assert beat(connection, "g", "large", 2)["error_code"] == UNKNOWN_MEMBER_ID
        assert before and failed_writes() == before
