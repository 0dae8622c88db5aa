"""ACLs with real clients, changes of ACLs while clients run, audit mode and the audit log."""

import contextlib
import time

import kafka
import pytest
from acl_rows import OF_BROKER, fetch, topic
from acl_server import (ALL, ALTER, ALTER_CONFIGS, CLUSTER_DENIED, DESCRIBE, GROUP, OPEN_PEER_PORT, PASSWORD, PREFIXED, READ, SETTINGS,
                        TOPIC, TOPIC_DENIED, TRANSACTIONAL_ID, WRITE, Acl, Connection, Server, acl_filter, batch, codes)
from broker import Cluster
from commands import kafka_tool
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from logins import Login
from secured_broker import SecuredBroker
from waiting import wait_for

TIMEOUT_S = 60
INVALID_REQUEST, POLICY_VIOLATION = 42, 44


@contextlib.contextmanager
def running(directory, **settings):
    with SecuredBroker(directory, "SASL_PLAINTEXT", **{**SETTINGS, **settings}) as broker, Server(broker.port) as server:
        server.broker = broker
        yield server


@pytest.fixture
def server(tmp_path):
    with running(tmp_path / "broker") as started:
        yield started


def login(server, *acls):
    with server.new_user(*acls) as connection:
        return Login(user=connection.user, password=PASSWORD, mechanism="PLAIN")


def append(connection, name, value=b"v", client_id="test"):
    data = [{"name": name, "partition_data": [{"index": 0, "records": batch(value)}]}]
    return codes(connection.ask("Produce", 9, client_id, acks=-1, timeout_ms=30_000, topic_data=data))


def set_mode(connection, mode):
    resource = {"resource_type": OF_BROKER, "resource_name": "", "configs": [{"name": "authorizer.mode", "value": mode}]}
    return codes(connection.ask("IncrementalAlterConfigs", 1, resources=[resource]))


def audit_line(broker, *parts):
    """Waits for a line of the audit log with all these texts."""
    def lines():
        return [line for line in broker.log().splitlines() if "norn_broker::audit" in line and all(part in line for part in parts)]

    wait_for(lines)
    return lines()[0]


def test_a_producer_is_denied_until_it_may_write(server):
    server.topic("written")
    user = login(server, topic(DESCRIBE, "written"))

    def produce(**settings):
        errors = []
        producer = Producer({**server.broker.librdkafka(user), **settings})
        producer.produce("written", b"v", on_delivery=lambda error, _: errors.append(error and error.code()))
        assert producer.flush(TIMEOUT_S) == 0
        return errors

    assert produce() == [KafkaError.TOPIC_AUTHORIZATION_FAILED]
    server.grant(user.user, topic(WRITE, "written"))
    assert produce(**{"enable.idempotence": True}) == [None]
    latest = [{"name": "written", "partitions": [{"partition_index": 0, "timestamp": -1}]}]
    assert server.admin.ask("ListOffsets", 1, replica_id=-1, topics=latest)["topics"][0]["partitions"][0]["offset"] == 1


def test_a_consumer_needs_its_group_and_its_topic(server):
    server.topic("consumed")
    assert not append(server.admin, "consumed", b"secret")
    user = login(server, topic(DESCRIBE, "consumed"))

    def first():
        """The first value that a member gets and commits, or its error."""
        settings = {**server.broker.librdkafka(user), "group.id": "consumers", "auto.offset.reset": "earliest"}
        with contextlib.closing(Consumer(settings)) as consumer:
            consumer.subscribe(["consumed"])
            message = consumer.poll(TIMEOUT_S)
            if message.error():
                return message.error().code()
            assert consumer.commit(message, asynchronous=False)[0].error is None
            return message.value()

    assert first() == KafkaError.GROUP_AUTHORIZATION_FAILED
    server.grant(user.user, Acl(READ, GROUP, "consumers"))
    assert first() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    with contextlib.closing(kafka.KafkaConsumer(bootstrap_servers=server.broker.bootstrap, auto_offset_reset="earliest",
                                                **user.kafka_python())) as consumer:
        consumer.assign([kafka.TopicPartition("consumed", 0)])
        with pytest.raises(kafka.errors.TopicAuthorizationFailedError):
            wait_for(lambda: consumer.poll(100))
    server.grant(user.user, topic(READ, "consumed"))
    assert first() == b"secret"


def test_a_transaction_needs_its_id_and_commits_with_the_least_grants(server):
    for name in ("input", "output"):
        server.topic(name)
    user = login(server, topic(READ, "input"), topic(WRITE, "output"), Acl(READ, GROUP, "copiers"))
    settings = {**server.broker.librdkafka(user), "transactional.id": "copier-1"}
    with pytest.raises(KafkaException) as denied:
        Producer(settings).init_transactions(TIMEOUT_S)
    assert denied.value.args[0].code() == KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    server.grant(user.user, Acl(WRITE, TRANSACTIONAL_ID, "copier-", pattern=PREFIXED))
    producer = Producer(settings)
    with contextlib.closing(Consumer({**server.broker.librdkafka(user), "group.id": "copiers"})) as consumer:
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        producer.produce("output", b"copied")
        producer.send_offsets_to_transaction([TopicPartition("input", 0, 5)], consumer.consumer_group_metadata(), TIMEOUT_S)
        producer.commit_transaction(TIMEOUT_S)
        wait_for(lambda: consumer.committed([TopicPartition("input", 0)], TIMEOUT_S)[0].offset == 5)


@pytest.mark.parametrize("version", [12, 16])
def test_a_revocation_ends_the_long_poll_of_a_session_and_a_grant_resumes_it(server, version):
    name = f"polled-{version}"
    topic_id = server.topic(name)
    with server.new_user(topic(READ, name)) as user:
        opened = user.ask("Fetch", version, **fetch(version, topic_id, name, session_epoch=0))
        assert opened["session_id"] and not codes(opened)

        def poll(epoch):
            """It names no partition, and waits longer than the socket does."""
            fields = {"topics": [], "session_id": opened["session_id"], "session_epoch": epoch, "max_wait_ms": 600_000}
            user.send("Fetch", version, **fetch(version, topic_id, **fields))

        def outcome():
            partition = user.receive("Fetch", version)["responses"][0]["partitions"][0]
            return partition["error_code"], b"secret" in bytes(partition["records"] or b"")

        poll(1)
        server.revoke(user.user)
        assert outcome() == (TOPIC_DENIED, False)
        assert not append(server.admin, name, b"secret")
        assert codes(user.ask("Fetch", version, **fetch(version, topic_id, name))) == {TOPIC_DENIED}
        poll(2)
        server.grant(user.user, topic(READ, name))
        assert outcome() == (0, True)


def test_a_check_names_the_deciding_acl(server):
    user = login(server, Acl(ALL, TOPIC, "pay", pattern=PREFIXED), topic(WRITE, "payroll")._replace(host="192.0.2.1").denied()).user

    def check(name, host="127.0.0.1", principal=f"User:{user}"):
        found = server.admin.command("check_acl", principal=principal, host=host, operation="Write", resource_type="Topic", name=name)
        reason = found["checked"]["reason"]
        return found["checked"]["allowed"], reason["acl"]["name"] if isinstance(reason, dict) else reason

    assert check("payroll") == (True, "pay") and check("payroll", "192.0.2.1") == (False, "payroll")
    assert check("payroll", principal="User:other") == (False, "no_matching_acl")
    assert check("without-acls") == (False, "no_acl_for_resource") and check("payroll", principal="User:admin") == (True, "super_user")


def test_the_audit_log_has_logins_denials_and_changes_and_no_forged_line(server):
    broker, forged = server.broker, "\nINFO forged"
    denials = broker.metric("norn_authorization_denials_total")
    with server.new_user(Acl(READ, GROUP, f"logged{forged}")) as user:
        for _ in range(50):
            assert append(user, f"logged{forged}", client_id=f"client{forged}") == {TOPIC_DENIED}
        server.revoke(user.user)
    wait_for(lambda: broker.metric("norn_authorization_denials_total") >= denials + 50)
    principal = f"User:{user.user}"
    audit_line(broker, "login", f'"{principal}"', "PLAIN")
    audit_line(broker, "denied", f'"{principal}"', "WRITE", "TOPIC", r"logged\nINFO forged", "Produce", r"client\nINFO forged")
    for change in ("created the ACL", "deleted the ACL"):
        audit_line(broker, "security change", "User:admin", f"{change} ALLOW {principal} from * READ on GROUP:LITERAL:logged")
    assert forged not in broker.log() and broker.log().count(r"client\nINFO forged") < 25


def test_a_request_changes_ten_thousand_acls_and_no_more(tmp_path):
    creations = [topic(READ, f"many-{number}").creation("many") for number in range(10_001)]
    with running(tmp_path) as server:
        assert codes(server.admin.ask("CreateAcls", 3, creations=creations)) == {POLICY_VIOLATION}
        assert not codes(server.admin.ask("CreateAcls", 3, creations=creations[1:]))
        assert server.count_acls("many") == 10_000
        wait_for(lambda: server.broker.metric("norn_acls") == 10_000)
        assert codes(server.admin.ask("DeleteAcls", 3, filters=[acl_filter(principal_filter="User:many")] * 2)) == {INVALID_REQUEST}
        server.revoke("many")


def test_audit_mode_only_logs_denials_but_guards_users_acls_and_itself(tmp_path):
    with running(tmp_path, authorizer__mode="audit") as server:
        broker, nobody = server.broker, server.user()
        server.topic("t")
        assert not append(nobody, "t") and not codes(nobody.ask("Fetch", 12, **fetch(12, None)))
        audit_line(broker, "would be denied", f'"User:{nobody.user}"', "WRITE", "TOPIC")
        wait_for(lambda: broker.metric("norn_authorization_audited_denials_total") == 2 and broker.metric("norn_authorizer_auditing") == 1)
        assert codes(nobody.ask("CreateAcls", 3, creations=[Acl(ALL).creation(nobody.user)])) == {CLUSTER_DENIED}
        assert codes(nobody.ask("DeleteAcls", 3, filters=[acl_filter()])) == {CLUSTER_DENIED}
        assert codes(nobody.ask("AlterUserScramCredentials", 0, deletions=[{"name": "admin", "mechanism": 1}])) == {CLUSTER_DENIED}
        for user in (nobody, server.user(Acl(ALTER)), server.user(Acl(ALTER_CONFIGS))):
            assert set_mode(user, "enforce") == {CLUSTER_DENIED}
        assert not set_mode(server.user(Acl(ALTER), Acl(ALTER_CONFIGS)), "enforce")
        audit_line(broker, "security change", "set authorizer.mode=enforce")
        replacement = [{"resource_type": OF_BROKER, "resource_name": ""}]
        assert not codes(server.user(Acl(ALTER_CONFIGS)).ask("AlterConfigs", 2, resources=replacement))
        assert append(nobody, "t") == {TOPIC_DENIED}
        wait_for(lambda: broker.metric("norn_authorizer_enforcing") == 1)


def test_acls_hold_from_the_first_request_after_a_restart(tmp_path):
    with running(tmp_path, allow__everyone__if__no__acl__found="true", internal__metadata__snapshot__entries=5) as server:
        for name in ("open", "guarded"):
            server.topic(name)
        owner, other = login(server, topic(WRITE, "guarded")).user, login(server).user
        for number in range(6):
            server.grant(owner, Acl(READ, GROUP, str(number)))
        server.broker.kill()
        server.broker.launch()
        wait_for(server.broker.answers)
        with Connection(server.port, owner) as allowed, Connection(server.port, other) as denied:
            assert append(denied, "guarded") == {TOPIC_DENIED}
            wait_for(lambda: not append(denied, "open") and not append(allowed, "guarded"))


@pytest.mark.timed
def test_a_grant_holds_on_all_brokers_at_once_and_none_stays_open(tmp_path):
    nodes = Cluster(3, tmp_path, **SETTINGS, **OPEN_PEER_PORT).nodes
    del nodes[2].settings["authorizer.class.name"]
    with contextlib.ExitStack() as stack:
        for node in nodes:
            node.settings |= {"listeners": f"SASL_PLAINTEXT://{node.bootstrap}", "super.users": "User:admin"}
            stack.push(node).launch()
        for node in nodes:
            node.wait_until_ready()
        admins, users = ([stack.enter_context(Connection(node.port, user)) for node in nodes] for user in ("admin", "u0"))

        def describes(node, name):
            return TOPIC_DENIED not in codes(users[node].ask("Metadata", 12, topics=[{"name": name}], allow_auto_topic_creation=False))

        wait_for(lambda: not any(describes(node, "t") for node in range(3)))
        late = 0
        for number in range(30):
            assert not codes(admins[number % 3].ask("CreateAcls", 3, creations=[topic(READ, f"t{number}").creation("u0")]))
            asked = time.monotonic()
            # A broker waits only a second for the quorum, and not at all during an election. A loaded machine may cause both.
            late += not describes((number + 1) % 3, f"t{number}") and time.monotonic() - asked < 1
        assert late <= 2
        nodes[2].stop()
        assert nodes[2].launch().wait(TIMEOUT_S) != 0 and "needs authorizer.class.name" in nodes[2].log(), nodes[2].log()


@pytest.mark.kafka_tools
def test_kafkas_tool_adds_lists_and_removes(server, tmp_path):
    config = Login(user="admin", password=PASSWORD, mechanism="PLAIN").write(tmp_path / "admin.properties")

    def tool(*args):
        return kafka_tool("org.apache.kafka.tools.AclCommand", server.broker.bootstrap, "--command-config", config, *args).stdout

    server.topic("tool-1")
    with server.new_user() as user:
        grant = ("--allow-principal", f"User:{user.user}", "--producer", "--topic", "tool-", "--resource-pattern-type", "prefixed")
        tool("--add", *grant)
        assert not append(user, "tool-1")
        listed = tool("--list", "--topic", "tool-1", "--resource-pattern-type", "match")
        assert "name=tool-, patternType=PREFIXED" in listed
        assert f"principal=User:{user.user}, host=*, operation=WRITE, permissionType=ALLOW" in listed
        tool("--remove", "--force", *grant)
        assert append(user, "tool-1") == {TOPIC_DENIED} and server.count_acls(user.user) == 0
