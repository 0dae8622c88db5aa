"""Health fails for what rejects producers, and for internal topics with too few replicas."""

from contextlib import ExitStack

from acl_server import OPEN_PEER_PORT, Connection, codes
from broker import Broker, norn, running, wait_until_healthy
from cluster import free_port
from commands import Commands
from health_reports import assert_ends, assert_told
from logins import jaas
from node_commands import attempt, run
from oauth_node import MODULE
from profiles import AUTO_CREATE
from voters import BOOTSTRAP_SERVERS, founders, name_peers, node
from waiting import wait_for


def assert_unhealthy(asked, affected, text):
    def fails():
        health = norn("cluster", "health", "-b", asked.bootstrap)
        return health.returncode == 1 and text in health.stderr and text in affected.get("/healthz")[1]

    wait_for(fails)
    assert affected.get("/readyz")[0] == 200


def factors(client, topic):
    [found] = client.ask("Metadata", 12, topics=[{"name": topic}], allow_auto_topic_creation=False)["topics"]
    return {len(partition["replica_nodes"]) for partition in found["partitions"]}


def test_the_full_disk_and_the_missing_token_keys_of_another_node(tmp_path):
    (asked, affected), _ = founders(tmp_path, 2)
    affected.settings |= {
        **OPEN_PEER_PORT,
        "log.dir.min.free.bytes": 1 << 60,
        "listeners": f"PLAINTEXT://{affected.bootstrap},SASL_PLAINTEXT://127.0.0.1:{free_port()}",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": jaas(MODULE, {}),
        "sasl.oauthbearer.jwks.endpoint.url": f"http://127.0.0.1:{asked.http}/no-keys",
        "sasl.oauthbearer.expected.issuer": "issuer",
        "sasl.oauthbearer.expected.audience": "norn",
    }
    with running(asked, affected):
        assert_unhealthy(asked, affected, "too little free space")
        assert_unhealthy(asked, affected, "no token is accepted")


def test_partitions_without_a_leader_or_with_too_few_replicas_in_sync(tmp_path):
    (first,), (peer,) = founders(tmp_path, 1)
    second = node(tmp_path, 2, {BOOTSTRAP_SERVERS: peer})
    with running(first, second):
        cli = Commands(first.bootstrap)
        cli.create("single", partitions=2)
        cli.create("double", replicas=2, min__insync__replicas=2)
        second.kill()
        assert_unhealthy(first, first, "1 partitions have no leader")
        assert_unhealthy(first, first, "producers with acks=all are rejected")


def test_a_corrupt_batch_whose_other_replica_is_down(tmp_path):
    (first,), (peer,) = founders(tmp_path, 1)
    second, log = node(tmp_path, 2, {BOOTSTRAP_SERVERS: peer}), first.directory / "data/t-0"
    with running(first, second):
        cli = Commands(first.bootstrap)
        cli.create("t", replicas=2)
        for value in ("early", "middle", "late"):
            cli.write("t", [value])
        assert second.stop() == 0 and first.stop() == 0
        segment = log / f"{0:020}.log"
        segment.write_bytes(segment.read_bytes().replace(b"middle", b"muddle"))
        for snapshot in log.glob("*.snapshot"):
            snapshot.unlink()
        first.start()
        assert_unhealthy(first, first, "idempotent producers of t-0 are rejected")
        second.start()
        assert_ends(first, "norn_repair_blocked_partitions")


def test_a_limit_of_connections(tmp_path):
    with Broker(tmp_path, max__connections=4) as broker:
        with ExitStack() as connections:
            for _ in range(5):
                connections.enter_context(Connection(broker.port))
            broker.wait_for_log("connection rejected")
        assert_unhealthy(broker, broker, "max.connections=4 is reached")


def test_an_internal_topic_that_cannot_be_created_until_a_broker_joins(tmp_path):
    (first,), (peer,) = founders(tmp_path, 1, {"transaction.state.log.replication.factor": 2})
    with running(first), Connection(first.port) as client:
        wait_until_healthy(first.bootstrap)
        assert codes(client.ask("FindCoordinator", 1, key="x", key_type=1))
        assert_told(first, "replication factor of 2", "norn_rejection_causes")
        with running(node(tmp_path, 2, {BOOTSTRAP_SERVERS: peer})):
            assert_ends(first, "norn_rejection_causes")


def test_internal_topics_grow_and_shrink_with_their_cluster_unless_their_factor_is_set(tmp_path):
    topics = ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic")
    settings = {f"{topic}.num.partitions": 1 for topic in topics} | {"share.coordinator.state.topic.replication.factor": 1}
    (first,), (peer,) = founders(tmp_path, 1, settings | AUTO_CREATE)
    others = [node(tmp_path, number, {**settings, BOOTSTRAP_SERVERS: peer}) for number in (2, 3)]
    with running(first):
        cli = Commands(first.bootstrap)
        cli.create("t")
        cli.write("t", ["x"])
        cli.done("topic", "consume", "t", "-g", "g", "-n", 1)
        name_peers(first, peer)
        wait_until_healthy(first.bootstrap)
        with running(*others), Connection(first.port) as client:
            first.wait_for_log("fewer replicas than the cluster could give them: __consumer_offsets-0")
            run(first, "node add 2")
            run(first, "node add 3")
            client.ask("Metadata", 12, topics=[{"name": "__transaction_state"}, {"name": "__share_group_state"}],
                       allow_auto_topic_creation=True)
            expected = {"__consumer_offsets": {3}, "__transaction_state": {3}, "__share_group_state": {1}, "t": {1}}
            wait_for(lambda: {topic: factors(client, topic) for topic in expected} == expected)
            assert_ends(first, "norn_internal_partitions_short")

            removal = attempt(others[1], "node remove 1")
            assert removal.returncode == 0 and "__consumer_offsets, __transaction_state falls to 2" in removal.stderr, removal.stderr
            assert "min.insync.replicas of __transaction_state falls to 1" in removal.stderr
            cli = Commands(others[1].bootstrap)
            assert {"setting": "min.insync.replicas", "value": "1", "source": "topic"} in cli.json("topic", "config", "__transaction_state")
            assert cli.committed("g", "t") == [1]
