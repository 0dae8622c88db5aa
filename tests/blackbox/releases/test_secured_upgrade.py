"""A secured cluster of version 0.6, which NORN_TEST_LEVEL_8_BINARY names, follows the changelog's upgrade steps."""

import os

import pytest
from broker import NORN, Broker, Cluster
from commands import Commands
from load import PARTITIONS, Load, assert_all_delivered
from secured import Security
from waiting import TIMEOUT_S, wait_for

PROTOCOL_MAP = "listener.security.protocol.map"
# The users exist only on the loopback ports of this test.
PASSWORD = "of-a-test"


class OldCluster(Cluster):
    """Three nodes of 0.6 whose only client listener requires a login. The peer port has TLS if that listener has."""

    def __init__(self, directory, protocol):
        super().__init__(3, directory)
        self.release = os.environ["NORN_TEST_LEVEL_8_BINARY"]
        self.security = Security(directory / "keys", protocol)
        for node in self.nodes:
            node.binary = self.release
            node.settings |= self.security.node_settings(node.id, node.bootstrap, peers=self.security.has_tls)
            if not self.security.has_tls:
                del node.settings["inter.broker.listener.name"]

    def commands(self, login):
        config = login.write(self.security.directory / f"{login.user}.properties")
        return Commands(self.bootstrap, "--command-config", config, **login.librdkafka())

    def add_user(self, admin, name):
        admin.done("user", "set", name, "--password-stdin", input=PASSWORD)
        return self.security.login(name, PASSWORD)


def state_the_plaintext_peer_port(cluster):
    """The new build refuses the settings of 0.6. Adds the entry that its error and the changelog name to all nodes."""
    node = cluster.nodes[0]
    assert node.stop() == 0
    node.binary = NORN
    assert node.launch().wait(TIMEOUT_S) == 2
    advised = node.log().partition(f"set {PROTOCOL_MAP}=")[2].split()[0]
    assert advised.endswith(",CONTROLLER:PLAINTEXT")
    for each in cluster.nodes:
        each.settings[PROTOCOL_MAP] = advised
    node.binary = cluster.release
    node.start()


@pytest.mark.full
@pytest.mark.parametrize("protocol", ["SASL_SSL", "SASL_PLAINTEXT"])
def test_a_secured_cluster_rolls_forward_and_back_under_load_and_keeps_its_acls(tmp_path, protocol):
    with OldCluster(tmp_path, protocol) as cluster:
        admin = cluster.commands(cluster.security.admin)

        def wait_until_healthy():
            wait_for(lambda: admin.run("cluster", "health"), lambda health: health.returncode == 0)

        wait_until_healthy()
        admin.create("orders", PARTITIONS, replicas=3)
        app, other = cluster.add_user(admin, "app"), cluster.commands(cluster.add_user(admin, "other"))
        admin.done("acl", "add", "--allow", "app", "--producer", "--consumer", "--topic", "orders", "--group", "reader")

        def check_access():
            for node in cluster.nodes:
                wait_for(lambda node=node: node.metric("norn_acls") > 0 and node.metric("norn_authorizer_enforcing") == 1)
            assert "orders" in admin.done("topic", "list") and "orders" not in other.done("topic", "list")

        check_access()
        idempotent = {"enable.idempotence": True, "message.timeout.ms": 300_000}
        load = Load(cluster.bootstrap, "orders", 30, pause=0.02, **idempotent, **app.librdkafka())
        if not cluster.security.has_tls:
            state_the_plaintext_peer_port(cluster)
            wait_until_healthy()

        for binary, end in [(NORN, Broker.stop), (cluster.release, Broker.kill), (NORN, Broker.stop)]:
            for node in cluster.nodes:
                assert not end(node), node.log()
                node.binary = binary
                node.start()
                wait_until_healthy()
                # Each mix of builds writes metadata that all have to read.
                cluster.add_user(admin, f"after-start-{node.starts}-of-{node.id}")
                load.await_ack()
                check_access()
        assert admin.done("cluster", "upgrade") == "raised the feature level from 8 to 9\n"
        load.await_ack()
        check_access()

        load.stop()
        assert_all_delivered(load, cluster.bootstrap, **app.librdkafka())
