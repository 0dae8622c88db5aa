"""What the copy of a topic gets from its source: settings, replicas and ACLs, and the differences that remain."""

import time

import pytest
from acl_server import TOPIC, Connection
from broker import Broker, Cluster, partitions_of, wait_until_healthy
from commands import Commands, numbers
from disguised import SET_ON_TOPIC, described, disguised
from mirrored import QUICK, Mirror
from profiles import AUTO_CREATE
from secured import AUTHORIZER
from waiting import wait_for

UNKNOWN_TOPIC_OR_PARTITION = 3
UNLIMITED = str(2**63 - 1)
GUARDED = {"authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"}
REDPANDA = {
    "cleanup.policy": "compact", "compression.type": "producer", "delete.retention.ms": "-1", "flush.bytes": "262144", "flush.ms": "100",
    "max.compaction.lag.ms": "9223372036854", "max.message.bytes": "1048576", "message.timestamp.type": "CreateTime",
    "min.cleanable.dirty.ratio": "-1", "redpanda.iceberg.mode": "disabled", "redpanda.remote.delete": "true",
    "redpanda.remote.write": "false", "retention.bytes": "-1", "retention.local.target.ms": "86400000", "retention.ms": "604800000",
    "segment.bytes": "134217728", "segment.ms": "-1", "write.caching": "false",
}


@pytest.fixture
def here(tmp_path):
    with Broker(tmp_path / "target", **QUICK) as broker:
        yield broker


@pytest.fixture
def target(here):
    return Commands(here.bootstrap)


@pytest.fixture
def answers():
    return {}


@pytest.fixture
def source(tmp_path, answers):
    with disguised(Broker(tmp_path / "source", **QUICK), answers) as address:
        yield Commands(address)


def own_settings(node, topic):
    with Connection(node.port) as raw:
        asked = [{"resource_type": TOPIC, "resource_name": topic, "configuration_keys": None}]
        [result] = raw.ask("DescribeConfigs", 2, resources=asked, include_synonyms=False)["results"]
    return {config["name"]: config["value"] for config in result["configs"] if config["config_source"] == SET_ON_TOPIC}


def differences(mirror, *flags):
    """The output of a dry run that must find some."""
    checked = mirror.target.run(*mirror.creation(".*", "--dry-run", *flags))
    assert checked.returncode == 1, checked
    return checked.stdout + checked.stderr


@pytest.mark.parametrize("flags", [[], ["--force"]], ids=["planned", "forced"])
def test_a_promoted_topic_sets_only_what_its_source_sets_or_what_the_defaults_here_would_change(here, source, target, flags):
    source.create("orders", segment__ms=1000, retention__bytes=-1)
    mirror = Mirror("old", source, target).create(".*", "--wait")
    assert own_settings(here, "orders")["segment.ms"] == "1000"
    target.done("topic", "config", "orders", "segment.bytes=2000000")
    target.done("cluster", "config", "log.cleanup.policy=compact")
    source.done("topic", "config", "orders", "--unset", "segment.ms")
    wait_for(lambda: own_settings(here, "orders"), lambda own: "segment.ms" not in own)
    mirror.promote(*flags)
    target.done("mirror", "delete", "old")
    assert own_settings(here, "orders") == {"cleanup.policy": "delete", "retention.bytes": "-1", "segment.bytes": "2000000"}


def test_timestamps_stay_unlimited_after_a_move_from_an_old_kafka(answers, source, target):
    old = {"cleanup.policy": "delete", "message.format.version": "2.8-IV1", "message.timestamp.difference.max.ms": UNLIMITED}
    answers.update(described(old))
    source.create("reminders")
    Mirror("old", source, target).create(".*", "--wait").promote("--force")
    target.write("reminders", ["later"], since_ms=int(time.time() + 2 * 3600) * 1000)
    assert target.values("reminders") == ["later"]


def test_the_values_of_redpanda_are_translated_without_a_difference(answers, here, source, target):
    answers.update(described(REDPANDA, own=["cleanup.policy", "min.cleanable.dirty.ratio", "segment.ms", "redpanda.remote.write"]))
    source.create("state")
    source.write("state", numbers(3), key="k")
    mirror = Mirror("old", source, target).create(".*", "--dry-run").create(".*", "--wait")
    assert mirror.promote()["warnings"] == []
    assert target.values("state") == numbers(3)
    expected = {"cleanup.policy": "compact", "delete.retention.ms": UNLIMITED, "min.cleanable.dirty.ratio": "0", "segment.ms": UNLIMITED}
    assert own_settings(here, "state").items() >= expected.items()


def test_a_dry_run_names_each_setting_that_cannot_be_kept(answers, source, target):
    source.create("t")
    mirror = Mirror("old", source, target)
    for settings, name in [
        ({"message.format.version": "0.10.2-IV0"}, "format:t"),
        ({"segment.bytes": "4096"}, "setting:t:segment.bytes"),
        ({"redpanda.remote.write": "true"}, "setting:t:remote.storage.enable"),
        ({"confluent.value.schema.validation": "true"}, "setting:t:confluent.value.schema.validation"),
        ({"min.compaction.lag.ms": "9", "max.compaction.lag.ms": "1"}, "rejected:t"),
    ]:
        answers.update(described({"cleanup.policy": "delete", **settings}, own=settings))
        assert name in differences(mirror)

    # A rejected topic is no error, so it holds up no move once that is accepted.
    mirror.create(".*")
    assert "rejected:t" in target.failed("mirror", "promote", "old")
    assert mirror.status()["errors"] == []


def test_a_topic_that_cannot_be_compared_fails_a_dry_run_and_is_named_by_the_deletion(answers, source, target):
    error = "topic t: the source did not return the topic's settings"
    source.create("t")
    answers.update(described({}))
    mirror = Mirror("old", source, target)
    assert error in target.failed(*mirror.creation(".*", "--dry-run"))
    mirror.create(".*")
    wait_for(mirror.status, lambda status: error in status["errors"])
    assert error in target.done("mirror", "delete", "old")


def test_a_copy_gets_the_replicas_of_its_source_where_the_brokers_suffice(target, tmp_path):
    weak = {**QUICK, "default.replication.factor": 1, "min.insync.replicas": 1}
    with Cluster(3, tmp_path / "old", **QUICK) as old, Cluster(3, tmp_path / "new", **weak) as new:
        for cluster in (old, new):
            wait_until_healthy(cluster.bootstrap)
        source = Commands(old.bootstrap)
        source.create("payments", 1, 3, min__insync__replicas=2)
        for node in old.nodes:
            wait_for(lambda node=node: own_settings(node, "payments"))
        assert "replicas:payments" in differences(Mirror("old", source, target))

        mirror = Mirror("old", source, Commands(new.bootstrap)).create(".*", "--wait")
        for node in new.nodes:
            wait_for(lambda node=node: own_settings(node, "payments"))
        assert len(partitions_of(mirror.target.admin, "payments")[0].replicas) == 3

        # The defaults of a stopped broker are unknown, so only the deletion can unset the source's.
        mirror.target = Commands(new.nodes[0].bootstrap)
        new.nodes[2].stop()
        assert "keep the source's defaults" in str(mirror.promote()["warnings"])
        new.nodes[2].start()
        wait_until_healthy(new.bootstrap)
        mirror.target.done("mirror", "delete", "old")
        wait_for(lambda: own_settings(new.nodes[0], "payments"), lambda own: own == {"min.insync.replicas": "2"})


@pytest.mark.parametrize(("settings", "name"), [
    ({}, "acls:authorizer"),
    ({**GUARDED, "allow.everyone.if.no.acl.found": "true"}, "acls:allow.everyone.if.no.acl.found"),
], ids=["none", "permissive"])
def test_acls_that_nobody_enforces_prevent_a_planned_promotion(tmp_path, settings, name):
    with Broker(tmp_path / "source", **QUICK, **GUARDED) as old, Broker(tmp_path / "target", **QUICK, **settings) as new:
        source, target = Commands(old.bootstrap), Commands(new.bootstrap)
        source.create("salaries")
        source.done("acl", "add", "--allow", "payroll", "--operation", "read", "--topic", "salaries")
        mirror = Mirror("old", source, target)
        assert name in differences(mirror, "--acls")
        assert "--acls copies them" in str(target.json(*mirror.creation(".*", "--dry-run"))["warnings"])
        mirror.create(".*", "--acls")
        assert name in target.failed("mirror", "promote", "old")


def test_a_topic_that_moves_after_all_others_loses_no_denial(tmp_path):
    def deny(cluster, topic):
        cluster.done("acl", "add", "--deny", "intruder", "--operation", "read", "--topic", topic)

    with Broker(tmp_path / "source", **QUICK, **GUARDED) as old, Broker(tmp_path / "target", **QUICK, **GUARDED) as new:
        source, target = Commands(old.bootstrap), Commands(new.bootstrap)
        for topic in ("first", "excluded"):
            source.create(topic)
        mirror = Mirror("old", source, target).create(".*", "--acls", "--exclude-topics", "excluded")
        mirror.promote()

        # Other exclusions begin another move, in which the ACLs follow again.
        deny(source, "excluded")
        mirror.create(".*", "--acls", "--exclude-topics", "", "--replace", "--wait").promote()
        assert "User:intruder" in target.done("acl", "list")

        deny(source, "late")
        source.create("late")
        assert "acls:late:denial" in target.failed("mirror", "promote", "old")
        deny(target, "late")
        mirror.promote()


def test_the_source_checks_permitted_operations_only_on_selected_topics(answers, source, target):
    checked = set()

    def note(request):
        if request.include_topic_authorized_operations:
            checked.update(["*"] if request.topics is None else [topic.name for topic in request.topics])

    for topic in ("selected", "other"):
        source.create(topic)
    answers[3] = ("Metadata", note)
    Mirror("old", source, target).create("selected", "--wait")
    assert checked == {"selected"}


def test_automatic_creation_takes_no_name_that_the_mirror_is_about_to_copy(tmp_path):
    # After its first round the supervisor rests, so that it does not see the later topics.
    settings = {**QUICK, **AUTO_CREATE, "mirror.sync.interval.ms": 600_000}
    with Broker(tmp_path / "source", **QUICK) as old, Broker(tmp_path / "target", **settings) as new, Connection(new.port) as raw:
        def is_created(name):
            [topic] = raw.ask("Metadata", 4, topics=[{"name": name}], allow_auto_topic_creation=True)["topics"]
            assert topic["error_code"] in (0, UNKNOWN_TOPIC_OR_PARTITION)
            return topic["error_code"] == 0

        source, target = Commands(old.bootstrap), Commands(new.bootstrap)
        source.create("app.first")
        mirror = Mirror("old", source, target).create(r"app\..*", "--exclude-topics", r"app\.local")
        mirror.wait_for("app.first", state="copying")
        source.create("app.new")
        assert [name for name in ("app.new", "app_new", "app.future") if is_created(name)] == []
        assert [name for name in ("other", "app.local", "app_other") if not is_created(name)] == []
        new.wait_for_log("topic app.new is not created automatically")

        mirror.promote("--force")
        source.create("app.stray")
        assert not is_created("app.stray")
        assert is_created("app.future")

        # A wider pattern begins another migration, which reserves its names before the source has them.
        mirror.create(r"app\..*|web\..*", "--replace")
        assert not is_created("web.future")
        mirror.wait_for("app.stray", state="copying")
        mirror.promote("--force")
        old.kill()
        assert is_created("app.after-failover")
