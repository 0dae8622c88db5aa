"""A mirror of a source with TLS, logins and ACLs."""

import re

import pytest
from broker import Broker
from commands import Commands, numbers
from mirrored import QUICK, Mirror
from secured import AUTHORIZER
from secured_broker import SecuredBroker
from waiting import wait_for

PASSWORD = "of-the-mirror"


def test_create_names_each_missing_grant_and_then_records_and_acls_follow(tmp_path):
    settings = {**QUICK, "mirror.config.dir": tmp_path, "authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"}
    with SecuredBroker(tmp_path / "source", **QUICK) as there, Broker(tmp_path / "target", **settings) as here:
        source = Commands(there.bootstrap, "--command-config", there.security.admin_config, **there.security.admin.librdkafka())
        target, create = Commands(here.bootstrap), ["mirror", "create", "old", "--topics", "orders.*", "--acls"]
        source.create("orders")
        source.write("orders", numbers(10))
        source.done("user", "set", "mirror", "--password-stdin", input=PASSWORD)

        def log_in_with(password):
            there.security.login("mirror", password).write(tmp_path / "old.properties", {"bootstrap.servers": there.bootstrap})

        assert "TLS" in target.failed(*create, "--from", there.bootstrap)
        log_in_with("wrong")
        assert "could not log in" in target.failed(*create)
        log_in_with(PASSWORD)
        for missing, grant in [
            ("READ on the topics that match orders.*", ["describe", "--topic", "orders"]),
            ("READ on topic orders", ["read", "--topic", "orders"]),
            ("DESCRIBE_CONFIGS on topic orders", ["describe-configs", "--topic", "orders"]),
            ("DESCRIBE on the groups that match .*", ["describe", "--group", "*"]),
            ("DESCRIBE on the cluster", ["describe", "--cluster"]),
        ]:
            assert missing in target.failed(*create)
            source.done("acl", "add", "--allow", "mirror", "--operation", *grant)
        assert target.json("mirror", "status") == target.json("acl", "list") == []

        denial = ["--deny", "intruder", "--operation", "read", "--topic", "orders"]
        source.done("acl", "add", *denial)
        target.done("acl", "add", "--allow", "local", "--operation", "read", "--topic", "orders")
        target.done(*create, "--wait")
        mirror = Mirror("old", source, target)
        assert target.values("orders") == numbers(10)
        wait_for(lambda: "User:intruder" in target.done("acl", "list"))
        source.done("acl", "remove", *denial)
        assert "User:local" in wait_for(lambda: target.done("acl", "list"), lambda text: "User:intruder" not in text)

        # A topic that the source hides is not a deleted one.
        hiding = ["--deny", "mirror", "--operation", "all", "--topic", "orders"]
        source.done("acl", "add", *hiding)
        wait_for(mirror.status, lambda status: "user needs READ on topic orders" in str(status["errors"]))
        source.write("orders", numbers(10, 20))
        source.done("acl", "remove", *hiding)
        fence = ["--deny", "writer", "--operation", "write", "--topic", "orders"]
        source.done("acl", "add", *fence)
        assert "User:writer" in mirror.promote("orders")["warnings"][0]
        # The denial that has stopped the source's producers does not return with a further topic.
        target.done("acl", "remove", *fence)
        for operation in ("read", "describe-configs"):
            source.done("acl", "add", "--allow", "mirror", "--operation", operation, "--topic", "orders2")
        source.create("orders2")
        mirror.wait_for("orders2", state="copying")
        mirror.promote()
        assert target.values("orders") == numbers(20)
        target.done("mirror", "delete", "old")
        assert len(target.json("acl", "list")) == 6
        assert PASSWORD not in here.log()


def test_the_acls_of_a_promoted_topic_stop_following_and_all_others_with_the_last_topic(tmp_path):
    settings = {**QUICK, "mirror.config.dir": tmp_path, "authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"}
    with Broker(tmp_path / "source", **settings) as there, Broker(tmp_path / "target", **settings) as here:
        source, target = Commands(there.bootstrap), Commands(here.bootstrap)
        mirror = Mirror("old", source, target)

        def writes(permission, user, topic):
            return [f"--{permission}", user, "--operation", "write", "--topic", topic]

        def users():
            return set(re.findall(r"User:(\w+)", target.done("acl", "list")))

        for topic in ("first", "second"):
            source.create(topic)
        source.done("acl", "add", *writes("allow", "moved", "first"))
        source.done("acl", "add", *writes("deny", "fenced", "first"))
        # As an editor on Windows saves it.
        (tmp_path / "old.properties").write_bytes(f"\ufeffbootstrap.servers={there.bootstrap}\r\nsecurity.protocol=PLAINTEXT\r\n".encode())
        target.done("mirror", "create", "old", "--topics", ".*", "--acls", "--wait")
        mirror.promote("first")
        target.done("acl", "remove", *writes("deny", "fenced", "first"))
        source.done("acl", "remove", *writes("allow", "moved", "first"))
        source.done("acl", "add", *writes("allow", "staying", "second"))
        assert wait_for(users, lambda now: "staying" in now) == {"moved", "staying"}

        mirror.promote()
        source.done("acl", "add", *writes("deny", "moved", "*"))
        source.create("stray")
        mirror.wait_for("stray", state="copying")
        assert mirror.promote()["warnings"] == [] and len(target.json("acl", "list")) == 2


@pytest.mark.parametrize("ending", ["halted", "excluded and deleted"])
def test_a_move_stays_finished_if_its_last_topic_is_not_promoted(tmp_path, ending):
    settings = {**QUICK, "authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"}
    with Broker(tmp_path / "source", **settings) as there, Broker(tmp_path / "target", **settings) as here:
        source, target = Commands(there.bootstrap), Commands(here.bootstrap)
        grant = ["--allow", "app", "--operation", "read", "--group", "billing"]
        for topic in ("orders", "scratch"):
            source.create(topic)
        source.done("acl", "add", *grant)
        mirror = Mirror("old", source, target).create(".*", "--acls", "--wait")
        wait_for(lambda: "billing" in target.done("acl", "list"))
        mirror.promote("orders", "--force")
        if ending == "halted":
            source.done("topic", "delete", "scratch")
            mirror.wait_for("scratch", state="halted")
        else:
            mirror.create(".*", "--acls", "--replace", "--exclude-topics", "scratch")
            target.done("topic", "delete", "scratch")
        here.stop()
        mirror.target = Commands(here.start().bootstrap)

        source.done("acl", "remove", *grant)
        # The round that copies the second topic begins after the one that copied the first has compared the ACLs.
        for topic in ("stray", "later"):
            source.create(topic)
            mirror.wait_for(topic, state="copying")
        assert "billing" in mirror.target.done("acl", "list")


def test_a_narrower_pattern_does_not_reopen_a_finished_move(tmp_path):
    settings = {**QUICK, "authorizer.class.name": AUTHORIZER, "super.users": "User:ANONYMOUS"}
    with Broker(tmp_path / "source", **settings) as there, Broker(tmp_path / "target", **settings) as here:
        source, target = Commands(there.bootstrap), Commands(here.bootstrap)
        grant = ["--allow", "app", "--operation", "read", "--group", "billing"]
        source.create("app.orders")
        source.done("acl", "add", *grant)
        mirror = Mirror("old", source, target).create(r"app\..*", "--acls", "--wait")
        wait_for(lambda: "billing" in target.done("acl", "list"))
        mirror.promote("--force")
        mirror.create(r"app\.s.*", "--acls", "--replace")

        source.done("acl", "remove", *grant)
        # The round that copies the second topic begins after the one that copied the first has compared the ACLs.
        for topic in ("app.stray", "app.second"):
            source.create(topic)
            mirror.wait_for(topic, state="copying")
        assert "billing" in target.done("acl", "list")
