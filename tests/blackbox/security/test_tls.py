"""TLS on the listeners for clients and on the port for other nodes: real clients, errors, and reloads."""

import os
import socket
import ssl

import confluent_kafka
import kafka
import pytest
from broker import Broker, norn
from certificates import RSA_KEY, Authority, openssl, write_private
from cluster import free_port
from logins import PLAIN_MODULE, Login, jaas
from profiles import AUTO_CREATE
from secured_broker import SecuredBroker
from tls_clients import API_VERSIONS, QUICK_RELOAD, RPC_PREFACE, answer, connect, failed_start, is_served
from waiting import wait_for


def health(node):
    return node.get("/healthz")[1].strip()


@pytest.fixture
def node(tmp_path):
    """A voter with the listeners SSL (with client certificates), OPEN (without, TLS 1.2 only), PLAINTEXT, and CONTROLLER."""
    node = SecuredBroker(tmp_path / "tls", "SSL", authorizer=False, **AUTO_CREATE)
    node.ca = node.security.ca
    node.ports = {"SSL": node.port, **{name: free_port() for name in ("OPEN", "PLAINTEXT", "CONTROLLER")}}
    rsa = node.ca.issue("rsa", algorithm=RSA_KEY)
    node.settings |= {
        "listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in node.ports.items()),
        "listener.security.protocol.map": "SSL:SSL,OPEN:SSL,PLAINTEXT:PLAINTEXT,CONTROLLER:SSL",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": f"1@127.0.0.1:{node.ports['CONTROLLER']}",
        "listener.name.open.ssl.client.auth": "none",
        "listener.name.open.ssl.enabled.protocols": "TLSv1.2",
        "listener.name.open.ssl.keystore.location": "",
        "listener.name.open.ssl.keystore.key": rsa.key.read_text(),
        "listener.name.open.ssl.keystore.certificate.chain": rsa.certificate.read_text(),
    }
    with node:
        yield node
        assert "panicked" not in node.log() and "PRIVATE KEY" not in node.log()


@pytest.mark.parametrize("listener", ["SSL", "OPEN"])
def test_each_client_reads_what_the_other_has_written(node, listener):
    login = Login(node.ca.certificate, node.security.admin_identity if listener == "SSL" else None)
    address, topic = f"127.0.0.1:{node.ports[listener]}", f"records-{listener}"
    # Shorter and longer than a record of TLS, and than the buffer that replaces sendfile.
    values = [os.urandom(length) for length in (1, 20_000, 700_000)]
    settings = {"bootstrap.servers": address, **login.librdkafka()}
    producer = confluent_kafka.Producer(settings)
    for value in values:
        producer.produce(topic, value)
    assert producer.flush(60) == 0
    other = kafka.KafkaProducer(bootstrap_servers=address, **login.kafka_python())
    for value in values:
        other.send(topic, value).get(60)
    other.close()

    consumer, read = confluent_kafka.Consumer({**settings, "group.id": "unused"}), []
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    wait_for(lambda: read.extend(message.value() for message in consumer.consume(6, 0.1)) or len(read) >= 6)
    consumer.close()
    assert read == values * 2
    other = kafka.KafkaConsumer(topic, bootstrap_servers=address, auto_offset_reset="earliest", consumer_timeout_ms=60_000,
                                **login.kafka_python())
    assert [next(other).value for _ in range(6)] == values * 2
    other.close()


def test_a_client_without_a_valid_certificate_is_refused_and_the_log_says_why(node, tmp_path):
    assert is_served(node.port, node.ca, node.security.admin_identity)
    for identity, cause in [
        (None, "presented no certificate"),
        (Authority(tmp_path, "other").issue("stranger"), "is not from a trusted authority"),
        (node.ca.issue("old", days=-1), "has expired"),
        (node.ca.issue("server", usage="serverAuth"), "wrong extended key usage"),
    ]:
        assert not is_served(node.port, node.ca, identity)
        node.wait_for_log(cause)
    wait_for(lambda: node.metric('norn_tls_handshake_failures_total{listener="SSL"}') >= 4)


def test_only_the_enabled_protocols_are_spoken(node):
    assert is_served(node.ports["OPEN"], node.ca, version=ssl.TLSVersion.TLSv1_2)
    assert not is_served(node.ports["OPEN"], node.ca, version=ssl.TLSVersion.TLSv1_3)


def test_the_log_names_a_client_with_the_wrong_transport(node):
    assert answer(socket.create_connection(("127.0.0.1", node.port), 30), API_VERSIONS) == b""
    node.wait_for_log("the peer speaks plaintext, but this port needs TLS")
    assert not is_served(node.ports["PLAINTEXT"], node.ca)
    node.wait_for_log("the peer speaks TLS, but this listener has none")


def test_gauges_count_the_connections_of_each_transport(node):
    plain = 'norn_open_connections{listener="PLAINTEXT",transport="plaintext"}'
    with socket.create_connection(("127.0.0.1", node.ports["PLAINTEXT"]), 30), connect(node.ports["OPEN"], node.ca):
        wait_for(lambda: node.metric(plain) == 1 and node.metric('norn_open_connections{listener="OPEN",transport="tls"}') >= 1)
    wait_for(lambda: node.metric(plain) == 0)


def test_the_port_for_nodes_admits_only_nodes(node, tmp_path):
    port, subject = node.ports["CONTROLLER"], "/CN=norn-node"

    def is_admitted(identity):
        # One byte has the verdict, and then HTTP/2 answers.
        return len(answer(connect(port, node.ca, identity), RPC_PREFACE, 2)) == 2

    assert is_admitted(node.ca.issue("second", subject=subject))
    assert not is_admitted(None)
    assert not is_admitted(Authority(tmp_path, "other").issue("stranger", subject=subject))
    assert not is_admitted(node.ca.issue("client"))
    node.wait_for_log('subject "CN=client" is not an allowed node principal')
    assert answer(socket.create_connection(("127.0.0.1", port), 30), RPC_PREFACE) == b""
    node.wait_for_log("this listener for other nodes needs TLS")


def test_stalled_handshakes_do_not_keep_a_node_out(node):
    port, identity = node.ports["CONTROLLER"], node.ca.issue("third", subject="/CN=norn-node")
    stalled = [socket.create_connection(("127.0.0.1", port), 30) for _ in range(300)]
    try:
        assert len(answer(connect(port, node.ca, identity), RPC_PREFACE, 2)) == 2
    finally:
        for connection in stalled:
            connection.close()


def test_changed_files_serve_new_connections_and_invalid_ones_are_reported(tmp_path):
    node = SecuredBroker(tmp_path, "SSL", authorizer=False, **QUICK_RELOAD)
    ca, client = node.security.ca, node.security.admin_identity
    # As Kubernetes swaps a secret.
    link = tmp_path / "current.pem"

    def swap(target):
        (tmp_path / "next").symlink_to(target)
        (tmp_path / "next").replace(link)

    def served_name():
        with connect(node.port, ca, client) as connection:
            return connection.getpeercert()["subject"][0][0][1]

    swap(ca.issue("first").keystore)
    node.settings["ssl.keystore.location"] = str(link)
    expiry = 'norn_tls_certificate_expiry_timestamp_seconds{listener="SSL"}'
    with node, connect(node.port, ca, client) as earlier:
        first_expiry = node.metric(expiry)
        assert first_expiry == ssl.cert_time_to_seconds(earlier.getpeercert()["notAfter"])
        swap(ca.issue("expired", days=-1).keystore)
        wait_for(lambda: f"{link}: the certificate" in health(node) and "expired on" in health(node))
        wait_for(lambda: served_name() == "first" and node.metric('norn_tls_reload_failing{listener="SSL"}') == 1)
        swap(ca.issue("second", days=1000).keystore)
        wait_for(lambda: served_name() == "second" and health(node) == "ok")
        wait_for(lambda: node.metric(expiry) > first_expiry)
        assert len(answer(earlier, API_VERSIONS)) == 4


def test_a_certificate_is_refused_once_it_is_revoked(tmp_path):
    node = SecuredBroker(tmp_path, "SSL", authorizer=False, ssl__crl__location=tmp_path / "crl.pem", **QUICK_RELOAD)
    ca, client = node.security.ca, node.security.ca.issue("client")
    (tmp_path / "index").touch()
    (tmp_path / "number").write_text("01\n")
    (tmp_path / "ca.cnf").write_text(f"[ca]\ndefault_ca=own\n[own]\ndatabase={tmp_path}/index\ncrlnumber={tmp_path}/number\n"
                                     "default_md=sha256\ndefault_crl_days=30\n")
    signing = ("ca", "-config", tmp_path / "ca.cnf", "-cert", ca.certificate, "-keyfile", ca.key)
    write_private(tmp_path / "crl.pem", openssl(*signing, "-gencrl"))
    with node:
        assert is_served(node.port, ca, client)
        openssl(*signing, "-revoke", client.certificate)
        write_private(tmp_path / "crl.pem", openssl(*signing, "-gencrl"))
        wait_for(lambda: not is_served(node.port, ca, client))
        node.wait_for_log("certificate is revoked")
        assert is_served(node.port, ca, node.security.admin_identity)


@pytest.mark.parametrize(
    ("issue", "cause"),
    [
        ({"days": -1}, "expired on"),
        ({"hosts": ()}, "The CN does not count"),
        ({"usage": "serverAuth"}, "wrong extended key usage"),
        ({"subject": "/CN=client"}, '"CN=client" is not in peer.principals'),
    ],
)
def test_a_node_does_not_start_with_a_certificate_that_the_others_would_refuse(tmp_path, issue, cause):
    node = SecuredBroker(tmp_path, "SSL", controller__quorum__voters=f"1@127.0.0.1:{free_port()},2@127.0.0.1:{free_port()}")
    node.settings |= node.security.node_settings(1, node.bootstrap, peers=True)
    store = node.security.ca.issue("node-1", **{"subject": "/CN=norn-node", **issue}).keystore
    log = failed_start(node)
    assert f"{store}: " in log and cause in log, log


def test_a_join_and_a_recovery_dial_with_tls(tmp_path):
    ca, server = Authority(tmp_path / "keys"), f"127.0.0.1:{free_port()}"

    def new_node(node_id, subject, peer_address):
        node = Broker(tmp_path / str(node_id), node__id=node_id, controller__quorum__bootstrap__servers=server,
                      listener__security__protocol__map="PLAINTEXT:PLAINTEXT,CONTROLLER:SSL", ssl__truststore__location=ca.certificate,
                      ssl__keystore__location=ca.issue(f"node-{node_id}", subject=subject).pkcs12("changeit"),
                      ssl__keystore__password="changeit")
        node.settings["listeners"] += f",CONTROLLER://{peer_address}"
        return node

    with new_node(1, "/CN=node", server):
        second, stranger = new_node(2, "/CN=node", "127.0.0.1:0"), new_node(3, "/CN=client", "127.0.0.1:0")
        with second:
            assert second.stop() == 0
        settings = [word for name, value in second.settings.items() for word in ("--set", f"{name}={value}")]
        assert "node 1 of this cluster is still running" in norn("metadata", "recover", *settings, timeout=60).stderr
        stranger.launch()
        try:
            stranger.wait_for_log('subject "CN=node" is not an allowed node principal')
            assert not stranger.answers(2)
        finally:
            stranger.kill()


def test_a_key_of_another_certificate_is_named(tmp_path):
    node = SecuredBroker(tmp_path, "SSL")
    one, other = node.security.ca.issue("one"), node.security.ca.issue("other")
    node.settings["ssl.keystore.location"] = str(write_private(one.keystore, other.key.read_text() + one.certificate.read_text()))
    assert f"{one.keystore}: the private key does not match" in failed_start(node)


@pytest.mark.parametrize(
    ("controller", "quorum", "has_port"),
    [
        ("PLAINTEXT", "voters=1@localhost:{}", False),
        ("PLAINTEXT", "bootstrap.servers=localhost:{}", False),
        ("SASL_PLAINTEXT", "voters=1@localhost:{}", False),
        ("SASL_SSL", "voters=1@localhost:{}", True),
    ],
)
def test_a_single_node_starts_from_a_secured_file_of_kafka_and_leaves_no_open_port(tmp_path, controller, quorum, has_port):
    ca, node, peer_port = Authority(tmp_path / "keys"), Broker(tmp_path), free_port()
    users = jaas(PLAIN_MODULE, {"username": "admin", "password": "secret", "user_admin": "secret"})
    file = f"""
        process.roles=broker,controller
        node.id=1
        controller.quorum.{quorum.format(peer_port)}
        listeners=SASL_SSL://127.0.0.1:{node.port},CONTROLLER://:{peer_port}
        advertised.listeners=SASL_SSL://127.0.0.1:{node.port},CONTROLLER://localhost:{peer_port}
        inter.broker.listener.name=SASL_SSL
        controller.listener.names=CONTROLLER
        listener.security.protocol.map=CONTROLLER:{controller},SASL_SSL:SASL_SSL
        sasl.enabled.mechanisms=PLAIN
        sasl.mechanism.inter.broker.protocol=PLAIN
        sasl.mechanism.controller.protocol=PLAIN
        listener.name.sasl_ssl.plain.sasl.jaas.config={users}
        listener.name.controller.plain.sasl.jaas.config={users}
        ssl.keystore.location={ca.issue("broker", hosts=("IP:127.0.0.1", "DNS:localhost")).pkcs12("changeit")}
        ssl.keystore.password=changeit
        ssl.key.password=changeit
        ssl.truststore.type=PEM
        ssl.truststore.location={ca.certificate}
        ssl.client.auth=required
        ssl.enabled.protocols=TLSv1.2,TLSv1.1,TLSv1
        ssl.secure.random.implementation=SHA1PRNG
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        super.users=User:admin;User:ANONYMOUS
    """
    node.settings |= dict(line.strip().split("=", 1) for line in file.strip().splitlines())
    with node:
        login = Login(ca.certificate, None, "admin", "secret", "PLAIN")
        assert confluent_kafka.Producer({"bootstrap.servers": node.bootstrap, **login.librdkafka()}).list_topics(timeout=60).brokers
        wait_for(lambda: health(node) == "ok")
        if has_port:
            assert answer(socket.create_connection(("127.0.0.1", peer_port), 30), RPC_PREFACE) == b""
        else:
            node.wait_for_log("CONTROLLER is not opened")
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", peer_port), 30)


def test_a_cluster_does_not_replicate_in_plaintext_against_its_settings(tmp_path):
    node = SecuredBroker(tmp_path, "SSL", controller__quorum__voters=f"1@127.0.0.1:{free_port()},2@127.0.0.1:{free_port()}")
    assert "set CONTROLLER:SSL in listener.security.protocol.map" in failed_start(node)
