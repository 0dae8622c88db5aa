"""A running cluster is secured as the manual says, and then changes its authority, while clients write and read."""

import re
import socket
import ssl
import struct
import threading

import confluent_kafka
import pytest
from broker import norn
from certificates import Authority, write_private
from cluster import free_port
from load import PARTITIONS, QUICK, Load, create_topics
from logins import Login
from secured import AUTHORIZER
from voters import bootstrap, three_voters
from waiting import wait_for

SASL_HANDSHAKE, SASL_AUTHENTICATE, INCREMENTAL_ALTER_CONFIGS, BROKER = 17, 36, 44, 4
ADMIN_PASSWORD, APP_PASSWORD = "first-password", "second-password"
# A restart closes connections, which clients report and then overcome.
DISCONNECTS = {confluent_kafka.KafkaError._TRANSPORT, confluent_kafka.KafkaError._ALL_BROKERS_DOWN}


class Application:
    """Writes to a topic and reads it, until it is stopped."""

    def __init__(self, servers, topic, pause, settings):
        self.errors, self.read, self.stopping = [], {partition: [] for partition in range(PARTITIONS)}, threading.Event()
        settings = {**settings, "error_cb": self.on_error}
        self.load = Load(servers, topic, 300, pause, **{"enable.idempotence": True, "message.timeout.ms": 300_000}, **settings)
        self.consumer = confluent_kafka.Consumer({"bootstrap.servers": servers, "group.id": topic, "enable.auto.commit": False,
                                                  "auto.offset.reset": "error", **QUICK, **settings})
        self.consumer.assign([confluent_kafka.TopicPartition(topic, partition, 0) for partition in self.read])
        self.thread = threading.Thread(target=self.consume, daemon=True)
        self.thread.start()

    def on_error(self, error):
        # librdkafka names the step in which it has lost a connection, which may be the handshake or the login.
        if error.code() not in DISCONNECTS and not re.search("Disconnected|reset by peer|Broken pipe|transport failure|eof", error.str()):
            self.errors.append(error)

    def consume(self):
        while not self.stopping.is_set():
            for message in self.consumer.consume(1000, 0.1):
                if message.error():
                    self.errors.append(message.error())
                else:
                    self.read[message.partition()].append(int(message.value()))

    def stop(self):
        """Checks that each record was acknowledged, and read once and in order."""
        self.load.await_ack()
        self.load.stop()
        wait_for(lambda: self.errors or sum(map(len, self.read.values())) >= len(self.load.acked))
        self.stopping.set()
        self.thread.join()
        self.consumer.close()
        assert not self.errors and self.load.failed == 0
        assert all(values == list(range(len(values))) for values in self.read.values())


def samples(node, name):
    """The values of a metric by their labels."""
    page = node.metrics_page()
    return {labels: float(value) for labels, value in re.findall(rf"^{name}(\S*) (\S+)$", page, re.M)}


def enforce(port, trust):
    """Sets authorizer.mode for the whole cluster, which librdkafka's admin client cannot address."""

    def text(value):
        return struct.pack(">h", len(value)) + value.encode()

    def call(key, version, body):
        request = struct.pack(">hhih", key, version, 0, -1) + body
        connection.sendall(struct.pack(">i", len(request)) + request)
        return responses.read(int.from_bytes(responses.read(4), "big"))[4:]

    context = ssl.create_default_context(cafile=trust)
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 60), server_hostname="localhost") as connection:
        responses, token = connection.makefile("rb"), f"\0admin\0{ADMIN_PASSWORD}".encode()
        assert call(SASL_HANDSHAKE, 1, text("PLAIN"))[:2] == b"\0\0"
        assert call(SASL_AUTHENTICATE, 0, struct.pack(">i", len(token)) + token)[:2] == b"\0\0"
        edit = struct.pack(">ib", 1, BROKER) + text("") + struct.pack(">i", 1) + text("authorizer.mode") + b"\0" + text("enforce")
        response = call(INCREMENTAL_ALTER_CONFIGS, 0, edit + b"\0")
        assert response[8:10] == b"\0\0", response


class Operator:
    """Takes the steps of the manual."""

    def __init__(self, directory, nodes):
        self.nodes, self.ports = nodes, [free_port() for _ in nodes]
        self.servers = ",".join(f"127.0.0.1:{port}" for port in self.ports)
        # Both write their key stores to the same files.
        self.old_ca, self.new_ca = Authority(directory, "old"), Authority(directory, "new")
        self.trust = write_private(directory / "nodes-trust.pem", self.old_ca.certificate.read_text())
        self.both = write_private(directory / "both.pem", self.old_ca.certificate.read_text() + self.new_ca.certificate.read_text())
        self.admin = ("-b", self.servers, "--command-config", Login(self.both, None, "admin", ADMIN_PASSWORD).write(directory / "admin"))
        self.asks = ("-b", bootstrap(nodes))

    def run(self, *arguments, **options):
        done = norn(*arguments, *self.admin, **options)
        assert done.returncode == 0, done.stderr

    def roll(self, change=lambda *_: None):
        for number, node in enumerate(self.nodes):
            assert node.stop() == 0, node.log()
            change(number, node)
            node.start()
            wait_for(lambda: norn("cluster", "health", *self.asks).returncode == 0)

    def add_security(self, number, node):
        node.settings |= {
            "listeners": f"PLAINTEXT://{node.bootstrap},SASL_SSL://127.0.0.1:{self.ports[number]}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:SSL",
            "ssl.keystore.location": self.old_ca.issue(f"node-{number}").keystore,
            "ssl.truststore.location": self.trust,
            "peer.principals": "User:CN=node-0;User:CN=node-1;User:CN=node-2",
            "peer.tls.optional": "true",
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
            "sasl.bootstrap.user": "admin",
            "sasl.bootstrap.password": ADMIN_PASSWORD,
            "authorizer.class.name": AUTHORIZER,
            "authorizer.mode": "audit",
            "super.users": "User:admin",
        }

    def remove_plaintext(self, number, node):
        node.settings |= {"listeners": f"SASL_SSL://127.0.0.1:{self.ports[number]}", "inter.broker.listener.name": "SASL_SSL"}
        del node.settings["peer.tls.optional"], node.settings["authorizer.mode"]

    def connections(self, transport):
        gauges = [gauge for node in self.nodes for gauge in samples(node, "norn_open_connections").items()]
        return sum(count for labels, count in gauges if f'transport="{transport}"' in labels)

    def change_files(self, change):
        """Waits until each listener of each node uses the changed files."""
        before = [samples(node, "norn_tls_reloads_total") for node in self.nodes]
        change()
        for node, counts in zip(self.nodes, before, strict=True):
            assert len(counts) == 2
            wait_for(lambda node=node, counts=counts: all(count > counts[listener]
                                                          for listener, count in samples(node, "norn_tls_reloads_total").items()))

    def rotate_authority(self):
        self.change_files(lambda: write_private(self.trust, self.both.read_text()))
        self.change_files(lambda: [self.new_ca.issue(f"node-{number}") for number in range(len(self.nodes))])
        self.change_files(lambda: write_private(self.trust, self.new_ca.certificate.read_text()))


@pytest.mark.parametrize("form", ["short", pytest.param("long", marks=pytest.mark.full)])
def test_a_running_cluster_is_secured_and_changes_its_authority_without_an_error_of_a_client(tmp_path, form):
    pause, reload = (0.02, {"internal.ssl.reload.interval.ms": 200}) if form == "short" else (0, {})
    with three_voters(tmp_path, lambda _, node: node.settings.update(reload)) as nodes:
        operator = Operator(tmp_path / "keys", nodes)
        create_topics(bootstrap(nodes), "before", "after")
        anonymous = Application(bootstrap(nodes), "before", pause, {})
        anonymous.load.await_ack()
        operator.roll(operator.add_security)

        operator.run("user", "set", "app", "--password-stdin", input=APP_PASSWORD)
        operator.run("acl", "add", "--allow", "User:app", "--producer", "--consumer", "--topic", "after", "--group", "after")
        moved = Application(operator.servers, "after", pause, Login(operator.both, None, "app", APP_PASSWORD).librdkafka())
        moved.load.await_ack()
        anonymous.stop()
        operator.asks = operator.admin
        enforce(operator.ports[0], operator.both)
        wait_for(lambda: all(samples(node, "norn_authorizer_enforcing")[""] == 1 for node in nodes))
        wait_for(lambda: operator.connections("plaintext") == 0)
        operator.roll(operator.remove_plaintext)
        moved.load.await_ack()

        operator.rotate_authority()
        # Each new connection needs the new certificates on both ends, also those of the nodes that keep running.
        operator.nodes = nodes[:1] if form == "short" else nodes
        operator.roll()
        moved.stop()
        operator.nodes = nodes
        assert operator.connections("plaintext") == 0 and operator.connections("tls") > 0
        context = ssl.create_default_context(cafile=operator.new_ca.certificate)
        for port in operator.ports:
            context.wrap_socket(socket.create_connection(("127.0.0.1", port), 60), server_hostname="localhost").close()
