"""Files and variables that start Kafka start Norn too, and a start that fails names its real cause."""

import os
import subprocess

import pytest
from broker import NORN, Broker, free_port
from confluent_kafka.admin import AdminClient
from logins import PLAIN_MODULE
from waiting import wait_for

JAAS = "KAFKA_LISTENER_NAME_SASL__PLAINTEXT_PLAIN_SASL_JAAS_CONFIG"


def refusal(node):
    with pytest.raises(AssertionError, match="ended at start with 2"), node:
        pass
    return node.log()


def with_file(node, *lines):
    file = node.directory / "server.properties"
    file.write_text("\r\n".join(lines), encoding="utf-8-sig")
    node.env["NORN_CONFIG"] = str(file)
    return node


@pytest.mark.parametrize("variables", [
    {JAAS: f'{PLAIN_MODULE} required \\\n  user_bob="other" \\\n  user_alice="s3cret";\n'},
    {"KAFKA_CLIENT_USERS": "alice", "KAFKA_CLIENT_PASSWORDS": "s3cret",
     "KAFKA_OPTS": "-Djava.security.auth.login.config=/opt/bitnami/kafka/config/kafka_jaas.conf"},
], ids=["continued-lines", "unmounted-file"])
def test_the_users_of_a_compose_file_log_in(tmp_path, variables):
    node = Broker(tmp_path)
    node.env = {"KAFKA_CFG_LISTENERS": "SASL_" + node.settings.pop("listeners"), **variables}
    with node:
        admin = AdminClient({"bootstrap.servers": node.bootstrap, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
                             "sasl.username": "alice", "sasl.password": "s3cret"})
        assert list(admin.list_topics(timeout=60).brokers) == [1]


def test_a_name_that_no_kafka_knows_and_an_unused_provider_do_not_stop_the_start(tmp_path):
    provider = ["config.providers=secrets", "config.providers.secrets.class=io.strimzi.kafka.KubernetesSecretConfigProvider"]
    with with_file(Broker(tmp_path, {"KAFKA_SSL_ENABLED_MECHANISMS": "PLAIN"}), *provider) as node:
        node.wait_for_log("KAFKA_SSL_ENABLED_MECHANISMS")
    assert "no Java classes" in refusal(with_file(node, *provider, "broker.rack=${secrets:kafka/node:rack}"))


@pytest.mark.parametrize("protocols", ["PLAINTEXT:PLAINTEXT", "PLAINTEXT:PLAINTEXT,QUORUM:PLAINTEXT"])
def test_a_missing_name_of_the_controllers_listener_is_advised(tmp_path, protocols):
    address = f"127.0.0.1:{free_port()}"
    node = Broker(tmp_path, controller__quorum__voters=f"1@{address}", listener__security__protocol__map=protocols)
    node.settings["listeners"] += f",QUORUM://{address}"
    assert "set controller.listener.names=QUORUM" in refusal(node)


def test_a_file_from_the_time_of_zookeeper_starts_a_node_at_its_address(tmp_path):
    node = Broker(tmp_path)
    del node.settings["listeners"]
    removed = {"zookeeper.connect": "127.0.0.1:1", "zookeeper.ssl.keystore.password": "s3cret", "inter.broker.protocol.version": "2.8",
               "controlled.shutdown.max.retries": 3, "host.name": "127.0.0.1", "port": node.port, "advertised.host.name": "localhost"}
    with with_file(node, "broker.id=0", *(f"{name}={value}" for name, value in removed.items())):
        admin = AdminClient({"bootstrap.servers": node.bootstrap})
        broker = admin.list_topics(timeout=60).brokers[0]
        assert (broker.host, broker.port) == ("localhost", node.port)
        wait_for(lambda: node.log().count("removed in Kafka 4") >= len(removed))
    assert node.log().count("removed in Kafka 4") == len(removed) and "s3cret" not in node.log()


def test_one_of_several_brokers_with_zookeeper_does_not_start_alone(tmp_path):
    assert "set controller.quorum.voters" in refusal(with_file(Broker(tmp_path), "broker.id=2", "zookeeper.connect=127.0.0.1:1"))


def test_a_directory_that_the_node_may_not_write_names_its_owner_and_the_user(tmp_path):
    node = Broker(tmp_path)
    node.data.mkdir(mode=0o555)
    user = os.getuid()
    without_privileges = ["setpriv", "--bounding-set=-dac_override", "--inh-caps=-all"] if user == 0 else []
    ended = subprocess.run([*without_privileges, NORN, "serve", *node.flags()], capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 1
    assert f"{node.data} belongs to user {user} and has mode 555, and this node runs as user {user}" in ended.stderr, ended.stderr
