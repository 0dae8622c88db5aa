"""What a mirror excludes and remembers, and how an operator accepts the differences from its source."""

import json
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from broker import Broker
from commands import Commands, numbers
from confluent_kafka import Consumer, Producer, TopicPartition
from load import commit
from mirrored import QUICK, Mirror
from sasl_clients import total
from waiting import wait_for

CANARY = "__amazon_msk_canary"


@contextmanager
def clusters(directory, **settings):
    with Broker(directory / "source", **QUICK) as there, Broker(directory / "target", **QUICK, **settings) as here:
        source, target = Commands(there.bootstrap), Commands(here.bootstrap)
        yield SimpleNamespace(there=there, here=here, source=source, target=target, mirror=Mirror("old", source, target))
        assert here.alive(), here.log()


@pytest.fixture
def pair(tmp_path):
    with clusters(tmp_path) as both:
        yield both


def take_name(pair, topic):
    pair.target.done("topic", "create", topic)
    pair.source.create(topic)


def differences(status):
    return {entry["name"]: entry["accepted"] for entry in status["differences"]}


def topics(status):
    return [topic["name"] for topic in status["topics"]]


def health(pair):
    return pair.target.run("cluster", "health").stderr


def restart(node):
    node.kill()
    node.start()


def topics_after_a_round(pair, marker):
    """The mirror's topics, once a round has found a new topic at the source."""
    pair.source.create(marker)
    pair.mirror.wait_for(marker, state="copying", lag=0)
    return topics(pair.mirror.status())


def test_no_command_reports_success_over_a_taken_name_even_if_no_topic_is_copied(pair):
    take_name(pair, "orders")
    for flag in ("--dry-run", "--wait"):
        assert "--accept taken:orders" in pair.target.failed(*pair.mirror.creation(".*", flag))
    assert "--accept taken:orders" in pair.target.failed("mirror", "promote", "old")
    assert "taken:orders" in pair.target.failed("mirror", "delete", "old")
    wait_for(lambda: "taken:orders" in health(pair))
    assert total(pair.here, "norn_mirror_unaccepted_differences", '"old"') == 1

    pair.there.kill()
    assert differences(wait_for(pair.mirror.status, lambda status: status["errors"])) == {"taken:orders": False}
    assert "difference taken:orders" in pair.target.done("mirror", "promote", "old", "--force")
    assert "difference taken:orders" in pair.target.done("mirror", "delete", "old", "--force")


def test_a_difference_ends_with_its_cause(pair):
    take_name(pair, "orders")
    pair.source.write("orders", numbers(3))
    assert "difference taken:orders" in pair.target.done(*pair.mirror.creation(".*"))
    pair.target.done("topic", "delete", "orders")
    pair.mirror.create(".*", "--wait")
    assert pair.target.values("orders") == numbers(3)


def test_an_acceptance_clears_health_and_outlasts_a_restart_and_new_options(pair):
    for topic in ("first", "second", "third"):
        take_name(pair, topic)
    pair.source.create("copied")
    assert "no difference taken:frist" in pair.target.failed(*pair.mirror.creation(".*", "--accept", "taken:frist"))
    assert pair.target.json("mirror", "status") == []
    pair.mirror.create(".*", "--accept", "taken:first")
    wait_for(lambda: "taken:second" in health(pair))
    assert "no difference third" in pair.target.failed("mirror", "accept", "old", "taken:second", "third")
    assert "no difference x" in pair.target.failed("mirror", "promote", "old", "copied", "--accept", "x")
    pair.mirror.promote("--dry-run", "--accept", "taken:*", "--timeout", 90)
    assert differences(pair.mirror.status()) == {"taken:first": True, "taken:second": False, "taken:third": False}

    pair.target.done("mirror", "accept", "old", "taken:second")
    pair.here.wait_for_log("accepting taken:second")
    assert [topic["state"] for topic in pair.mirror.promote("--accept", "taken:third")["topics"]] == ["promoted"]
    wait_for(lambda: "taken:" not in health(pair))

    restart(pair.here)
    pair.mirror.create(".*", "--rate", 1_000_000, "--replace", "--wait")
    wait_for(pair.mirror.status, lambda status: list(differences(status).values()) == [True] * 3)
    pair.target.done("mirror", "delete", "old")


def test_many_differences_are_counted_and_a_kind_accepts_only_its_present_ones(pair):
    for number in range(13):
        take_name(pair, f"t{number}")
    text = pair.target.done(*pair.mirror.creation(".*"))
    assert text.count("difference taken:") == 10 and "and 3 more of this kind" in text
    refused = pair.target.run("mirror", "promote", "old", "--json")
    assert refused.returncode == 1 and len(differences(json.loads(refused.stdout))) == 13

    pair.target.done("mirror", "accept", "old", "taken:*")
    take_name(pair, "later")
    assert "the difference taken:later is not accepted" in pair.target.failed("mirror", "promote", "old")


def test_skipped_offsets_stay_a_difference_after_a_restart(pair):
    pair.source.create("outrun")
    pair.source.write("outrun", numbers(3))
    pair.mirror.create(".*", "--wait")
    pair.here.stop()
    pair.source.write("outrun", numbers(5))
    [trimmed] = pair.source.admin.delete_records([TopicPartition("outrun", 0, 7)]).values()
    trimmed.result(60)
    pair.here.start()
    pair.mirror.wait_for("outrun", lag=0)
    assert "records:outrun:skipped" in pair.target.failed("mirror", "promote", "old")

    restart(pair.here)
    assert "records:outrun:skipped" in pair.target.failed("mirror", "promote", "old")
    pair.mirror.promote("--accept", "records:outrun:skipped")


def test_a_promoted_topic_that_is_deleted_returns_only_on_request(pair):
    pair.source.create("changelog")
    pair.source.write("changelog", ["outdated"])
    pair.mirror.create(".*", "--wait").promote()
    pair.target.done("topic", "delete", "changelog")
    restart(pair.here)
    assert topics_after_a_round(pair, "first") == ["first"]

    pair.target.done("topic", "create", "changelog", "--partitions", 1)
    pair.target.write("changelog", ["fresh"])
    assert topics_after_a_round(pair, "second") == ["first", "second"]
    assert pair.target.values("changelog") == ["fresh"]
    assert pair.mirror.status().items() >= {"differences": [], "deletedTopics": ["changelog"]}.items()

    assert "delete it first" in pair.target.failed("mirror", "recopy", "old", "changelog")
    assert "no promoted and deleted topic other" in pair.target.failed("mirror", "recopy", "old", "other")
    pair.target.done("topic", "delete", "changelog")
    pair.target.done("mirror", "recopy", "old", "changelog")
    assert len(pair.mirror.wait_until_equal("changelog")) == 1


def test_topics_and_groups_are_excluded_and_service_topics_by_default(pair):
    for topic in (CANARY, "__mine", "orders", "scratch"):
        pair.source.create(topic)
    for pattern, flags, expected in [
        (".*", [], ["orders", "scratch"]),
        (".*", ["--exclude-topics", ""], [CANARY, "__mine", "orders", "scratch"]),
        (".*|__mine", [], ["__mine", "orders", "scratch"]),
        (f"orders|{CANARY}", [], [CANARY, "orders"]),
    ]:
        assert topics(pair.target.json(*pair.mirror.creation(pattern, "--dry-run", *flags))) == expected
    assert "--exclude-groups is not a valid" in pair.target.failed(*pair.mirror.creation(".*", "--exclude-groups", "("))
    assert f"unless --topics names them: {CANARY}\n" in pair.target.done(*pair.mirror.creation(".*canary"))
    assert "no topic to promote" in pair.target.failed("mirror", "promote", "old")

    pair.source.write("orders", numbers(3))
    for group in ("billing", "console-1"):
        consumer = Consumer({**pair.source.settings, "group.id": group})
        commit(consumer, TopicPartition("orders", 0, 2))
        consumer.close()
    pair.mirror.create(".*", "--replace", "--exclude-topics", "__.*|scratch", "--exclude-groups", "console-.*", "--wait")
    assert topics(pair.mirror.promote()) == ["orders"]
    assert [pair.target.committed(group, "orders") for group in ("billing", "console-1")] == [[2], [-1]]


def test_status_names_an_open_transaction_and_an_unreachable_source_once(pair):
    for number in range(6):
        pair.source.create(f"t{number}")
    pair.mirror.create(".*", "--wait")
    producer = Producer({**pair.source.settings, "transactional.id": "open", "transaction.timeout.ms": 600_000})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("t0", "pending")
    assert producer.flush(60) == 0
    wait_for(pair.mirror.status, lambda status: "t0: partition 0 has an open transaction" in str(status["warnings"]))

    pair.there.kill()
    wait_for(lambda: "cannot copy 6 of its partitions" in health(pair))
    wait_for(pair.mirror.status, lambda status: len(status["errors"]) == 1)


def test_a_check_names_the_quotas_and_passwords_that_only_the_source_has(pair):
    pair.source.create("orders")
    for cluster, user in [(pair.source, "alice"), (pair.source, "bob"), (pair.target, "bob")]:
        cluster.done("quota", "set", "--user", user, "producer_byte_rate=1000")
        cluster.done("user", "set", user, "--password-stdin", input="of-a-user")
    quotas, passwords = pair.target.json(*pair.mirror.creation(".*", "--dry-run"))["warnings"]
    assert quotas.endswith("`norn quota set` for: user=alice") and passwords.endswith("`norn user set` for: alice")


def test_a_wait_fails_with_the_reason_of_a_halt(pair):
    pair.source.create("gone")
    pair.mirror.create(".*", "--wait")
    pair.source.done("topic", "delete", "gone")
    pair.mirror.wait_for("gone", state="halted")
    assert "topic gone has halted: it was deleted" in pair.target.failed(*pair.mirror.creation(".*", "--wait"))


def test_two_clusters_with_one_id_get_advice(tmp_path):
    settings = {"cluster.id": "MkU3OEVBNTcwNTJENDM2Qk"}
    with Broker(tmp_path / "source", **settings) as there, Broker(tmp_path / "target", **settings) as here:
        assert "CLUSTER_ID" in Commands(here.bootstrap).failed("mirror", "create", "old", "--from", there.bootstrap, "--topics", ".*")
