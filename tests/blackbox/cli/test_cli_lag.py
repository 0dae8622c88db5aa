"""The commands that explain lag and disk usage, delete a group's offsets, and abort transactions."""

import contextlib
import time

import pytest
from commands import Commands, numbers
from confluent_kafka import Consumer, KafkaException, Producer
from secured_broker import SecuredBroker
from transactional import begin
from waiting import TIMEOUT_S, wait_for

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def node(module_path):
    with SecuredBroker(module_path, "SASL_PLAINTEXT", change__internal__topics__enable="true") as broker:
        yield broker


@pytest.fixture(scope="module")
def cli(node):
    return Commands(node.bootstrap, "--command-config", node.security.admin_config, **node.security.admin.librdkafka())


def place(cli, group, topic, offset, *flags):
    cli.done("group", "reset-offsets", group, "--topic", topic, "--to", offset, *flags)


@contextlib.contextmanager
def member_without_commits(cli, group, topic):
    with contextlib.closing(Consumer({**cli.settings, "group.id": group, "enable.auto.commit": False})) as member:
        member.subscribe([topic])
        wait_for(lambda: member.poll(0.1) or member.assignment())
        yield


def user(node, cli, name, *grants):
    """The commands of a new user. Each grant is the rest of an `acl add`, from the operation on."""
    cli.done("user", "set", name, "--password-stdin", input="secret\n")
    for grant in grants:
        cli.done("acl", "add", "--allow", name, "--operation", *grant.split())
    return Commands(node.bootstrap, "--command-config", node.security.login(name, "secret").write(node.directory / name))


def open_transaction(cli, name):
    """Opens a transaction at offset 2 of a new topic, both with this name."""
    cli.create(name)
    cli.write(name, numbers(2))
    producer = Producer({**cli.settings, "transactional.id": name, "transaction.timeout.ms": 600_000})
    producer.init_transactions(TIMEOUT_S)
    producer.list_topics(name, TIMEOUT_S)
    begin(producer, name, "open")
    cli.write(name, ["later"])
    return producer


def test_groups_are_listed_worst_first_with_their_losses_and_ages(cli):
    cli.create("events")
    since_ms = int(time.time() * 1000) - HOUR_MS
    cli.write("events", numbers(100), since_ms=since_ms, compression="lz4")
    for group, offset, *flags in [("l-done", 100), ("l-slow", 60), ("l-lost", 10), ("l-share", 15, "--share")]:
        place(cli, group, "events", offset, *flags)
    cli.done("topic", "trim", "events", "--before", 20)
    with member_without_commits(cli, "l-new", "events"):
        before_ms = time.time() * 1000
        rows = [row for row in cli.json("group", "list") if row["group"].startswith("l-")]
        after_ms = time.time() * 1000
    assert [(row["group"], row["members"], row["lag"], row["lost"]) for row in rows] == [
        ("l-lost", 0, 90, 10), ("l-new", 1, 80, None), ("l-share", 0, 80, 5), ("l-slow", 0, 40, 0), ("l-done", 0, 0, 0)]
    for row, offset in zip(rows, [20, 20, 20, 60]):
        assert before_ms - 1 <= since_ms + 1000 * offset + row["ageMs"] <= after_ms + 1, row
    assert rows[-1]["ageMs"] is None

    both = cli.run("group", "describe", "l-lost", "l-typo")
    assert both.returncode == 1 and "l-typo: it does not exist" in both.stderr
    assert both.stdout.splitlines()[2].split()[:7] == ["events", "0", "10", "100", "90", "20", "10"]
    (partition,) = cli.json("topic", "describe", "events")[0]["partitions"]
    assert (partition["start"], partition["end"]) == (20, 100)


def test_topics_are_listed_by_size_on_request(cli):
    for topic, count in [("s-few", 1), ("s-many", 200)]:
        cli.create(topic)
        cli.write(topic, [bytes(1000)] * count)
    assert [line for line in cli.done("topic", "list").splitlines() if line.startswith("s-")] == ["s-few", "s-many"]
    assert cli.done("topic", "list", "--sizes").splitlines()[1].split()[:3] == ["s-many", "1", "1"]
    (topic,) = [topic for topic in cli.json("topic", "list") if topic["name"] == "s-many"]
    assert topic["bytes"] == topic["diskBytes"] == topic["bytesByBroker"]["1"] > 200_000


def test_only_the_named_offsets_of_unread_topics_are_deleted(cli):
    for topic in ("kept", "old"):
        cli.create(topic, 2)
        place(cli, "d-classic", topic, 0)
        place(cli, "d-share", topic, 0, "--share")

    def offsets(group):
        return [f"{row['topic']}-{row['partition']}" for row in cli.json("group", "describe", group)[0]["partitions"]]

    delete = ("group", "delete-offsets", "d-classic")
    with member_without_commits(cli, "d-classic", "kept"):
        for flags, advice in [(("-t", "kept"), "a member subscribes"), (("-t", "typo"), "does not exist"), (("-t", "old:7"), "no offset in old-7")]:
            assert advice in cli.failed(*delete, "-t", "old", *flags)
        planned = cli.json(*delete, "-t", "old", "--dry-run")
        assert planned["dryRun"] and len(planned["deleted"]) == 2
        cli.done(*delete, "-t", "old:1")
    assert offsets("d-classic") == ["kept-0", "kept-1", "old-0"]
    assert "whole topics" in cli.failed("group", "delete-offsets", "d-share", "-t", "old:1")
    cli.done("group", "delete-offsets", "d-share", "-t", "old")
    assert offsets("d-share") == ["kept-0", "kept-1"]
    assert cli.json("group", "delete", "d-classic", "d-share", "d-typo", "--if-exists") == {
        "deleted": [{"group": "d-classic", "offsets": 3}, {"group": "d-share", "offsets": 2}], "missing": ["d-typo"], "dryRun": False}
    assert not [row for row in cli.json("group", "list") if row["group"].startswith("d-")]


def test_the_transaction_that_holds_a_group_up_is_named_and_aborted(node, cli):
    producer = open_transaction(cli, "held")
    place(cli, "waiting", "held", 2)
    (blocking,) = cli.json("group", "describe", "waiting")[0]["transactions"]
    assert (blocking["transactionalId"], blocking["startOffset"]) == ("held", 2)
    assert cli.json("transaction", "find-hanging", "-t", "held") == []
    assert "does not hang" in cli.failed("transaction", "abort", "-t", "held", "-p", 0, "--start-offset", 2)
    operator = user(node, cli, "operator", "all --cluster --topic held --transactional-id *")
    cli.done("acl", "add", "--deny", "operator", "--operation", "describe", "--transactional-id", "held")
    assert "could not list all transactions" in operator.failed("transaction", "abort", "-t", "held", "-p", 0, "--start-offset", 2)
    assert "does not exist" in cli.failed("transaction", "abort", "typo")
    observer = user(node, cli, "observer", "describe --transactional-id held")
    assert "--operation write --transactional-id held" in observer.failed("transaction", "abort", "held", "--dry-run")
    cli.done("transaction", "abort", "held", "--dry-run")
    assert cli.consumed("held", "--read-committed") == numbers(2)

    cli.done("transaction", "abort", "held")
    assert cli.consumed("held", "--read-committed") == [*numbers(2), "later"]
    assert "no transaction to abort" in cli.failed("transaction", "abort", "held")
    with pytest.raises(KafkaException):
        producer.commit_transaction(TIMEOUT_S)


def test_a_transaction_that_its_coordinator_has_forgotten_is_found_and_aborted(node, cli):
    _producer = open_transaction(cli, "hung")
    for flags in (["--dry-run"], []):
        cli.done("topic", "delete", "__transaction_state", *flags)
    (hanging,) = wait_for(lambda: cli.json("transaction", "find-hanging", "-t", "hung"))
    assert (hanging["partition"], hanging["startOffset"], hanging["transactionalId"]) == (0, 2, None)
    abort = ("transaction", "abort", "-t", "hung", "-p", 0, "--start-offset")
    assert "try 2" in cli.failed(*abort, 3)
    # This user could not tell whether a coordinator is offline.
    repairer = user(node, cli, "repairer", "all --cluster --topic hung --transactional-id *")
    assert "--operation describe --topic __transaction_state" in repairer.failed(*abort, 2)
    cli.done(*abort, 2, "--dry-run")
    assert cli.consumed("hung", "--read-committed") == numbers(2)
    cli.done(*abort, 2)
    assert cli.consumed("hung", "--read-committed") == [*numbers(2), "later"]


def test_force_aborts_in_one_partition_although_the_coordinator_has_the_transaction(cli):
    _producer = open_transaction(cli, "forced")
    abort = ("transaction", "abort", "--force", "-t", "forced", "-p", 0, "--start-offset")
    assert "try 2" in cli.failed(*abort, 3)
    cli.done(*abort, 2, "--dry-run")
    assert cli.consumed("forced", "--read-committed") == numbers(2)
    cli.done(*abort, 2)
    assert cli.consumed("forced", "--read-committed") == [*numbers(2), "later"]


def test_a_permission_on_the_cluster_deletes_a_topic_in_the_dry_run_too(node, cli):
    cli.create("unseen")
    janitor = user(node, cli, "janitor", "all --cluster")
    assert "would delete topic unseen with all records" in janitor.done("topic", "delete", "unseen", "--dry-run")
    assert "does not exist" in janitor.failed("topic", "delete", "typo", "--dry-run")
    assert janitor.done("topic", "delete", "unseen") == "deleted topic unseen\n"


def test_a_dry_run_is_denied_in_audit_mode_if_its_change_is(node, cli):
    guest = user(node, cli, "guest")
    cli.done("cluster", "config", "authorizer.mode=audit")
    try:
        for command in ("acl add --allow guest -o read -t t", "acl remove --allow guest", "user delete guest"):
            for flags in (["--dry-run"], []):
                assert "--operation alter --cluster" in guest.failed(*command.split(), *flags)
    finally:
        cli.done("cluster", "config", "--unset", "authorizer.mode")


def test_a_user_who_may_only_describe_sees_the_lag_and_previews_no_change(node, cli):
    cli.create("watched")
    cli.write("watched", numbers(3))
    place(cli, "watched", "watched", 1)
    viewer = user(node, cli, "viewer", "describe --topic watched --group watched")

    listed = viewer.run("group", "list")
    assert listed.returncode == 0 and listed.stdout.splitlines()[1].split()[-3:] == ["2", "0", "-"]
    assert "--operation read --topic watched" in listed.stderr
    assert [(topic["name"], topic["bytes"]) for topic in viewer.json("topic", "list")] == [("watched", None)]
    for words in [("delete", "watched"), ("delete-offsets", "watched", "-t", "watched")]:
        assert "--operation delete --group watched" in viewer.failed("group", *words, "--dry-run")
    cli.done("acl", "add", "--allow", "viewer", "--operation", "read", "--group", "watched")
    assert "--operation read --topic watched" in viewer.failed("group", "reset-offsets", "watched", "--to", "end", "--dry-run")
    assert "not a share group" in cli.failed("group", "reset-offsets", "watched", "--to", "end", "--share", "--dry-run")
