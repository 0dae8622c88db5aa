"""Nodes that have only the variables of Apache's, Confluent's or Bitnami's image. Each container is an address of the loopback network."""

import re
import shutil
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import yaml
from broker import Broker, admin_of, norn, start
from certificates import Authority, write_private
from commands import Commands
from logins import PLAIN_MODULE, Login, jaas
from profiles import TIMEOUTS

CLUSTER_ID = "q7Zt0cXbR1mYw3LkP9sVdA"


@contextmanager
def containers(directory, network, environments):
    """Runs kafka-1, kafka-2 and so on at the addresses 127.0.`network`.N, each in a directory of its own."""
    nodes = []
    with ExitStack() as stack:
        for number, environment in enumerate(environments, 1):
            node = stack.push(Broker(directory / str(number)))
            node.settings = {}
            node.profile = TIMEOUTS
            for name, value in {"KAFKA_LOG_DIRS": "/var/lib/kafka/data", **environment}.items():
                named = re.sub(r"://(0\.0\.0\.0)?:", f"://kafka-{number}:", str(value))
                node.env[name] = re.sub(r"kafka-(\d):", rf"127.0.{network}.\1:", named).replace("/var/lib/kafka", str(node.directory))
            nodes.append(node)
        start(*nodes)
        yield nodes


def unused(node):
    node.wait_for_log("takes no settings from")
    return [name for name in re.search(r"takes no settings from (.*?):", node.log())[1].split(", ") if name in node.env]


def metadata_after_a_record(bootstrap):
    cli = Commands(bootstrap)
    cli.done("topic", "produce", "orders", input="one\n")
    assert cli.values("orders") == ["one"]
    return cli.admin.list_topics(timeout=60)


def can_log_in(directory, bootstrap, login):
    return norn("topic", "list", "-b", bootstrap, "--command-config", login.write(directory / "client")).returncode == 0


def test_a_compose_file_for_apache_kafka_starts_three_nodes(tmp_path):
    services = yaml.safe_load(Path(__file__).with_name("kafka-compose.yml").read_text())["services"].values()
    with containers(tmp_path, 20, [service["environment"] for service in services]) as nodes:
        metadata = metadata_after_a_record("127.0.20.1:9091")
        assert metadata.cluster_id == CLUSTER_ID
        assert [sorted(partition.replicas) for partition in metadata.topics["orders"].partitions.values()] == [[1, 2, 3]] * 4
        assert all(unused(node) == ["KAFKA_HEAP_OPTS"] and (node.directory / "data/meta.properties").exists() for node in nodes)
        assert nodes[0].stop() == 0
        assert Commands("127.0.20.2:9091").consumed("orders") == ["one"]


def test_confluents_variables_start_a_dedicated_controller_and_its_brokers(tmp_path):
    foreign = {"KAFKA_CONFLUENT_LICENSE_TOPIC_REPLICATION_FACTOR": 1, "KAFKA_JMX_PORT": 9101,
               "KAFKA_METRIC_REPORTERS": "io.confluent.metrics.reporter.ConfluentMetricsReporter"}
    of_kubernetes = {"KAFKA_PORT": "tcp://127.0.21.9:9092", "KAFKA_PORT_9092_TCP_PORT": 9092, "KAFKA_HTTP_PORT": "tcp://127.0.21.9:80"}
    shared = {"CLUSTER_ID": CLUSTER_ID, "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@kafka-1:9093", "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
              "KAFKA_INTER_BROKER_LISTENER_NAME": "PLAINTEXT", **foreign, **of_kubernetes}
    roles = [("controller", "CONTROLLER://:9093"), ("broker", "PLAINTEXT://:9092"), ("broker", "PLAINTEXT://:9092")]
    environments = [shared | {"KAFKA_NODE_ID": number, "KAFKA_PROCESS_ROLES": role, "KAFKA_LISTENERS": listeners}
                    for number, (role, listeners) in enumerate(roles, 1)]
    with containers(tmp_path, 21, environments) as nodes:
        metadata = metadata_after_a_record("127.0.21.2:9092")
        assert (metadata.cluster_id, sorted(metadata.brokers)) == (CLUSTER_ID, [2, 3])
        assert unused(nodes[1]) == list(foreign)


@pytest.mark.parametrize(("network", "quorum"), [
    (22, {"KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": "0@kafka-1:9093,1@kafka-2:9093,2@kafka-3:9093"}),
    (23, {"KAFKA_CFG_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": "kafka-1:9093,kafka-2:9093,kafka-3:9093",
          "KAFKA_INITIAL_CONTROLLERS": ",".join(f"{n}@kafka-{n + 1}:9093:{n}AAAAAAAAAAAAAAAAAAAAA" for n in range(3))}),
], ids=["static", "dynamic"])
def test_bitnamis_variables_start_three_nodes(tmp_path, network, quorum):
    shared = {"KAFKA_KRAFT_CLUSTER_ID": CLUSTER_ID, "KAFKA_ENABLE_KRAFT": "yes", "ALLOW_PLAINTEXT_LISTENER": "yes", **quorum,
              "KAFKA_CFG_PROCESS_ROLES": "controller,broker", "KAFKA_CFG_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
              "KAFKA_CFG_LISTENERS": "PLAINTEXT://:9092,CONTROLLER://:9093", "KAFKA_CFG_ADVERTISED_LISTENERS": "PLAINTEXT://:9092",
              "KAFKA_CFG_NUM_PARTITIONS": 5, "NORN_NUM_PARTITIONS": 2}
    with containers(tmp_path, network, [shared | {"KAFKA_CFG_NODE_ID": number} for number in range(3)]) as nodes:
        metadata = metadata_after_a_record(f"127.0.{network}.1:9092")
        assert (metadata.cluster_id, sorted(metadata.brokers), len(metadata.topics["orders"].partitions)) == (CLUSTER_ID, [0, 1, 2], 2)
        assert unused(nodes[0]) == ["KAFKA_CFG_NUM_PARTITIONS", "KAFKA_ENABLE_KRAFT"]


def test_apaches_key_store_and_jaas_file_secure_a_node(tmp_path):
    authority = Authority(tmp_path / "keys")
    users = write_private(tmp_path / "jaas.conf", f"KafkaServer {{ {jaas(PLAIN_MODULE, {'user_alice': 'right'})} }};")
    environment = {
        "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@kafka-1:9093", "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_LISTENERS": "SASL_SSL://:9092,CONTROLLER://:9093", "KAFKA_INTER_BROKER_LISTENER_NAME": "SASL_SSL",
        "KAFKA_SSL_KEYSTORE_FILENAME": authority.issue("node", hosts=["IP:127.0.24.1"]).pkcs12("hunter2"),
        "KAFKA_SSL_KEYSTORE_CREDENTIALS": write_private(tmp_path / "credentials", "hunter2\n"),
        "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN", "KAFKA_OPTS": f"-Djava.security.auth.login.config={users}",
    }
    with containers(tmp_path, 24, [environment]):
        logins = [Login(authority.certificate, None, "alice", password, "PLAIN") for password in ("right", "wrong")]
        assert [can_log_in(tmp_path, "127.0.24.1:9092", login) for login in logins] == [True, False]


def test_bitnamis_certificates_and_users_secure_a_node(tmp_path):
    authority = Authority(tmp_path / "keys")
    identity, ca = authority.issue("node", hosts=["IP:127.0.25.1"]), authority.certificate
    for name, path in {"keystore.key": identity.key, "keystore.pem": identity.certificate, "truststore.pem": ca}.items():
        shutil.copy(path, tmp_path / f"kafka.{name}")
    environment = {
        "KAFKA_CFG_CONTROLLER_QUORUM_VOTERS": "1@kafka-1:9093", "KAFKA_CFG_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CFG_LISTENERS": "CLIENT://:9092,CONTROLLER://:9093,MUTUAL://:9094", "KAFKA_CFG_INTER_BROKER_LISTENER_NAME": "CLIENT",
        "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": "CLIENT:SASL_SSL,CONTROLLER:SASL_PLAINTEXT,MUTUAL:SSL",
        "KAFKA_TLS_TYPE": "PEM", "KAFKA_CERTS_DIR": tmp_path, "KAFKA_CONTROLLER_PASSWORD": "hunter3",
        "KAFKA_CLIENT_USERS": "alice,bob", "KAFKA_CLIENT_PASSWORDS": 'hunter1,hunter"2',
    }
    with containers(tmp_path, 25, [environment]) as [node]:
        for port, login, is_admitted in [
            (9092, Login(ca, None, "alice", "hunter1"), True), (9092, Login(ca, None, "bob", 'hunter"2', "SCRAM-SHA-512"), True),
            (9092, Login(ca, None, "bob", 'hunter"2', "PLAIN"), True), (9092, Login(ca, None, "user", "bitnami", "PLAIN"), False),
            (9094, Login(ca, authority.issue("client")), True), (9094, Login(ca), False),
        ]:
            assert can_log_in(tmp_path, f"127.0.25.1:{port}", login) == is_admitted, login
        assert unused(node) == ["KAFKA_CONTROLLER_PASSWORD"] and "hunter" not in node.log()


def test_an_existing_cluster_keeps_its_id(tmp_path):
    with Broker(tmp_path, {"KAFKA_CLUSTER_ID": "first=="}) as node:
        assert admin_of(node.bootstrap).list_topics(timeout=60).cluster_id == "first=="
        assert node.stop() == 0
    node.env = {"KAFKA_CLUSTER_ID": "second"}
    assert node.launch().wait(60) == 2 and "set cluster.id=first==" in node.log(), node.log()
