"""Real clients log in with SASL, and users are kept in the metadata."""

import base64
import json
import stat
import struct
import subprocess
import time
from dataclasses import replace

import pytest
from broker import JAVA_JAR, norn
from cluster import free_port
from commands import kafka_tool
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaConsumer, KafkaProducer
from kafka import TopicPartition as PythonPartition
from sasl_clients import HANDSHAKE, METADATA, SCRAM, TIMEOUT, Bare, delete_user, login_error, set_password, string, total
from secured import MECHANISMS, Security
from secured_broker import SecuredBroker, SecuredCluster
from waiting import wait_for

PASSWORD = 'al1ce s3cret, "é"='
JAAS_PASSWORD = "j44s-s3cret"
COUNTER = "kafka_server_socketservermetrics_{}_total"
FAILED = 58
# Clients renew in the last tenth of a session, which must outlast their pauses on a busy machine.
RENEWED_MS = 2000


@pytest.fixture
def node(tmp_path):
    """Its listeners are SASL_SSL, BARE without TLS, RENEWED with short sessions, and MUTUAL with certificates instead of SASL."""
    broker = SecuredBroker(tmp_path / "sasl", authorizer=False)
    broker.ports = {"SASL_SSL": broker.port, "BARE": free_port(), "RENEWED": free_port(), "MUTUAL": free_port()}
    broker.settings |= {
        "listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in broker.ports.items()),
        "listener.security.protocol.map": "SASL_SSL:SASL_SSL,BARE:SASL_PLAINTEXT,RENEWED:SASL_PLAINTEXT,MUTUAL:SSL",
        "listener.name.mutual.ssl.client.auth": "required",
        "listener.name.renewed.connections.max.reauth.ms": RENEWED_MS,
        "listener.name.bare.plain.sasl.jaas.config":
            f'org.apache.kafka.common.security.plain.PlainLoginModule required user_jaas="{JAAS_PASSWORD}";',
    }
    with broker:
        broker.administrator = broker.admin()
        set_password(broker.administrator, "alice", PASSWORD)
        yield broker
        for secret in ["panicked", "s3cret", broker.security.password]:
            assert secret not in broker.log()


def address(node, listener):
    return f"127.0.0.1:{node.ports[listener]}"


def alice(node, mechanism, listener="SASL_SSL"):
    login = node.security.login("alice", PASSWORD, mechanism)
    return login if listener == "SASL_SSL" else replace(login, ca=None)


def create(node, topic):
    node.administrator.create_topics([NewTopic(topic, 1)])[topic].result(TIMEOUT)
    return topic


def read(settings, topic, count):
    consumer = Consumer({**settings, "group.id": topic, "enable.auto.commit": False, "fetch.wait.max.ms": 20})
    consumer.assign([TopicPartition(topic, 0, 0)])
    values = [message.value() for message in consumer.consume(count, TIMEOUT)]
    consumer.close()
    return values


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_librdkafka_logs_in_only_with_the_right_password(node, mechanism):
    login, topic = alice(node, mechanism), create(node, f"librdkafka-{mechanism}")
    producer = Producer(node.librdkafka(login))
    producer.produce(topic, b"hello")
    assert producer.flush(TIMEOUT) == 0
    assert read(node.librdkafka(login), topic, 1) == [b"hello"]
    for wrong in [replace(login, password="wrong"), replace(login, user="nobody")]:
        assert "Authentication failed" in login_error(node.bootstrap, wrong)


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_kafka_python_logs_in(node, mechanism):
    settings, topic = {"bootstrap_servers": node.bootstrap, **alice(node, mechanism).kafka_python()}, create(node, f"python-{mechanism}")
    producer = KafkaProducer(**settings)
    producer.send(topic, b"hello").get(TIMEOUT)
    producer.close()
    consumer = KafkaConsumer(**settings, auto_offset_reset="earliest", fetch_max_wait_ms=20, consumer_timeout_ms=TIMEOUT * 1000)
    consumer.assign([PythonPartition(topic, 0)])
    assert next(consumer).value == b"hello"
    consumer.close()


def test_java_logs_in_with_each_mechanism_and_a_certificate_and_renews_its_sessions(node, tmp_path):
    refused = "SaslAuthenticationException"
    cases = {mechanism: ("SASL_SSL", alice(node, mechanism), "ok") for mechanism in MECHANISMS}
    cases |= {f"wrong-{name}": ("BARE", replace(alice(node, name, "BARE"), password="wrong"), refused) for name in MECHANISMS}
    cases["jaas"] = ("BARE", replace(alice(node, "PLAIN", "BARE"), user="jaas", password=JAAS_PASSWORD), "ok")
    cases["jaas-elsewhere"] = ("SASL_SSL", node.security.login("jaas", JAAS_PASSWORD, "PLAIN"), refused)
    cases["certificate"] = ("MUTUAL", node.security.certified(node.security.ca.issue("carol")), "ok")
    cases["renewed"] = ("RENEWED", alice(node, "SCRAM-SHA-512", "RENEWED"), "ok")
    files = [
        login.write(tmp_path / name, {"bootstrap.servers": address(node, listener), "test.renewals": str(int(name == "renewed"))})
        for name, (listener, login, _) in cases.items()
    ]
    java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{JAVA_JAR}:{JAVA_JAR.parent}/libs/*", "norn.Logins"]
    ran = subprocess.run([*java, create(node, "java"), *files], capture_output=True, text=True, timeout=300, check=False)
    assert ran.stdout.splitlines() == [f"{name} {outcome}" for name, (_, _, outcome) in cases.items()], ran.stderr
    node.wait_for_log("User:CN=carol")


@pytest.mark.timed
def test_sessions_are_renewed_under_load_and_no_record_is_lost_or_repeated(node):
    settings = {"bootstrap.servers": address(node, "RENEWED"), "log_level": 0, **alice(node, "SCRAM-SHA-256", "RENEWED").librdkafka()}
    topic, errors, values = create(node, "renewed"), [], []
    producer = Producer({**settings, "enable.idempotence": True, "linger.ms": 0})
    goal = total(node, COUNTER.format("successful_reauthentication")) + 2
    failed = total(node, COUNTER.format("failed_reauthentication"))

    def produce_until_renewed():
        for _ in range(20):
            values.append(str(len(values)).encode())
            producer.produce(topic, values[-1], on_delivery=lambda error, _: errors.append(error))
            producer.poll(0.001)
        return total(node, COUNTER.format("successful_reauthentication")) >= goal

    wait_for(produce_until_renewed)
    assert producer.flush(TIMEOUT) == 0
    assert errors == [None] * len(values)
    assert read(node.librdkafka(), topic, len(values)) == values
    assert total(node, COUNTER.format("failed_reauthentication")) == failed


def test_a_request_after_the_end_of_a_session_closes_the_connection_unless_it_renews_it(node):
    expired = total(node, COUNTER.format("expired_connections_killed"))
    with Bare(node.ports["RENEWED"]) as late, Bare(node.ports["RENEWED"]) as other, Bare(node.ports["RENEWED"]) as renewing:
        assert [client.log_in("alice", PASSWORD) for client in (late, other, renewing)] == [0, 0, 0]
        time.sleep(RENEWED_MS / 1000)
        assert not late.is_served()
        assert other.log_in("admin", node.security.password) == FAILED and other.receive() is None
        assert renewing.log_in("alice", PASSWORD) == 0
    wait_for(lambda: total(node, COUNTER.format("expired_connections_killed")) > expired)


def test_nothing_is_served_before_a_login_or_after_a_failed_one(node):
    port, failed = node.ports["BARE"], total(node, COUNTER.format("failed_authentication"), "BARE")
    with Bare(port) as anonymous, Bare(port) as wrong, Bare(port) as kerberos, Bare(port) as large:
        assert not anonymous.is_served()
        began = time.monotonic()
        assert wrong.log_in("x\nforged line", "wrong") == FAILED and time.monotonic() - began >= 0.1
        assert wrong.receive() is None
        names = b"".join(map(string, MECHANISMS))
        assert kerberos.ask(HANDSHAKE, 1, string("GSSAPI")) == struct.pack(">hi", 33, len(MECHANISMS)) + names
        large.socket.sendall(struct.pack(">i", 524289))
        assert large.receive() is None
    wait_for(lambda: total(node, COUNTER.format("failed_authentication"), "BARE") >= failed + 4)
    node.wait_for_log("sasl.server.max.receive.size")
    assert "\nforged line" not in node.log()


def test_an_old_client_logs_in_with_bare_frames_and_may_send_its_first_request_with_them(node):
    with Bare(node.ports["BARE"]) as client:
        handshake, metadata = Bare.request(HANDSHAKE, 0, string("PLAIN")), Bare.request(METADATA, 1, struct.pack(">i", 0))
        client.send(handshake, f"\0jaas\0{JAAS_PASSWORD}".encode(), metadata)
        assert client.receive()[4:6] == b"\0\0"
        assert client.receive() == b""
        assert b"127.0.0.1" in client.receive()


def test_deleting_a_user_closes_its_connections_and_a_new_password_does_not(node):
    admin, port = node.administrator, node.ports["BARE"]
    set_password(admin, "bob", "first")
    with Bare(port) as bob, Bare(port) as outdated, Bare(port) as bystander, Bare(port) as deleted:
        assert (bob.log_in("bob", "first"), bystander.log_in("alice", PASSWORD)) == (0, 0)
        set_password(admin, "bob", "second")
        assert bob.is_served() and outdated.log_in("bob", "first") == FAILED
        delete_user(admin, "bob")
        assert bob.receive() is None
        assert bystander.is_served() and deleted.log_in("bob", "second") == FAILED
    wait_for(lambda: total(node, "norn_login_disconnects_total", "user_deleted") == 1)


def test_plain_accepts_no_password_that_was_replaced(tmp_path):
    def admitted(user, port):
        codes = {}
        for password in ("old", "new"):
            with Bare(port) as client:
                codes[password] = client.log_in(user, password)
        return [password for password, code in codes.items() if code == 0]

    broker, strong = SecuredBroker(tmp_path, "SASL_PLAINTEXT", authorizer=False, plain_users={"listed": "new"}), free_port()
    broker.settings |= {
        "listeners": f"SASL_PLAINTEXT://127.0.0.1:{broker.port},STRONG://127.0.0.1:{strong}",
        "listener.security.protocol.map": "SASL_PLAINTEXT:SASL_PLAINTEXT,STRONG:SASL_PLAINTEXT",
        "listener.name.strong.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
    }
    with broker:
        admin = broker.admin()
        set_password(admin, "listed", "old")
        assert admitted("listed", broker.port) == ["new"]

        set_password(admin, "bob", "old")
        set_password(admin, "bob", "new", ["SCRAM-SHA-512"])
        assert (admitted("bob", strong), admitted("bob", broker.port)) == (["new"], [])
        broker.wait_for_log("run `norn user set bob`")
        (tmp_path / "password").write_text("new")
        assert broker.norn("user", "set", "bob", "--password-file", tmp_path / "password").returncode == 0
        assert admitted("bob", broker.port) == ["new"]


def test_keys_are_in_no_dump_and_in_no_file_that_others_can_read(node):
    described = node.administrator.describe_user_scram_credentials().result(TIMEOUT)
    infos = described["alice"].scram_credential_infos
    assert [(info.mechanism, info.iterations) for info in infos] == [(code, 4096) for code in SCRAM.values()]
    data = node.data
    dump = norn("metadata", "image", data).stdout
    assert '{"iterations":4096,"mechanism":"SCRAM-SHA-512","name":"alice","serial":4}' in dump
    assert {stat.S_IMODE(path.stat().st_mode) for path in (data / "__cluster_metadata").iterdir()} == {0o600}
    create(node, "private")
    wait_for(lambda: list(data.glob("private-0/*.log")))
    assert [path for path in [*data.glob("private-0"), *data.glob(".journal")] if path.stat().st_mode & stat.S_IRWXO] == []


def test_the_first_user_works_on_each_of_three_nodes_and_stays_deleted(tmp_path):
    security = Security(tmp_path / "keys", "SASL_PLAINTEXT", authorizer=False)

    def codes(user, password):
        for member in cluster.nodes:
            with Bare(member.port) as client:
                yield client.log_in(user, password)

    with SecuredCluster(3, tmp_path, security) as cluster:
        assert list(codes("admin", security.password)) == [0] * 3
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0, **security.admin.librdkafka()})
        set_password(admin, "successor", "next")
        wait_for(lambda: list(codes("successor", "next")) == [0] * 3)
        delete_user(admin, "admin")
        del admin
    with cluster:
        assert list(codes("admin", security.password)) == [FAILED] * 3
        assert list(codes("successor", "next")) == [0] * 3


def test_users_survive_a_recovery_and_are_not_in_its_reports(tmp_path):
    security = Security(tmp_path / "keys", "SASL_PLAINTEXT", authorizer=False)
    with SecuredCluster(3, tmp_path, security) as cluster:
        survivor = cluster.nodes[0]
        assert survivor.stop() == 0
    del survivor.settings["sasl.bootstrap.user"], survivor.settings["sasl.bootstrap.password"]
    recover = ["metadata", "recover", *survivor.flags()]
    report = norn(*recover, "--report").stdout
    chunks = json.loads(report)["metadata"]["state"]
    assert chunks and not any(b"admin" in base64.b64decode(chunk) for chunk in chunks)
    (tmp_path / "report").write_text(report, encoding="utf-16", newline="\r\n")  # as PowerShell redirects it
    recovered = norn(*recover, "--survivor", tmp_path / "report", timeout=TIMEOUT)
    assert recovered.returncode == 0, recovered.stderr
    cluster.nodes = [survivor]
    with cluster, Bare(survivor.port) as client:
        assert client.log_in("admin", security.password) == 0


@pytest.mark.kafka_tools
def test_kafkas_tool_adds_describes_and_deletes_a_user(node):
    def tool(*args):
        common = ["--command-config", node.security.admin_config, "--entity-type", "users"]
        return kafka_tool("kafka.admin.ConfigCommand", node.bootstrap, *common, *args).stdout

    dave = node.security.login("dave", "pw", "SCRAM-SHA-512")
    tool("--entity-name", "dave", "--alter", "--add-config", "SCRAM-SHA-256=[iterations=8192,password=pw],SCRAM-SHA-512=[password=pw]")
    assert "'dave' are SCRAM-SHA-256=iterations=8192, SCRAM-SHA-512=iterations=4096" in tool("--describe")
    assert login_error(node.bootstrap, dave) is None
    tool("--entity-name", "dave", "--alter", "--delete-config", "SCRAM-SHA-512")
    assert login_error(node.bootstrap, dave) is not None
