"""`norn mirror` between two Norn clusters: what follows the source, promotions, halts, and the errors of the commands."""

import contextlib

import pytest
from acl_server import Connection
from broker import Broker, Cluster, wait_until_healthy
from cluster import free_port
from commands import Commands, lines, numbers
from confluent_kafka import Consumer, Producer, TopicPartition
from load import commit
from mirrored import QUICK, Mirror, records
from sasl_clients import total
from waiting import wait_for


@pytest.fixture
def brokers(tmp_path):
    with Broker(tmp_path / "source", log__retention__hours=9000, **QUICK) as source, Broker(tmp_path / "target", **QUICK) as target:
        yield source, target
        assert target.alive(), target.log()


@pytest.fixture
def source(brokers):
    return Commands(brokers[0].bootstrap)


@pytest.fixture
def target(brokers):
    return Commands(brokers[1].bootstrap)


def consumer(cluster, group, **more):
    settings = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False, **more}
    return contextlib.closing(Consumer({**cluster.settings, **settings}))


def set_offset(cluster, group, topic, offset):
    with consumer(cluster, group) as outside:
        commit(outside, TopicPartition(topic, 0, offset))


def take(member, count):
    taken = member.consume(count, 90)
    assert len(taken) == count and not any(message.error() for message in taken)
    return [message.value().decode() for message in taken]


def test_a_group_goes_on_after_a_move_during_which_a_leader_is_killed(source, tmp_path):
    source.create("orders", 3)

    def produce(first):
        for partition in range(3):
            source.write("orders", numbers(first + partition, first + 300, 3), partition, key="k", headers={"h": "v"})

    produce(0)
    with Cluster(3, tmp_path, **QUICK) as cluster:
        wait_until_healthy(cluster.bootstrap)
        mirror = Mirror("old", source, Commands(cluster.bootstrap)).create("orders", "--wait")
        with consumer(source, "billing") as member:
            member.subscribe(["orders"])
            read = take(member, 200)
            wait_for(mirror.waits, lambda text: "group billing has members" in text)
            # It leads a partition, and supervises the mirror.
            cluster.nodes[0].kill()
            target = mirror.target = Commands(cluster.nodes[2].bootstrap)
            produce(300)
            read += take(member, 200)
            member.commit(asynchronous=False)
        assert [(it["state"], it["lag"]) for it in mirror.promote()["topics"]] == [("promoted", 0)]
        assert records(target, "orders") == records(source, "orders")
        target.done("topic", "produce", "orders", input=lines(numbers(600, 630)))
        with consumer(target, "billing") as member:
            member.subscribe(["orders"])
            read += take(member, 230)
        assert sorted(read, key=int) == numbers(630)
        target.done("mirror", "delete", "old")
        assert target.json("mirror", "status") == []


def test_topics_partitions_and_settings_follow_the_source(brokers, source, target):
    for cluster in (source, target):
        cluster.create("f-taken")
    source.create("f-first", cleanup__policy="compact", segment__ms=123456, flush__mode="async")
    mirror = Mirror("follows", source, target)
    planned = target.json(*mirror.creation("f-.*", "--dry-run", "--accept", "taken:f-taken"))
    assert [it["name"] for it in planned["topics"]] == ["f-first"] and "f-taken" in planned["differences"][0]["text"]
    assert "there is no mirror follows" in target.failed("mirror", "status", "follows")

    def settings():
        return dict(line.split()[:2] for line in target.done("topic", "config", "f-first").splitlines())

    mirror.create("f-.*").create("f-.*", "--wait", "--accept", "taken:f-taken")
    assert settings().items() >= {"cleanup.policy": "compact", "retention.ms": "32400000000", "segment.ms": "123456"}.items()
    assert settings().get("flush.mode") != "async"
    source.create("f-later")
    source.done("topic", "add-partitions", "f-first", "--total", 2)
    source.done("topic", "config", "f-first", "max.message.bytes=5000")
    mirror.wait_for("f-later", state="copying")
    mirror.wait_for("f-first", partitions=2)
    wait_for(settings, lambda now: now["max.message.bytes"] == "5000")
    for change in (["config", "f-first", "retention.ms=1"], ["add-partitions", "f-first", "--total", 5]):
        assert "source of mirror follows" in target.failed("topic", *change)
    assert "still has topics" in target.failed("mirror", "delete", "follows")
    assert "has no topic f-taken" in target.failed("mirror", "promote", "follows", "f-taken")
    assert "--replace" in target.failed(*mirror.creation("f-.*", "--rate", 1000))
    assert mirror.create("f-.*", "--rate", 1000, "--replace").status()["options"]["rate"] == 1000
    brokers[1].wait_for_log('change="create mirror follows')
    with Connection(brokers[1].port) as raw:
        assert raw.ask("InitProducerId", 1, transactional_id=None, transaction_timeout_ms=1000)["producer_id"] >= 2**40


def test_offsets_end_at_the_log_and_never_replace_those_of_a_consumer_here(source, target):
    source.create("read")
    source.write("read", numbers(10))
    for group in ("g-moved", "g-joined", "g-two\nlines", "unselected"):
        set_offset(source, group, "read", 4)
    mirror = Mirror("offsets", source, target).create("read", "--groups", "g-.*", "--wait")
    for group in ("g-moved", "g-joined"):
        wait_for(lambda group=group: target.committed(group, "read") == [4])
    set_offset(target, "g-moved", "read", 8)
    with consumer(target, "g-joined") as member:
        member.subscribe(["read"])
        assert take(member, 1) == ["4"]
        for group, offset in (("g-moved", 5), ("g-joined", 2), ("g-two\nlines", 1000)):
            set_offset(source, group, "read", offset)
        wait_for(mirror.waits, lambda text: "g-joined has members here" in text)
        assert target.committed("g-joined", "read") == [4]
        # Once the member has left, the promotion that has not lapsed yet may end the warning.
        wait_for(mirror.status, lambda status: "g-moved has committed offsets here" in str(status["warnings"]))
    mirror.promote()
    assert [target.committed(group, "read")[0] for group in ("g-moved", "g-joined", "g-two\nlines", "unselected")] == [8, 2, 10, -1]


def test_a_promotion_waits_for_a_transaction_and_a_member_and_names_late_records(brokers, source, target):
    for topic in ("p-one", "p-other"):
        source.create(topic)
    source.write("p-one", numbers(5))
    producer = Producer({**source.settings, "transactional.id": "open", "transaction.timeout.ms": 600_000})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("p-one", "5")
    assert producer.flush(60) == 0
    mirror = Mirror("planned", source, target).create("p-.*")
    mirror.wait_for("p-one", lag=1)
    wait_for(lambda: mirror.waits("p-one"), lambda text: "open transaction at the source, from offset 5" in text)
    with consumer(source, "modern", **{"group.protocol": "consumer"}) as member:
        member.subscribe(["p-one"])
        take(member, 5)
        producer.commit_transaction(60)
        wait_for(lambda: mirror.waits("p-one"), lambda text: "group modern has members" in text)
    assert "promoted 1 topic" in target.done("mirror", "promote", "planned", "p-one")
    assert "would promote" in target.done("mirror", "promote", "planned", "--dry-run", "--timeout", 90)
    assert [it["state"] for it in mirror.status()["topics"]] == ["promoted", "copying"]
    brokers[1].wait_for_log("begin the promotion of mirror planned, p-one")

    source.write("p-one", ["late", "too"])
    again = target.run("mirror", "promote", "planned", "p-one")
    assert again.returncode == 1 and "p-one-0, offsets 7 to 8" in again.stdout, again
    wait_for(lambda: "p-one after the promotion" in target.run("cluster", "health").stderr)
    assert target.values("p-one") == numbers(6)


def test_a_topic_that_is_deleted_at_the_source_halts_and_stays_readable(brokers, source, target):
    source.create("gone")
    source.write("gone", numbers(3))
    mirror = Mirror("halts", source, target).create("gone", "--wait")
    source.done("topic", "delete", "gone")
    source.create("gone")
    source.write("gone", numbers(10, 20))
    assert "deleted" in mirror.wait_for("gone", state="halted")["halt"]
    assert target.values("gone") == numbers(3)
    wait_for(lambda: target.run("cluster", "health"), lambda it: it.returncode == 1 and "mirror halts has halted gone" in it.stderr)
    wait_for(lambda: total(brokers[1], "norn_mirror_halted_topics", '"halts"') == 1)
    assert "--force" in target.failed("mirror", "promote", "halts")
    brokers[1].wait_for_log("mirror halts has halted topic gone")
    target.admin.delete_topics(["gone"])["gone"].result(60)
    assert len(mirror.wait_until_equal("gone")) == 10


def test_a_forced_promotion_says_what_it_loses_and_another_cluster_halts_the_rest(target, tmp_path):
    with Broker(tmp_path, **QUICK) as primary:
        source = Commands(primary.bootstrap)
        for topic in ("s-forced", "s-halted"):
            source.create(topic)
            source.write(topic, numbers(3))
        mirror = Mirror("standby", source, target).create("s-.*", "--wait")
        # At this rate the next fetch is the last one.
        mirror.create("s-.*", "--rate", 1, "--replace")
        wait_for(lambda: source.write("s-forced", ["x" * 5000]) or mirror.wait_for("s-forced"), lambda it: (it["lag"] or 0) > 5)
        primary.kill()
        wait_for(lambda: target.run("cluster", "health").stderr, lambda text: "mirror standby cannot follow its source" in text)
        [lost] = mirror.promote("s-forced", "--force", "--dry-run")["topics"][0]["behind"]
        forced = target.done("mirror", "promote", "standby", "s-forced", "--force")
        assert f"s-forced-0, offsets {len(target.values('s-forced'))} to {lost['sourceEnd'] - 1}" in forced
        target.write("s-forced", ["new"])

        primary.settings["log.dirs"] = str(tmp_path / "other")
        primary.start()
        assert "another cluster" in mirror.wait_for("s-halted", state="halted")["halt"]
        assert "unknown how much of topic s-halted" in target.done("mirror", "promote", "standby", "--force")
        assert target.values("s-halted") == numbers(3)
        target.done("mirror", "delete", "standby")
        wait_for(lambda: "standby" not in target.run("cluster", "health").stderr)


def test_another_cluster_at_one_of_the_addresses_is_passed_over(brokers, source, target, tmp_path):
    source.create("reused")
    stranger = Broker(tmp_path)
    target.done("mirror", "create", "reused", "--from", f"{stranger.bootstrap},{brokers[0].bootstrap}", "--topics", "reused", "--wait")
    with stranger:
        # No connection to the true source is left.
        brokers[1].kill()
        brokers[1].start()
        source.write("reused", numbers(3))
        Mirror("reused", source, target).promote()
    assert target.values("reused") == numbers(3)


def test_create_names_what_is_wrong_and_changes_nothing(brokers, target):
    there, closed = brokers[0].bootstrap, f"127.0.0.1:{free_port()}"
    for name, flags, reason in [
        ("wrong", ["--from", closed], f"could not connect to {closed}"),
        ("wrong", ["--from", f"127.0.0.1:{brokers[0].http}"], "Kafka broker"),
        ("wrong", ["--from", brokers[1].bootstrap], "cannot mirror itself"),
        ("wrong", ["--from", "127.0.0.1"], "HOST:PORT"),
        ("wrong", [], "mirror.config.dir"),
        ("wrong", ["--from", there, "--groups", "("], "--groups is not a valid regular expression"),
        ("wrong", ["--from", there, "--acls"], "no authorizer"),
        ("wrong", ["--from", there, "--rate", 0], "--rate"),
        ("wrong/name", ["--from", there], "a mirror's name"),
    ]:
        assert reason in target.failed("mirror", "create", name, "--topics", ".*", *flags)
    assert not [it for it in target.json("mirror", "status") if "wrong" in it["name"]]


@pytest.mark.parametrize("command, fields", [
    ("mirror_status", {"name": "n" * 60_000}),
    ("mirror_status", {"n" * 60_000: 1}),
    ("mirror_promote", {"name": "none", "topics": [""] * 200_000}),
    ("mirror_create", {"name": "costly", "options": {"topics": "((a{100}){100}){100}", "groups": ""}}),
], ids=["name", "field", "topics", "pattern"])
def test_a_costly_command_gets_a_short_error(brokers, command, fields):
    with Connection(brokers[1].port) as raw:
        answer = raw.command(command, **fields)
    assert answer["error_code"] and 0 < len(answer["error"]) < 1000
