"""A single node starts from secured server.properties files as Kafka's operators write them."""

import pytest
from broker import norn
from cluster import free_port
from logins import Login
from sasl_clients import login_error
from secured_broker import SecuredBroker

# The rest of the file that Kafka ships for a node with both roles.
COMMON = """
process.roles=broker,controller
node.id=1
controller.listener.names=CONTROLLER
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs={directory}/data
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=false
"""

INLINE = r"""
controller.quorum.bootstrap.servers=localhost:{peer}
listeners=SASL_SSL://127.0.0.1:{port},CONTROLLER://127.0.0.1:{peer}
advertised.listeners=SASL_SSL://localhost:{port},CONTROLLER://localhost:{peer}
listener.security.protocol.map=CONTROLLER:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
inter.broker.listener.name=SASL_SSL
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512
sasl.mechanism.inter.broker.protocol=PLAIN
sasl.mechanism.controller.protocol=PLAIN
listener.name.sasl_ssl.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    username="admin" \
    password="admin-s3cret" \
    user_admin="admin-s3cret" \
    user_alice="alice-s3cret";
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.controller.sasl.enabled.mechanisms=PLAIN
listener.name.controller.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    username="admin" password="admin-s3cret" user_admin="admin-s3cret";
ssl.keystore.type=PKCS12
ssl.keystore.location={keystore}
ssl.keystore.password=store-s3cret
ssl.key.password=store-s3cret
ssl.truststore.type=PEM
ssl.truststore.location={ca}
ssl.client.auth=none
ssl.enabled.protocols=TLSv1.2,TLSv1.3
ssl.endpoint.identification.algorithm=
connections.max.reauth.ms=3600000
super.users=User:admin
"""

WITH_FILE = """
controller.quorum.voters=1@localhost:{peer}
listeners=SASL_PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{peer}
advertised.listeners=SASL_PLAINTEXT://localhost:{port}
listener.security.protocol.map=CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
security.inter.broker.protocol=SASL_PLAINTEXT
sasl.mechanism.inter.broker.protocol=SCRAM-SHA-256
sasl.enabled.mechanisms=SCRAM-SHA-256,PLAIN
super.users=User:admin;User:ANONYMOUS
"""

JAAS = """
/* The brokers' own login, and the users of PLAIN. */
KafkaServer {
    org.apache.kafka.common.security.scram.ScramLoginModule required
    username="admin"
    password="admin-s3cret";

    org.apache.kafka.common.security.plain.PlainLoginModule required
    user_admin="admin-s3cret" // not for applications
    user_alice="alice-s3cret";
};
Client {
    org.apache.zookeeper.server.auth.DigestLoginModule required username="kafka" password="zookeeper-s3cret";
};
"""


def node_with(directory, template, jaas):
    """A node whose only settings are those of the file, and its HTTP port."""
    (directory / "jaas.conf").write_text(jaas)
    options = f"-Xss1m -Djava.security.auth.login.config={directory}/jaas.conf"
    node = SecuredBroker(directory, env={"NORN_CONFIG": str(directory / "server.properties"), "KAFKA_OPTS": options})
    keystore, ca = node.security.node_identity(1).pkcs12("store-s3cret"), node.security.ca.certificate
    text = (COMMON + template).format(directory=directory, port=node.port, peer=free_port(), keystore=keystore, ca=ca)
    (directory / "server.properties").write_text(text)
    node.settings = {"http.port": node.http}
    return node


@pytest.mark.parametrize("template", [INLINE, WITH_FILE], ids=["inline", "file"])
def test_a_node_starts_from_kafkas_files_and_enforces_them(tmp_path, template):
    with node_with(tmp_path, template, JAAS if template is WITH_FILE else "not read") as node:
        ca = node.security.ca.certificate if template is INLINE else None

        def create_as(user):
            config = Login(ca, None, user, f"{user}-s3cret", "PLAIN").write(tmp_path / "client.properties")
            return node.norn("topic", "create", user, config=config)

        allowed, denied = create_as("admin"), create_as("alice")
        assert allowed.returncode == 0, allowed.stderr
        assert denied.returncode != 0 and "authoriz" in denied.stderr.lower(), denied.stderr
        assert "Invalid username or password" in login_error(node.bootstrap, Login(ca, None, "alice", "admin-s3cret", "PLAIN"))
        assert "s3cret" not in node.log()


def test_a_mistake_in_the_jaas_file_fails_the_start_with_its_line(tmp_path):
    node = node_with(tmp_path, WITH_FILE, JAAS.replace('"alice-s3cret";', '"alice-s3cret;'))
    ran = norn("serve", "--set", f"http.port={node.http}", env=node.env)
    assert ran.returncode == 2 and "jaas.conf" in ran.stderr and "line 10 lacks a closing quote" in ran.stderr, ran.stderr
    assert "s3cret" not in ran.stdout + ran.stderr
