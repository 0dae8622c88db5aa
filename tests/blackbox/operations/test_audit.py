"""Each administrative change leaves a line with its principal. A new API must have a case here, or be listed as making none."""

import base64
import itertools
import struct

import pytest
import share_group_wire
from acl_rows import ROWS, produce
from acl_server import OPEN_PEER_PORT, READ, SETTINGS, TOPIC, Acl, Connection, Server, acl_filter, batch, codes, key_of
from broker import Broker, running
from cluster import free_port
from voters import BOOTSTRAP_SERVERS, directory_id, founders, name_peers, node
from waiting import wait_for

OF_APPLICATIONS = {
    "ApiVersions", "SaslHandshake", "SaslAuthenticate", "Produce", "Fetch", "OffsetForLeaderEpoch", "FindCoordinator", "JoinGroup",
    "SyncGroup", "Heartbeat", "OffsetFetch", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat", "ShareFetch", "ShareAcknowledge",
    "InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn",
}
# AlterReplicaLogDirs accepts only the present directory, and the APIs of tokens, share state and Streams reject every request.
WITHOUT_EFFECT = {34, 38, 39, 40, 41, *range(83, 90)}
TIMEOUT = {"timeout_ms": 30_000}
MARKS = itertools.count()


def of_topics(_server, _spare):
    settings = {"resource_type": 2, "resource_name": "pay", "configs": [{"name": "retention.ms", "value": "60000"}]}
    new = {"name": "pay", "num_partitions": -1, "replication_factor": -1, "assignments": [{"partition_index": 0, "broker_ids": [1, 2]}]}
    yield "CreateTopics", 5, {**TIMEOUT, "topics": [{**new, "configs": settings["configs"]}]}, "create topic pay, set retention.ms=60000"
    yield "Metadata", 12, {"topics": [{"name": "auto"}], "allow_auto_topic_creation": True}, "create topic auto on demand"
    yield "CreatePartitions", 2, {**TIMEOUT, "topics": [{"name": "pay", "count": 2, "assignments": None}]}, "grow topic pay to 2 partitions"
    yield "AlterConfigs", 1, {"resources": [settings]}, "replace the settings of topic pay, set retention.ms=60000"
    yield "IncrementalAlterConfigs", 1, {"resources": [settings]}, "alter the settings of topic pay, set retention.ms=60000"
    yield "DeleteRecords", 1, {**TIMEOUT, **of_partition("pay", offset=-1)}, "delete the records of pay-0 before the end"
    yield "AlterPartitionReassignments", 0, {**TIMEOUT, **of_partition("pay", replicas=[2, 1])}, "move pay-0 to the brokers 2, 1"
    yield "ElectLeaders", 1, {**TIMEOUT, "topic_partitions": [{"topic": "pay", "partitions": [0]}]}, "elect the preferred leader of pay-0"
    for name in ("pay", "auto"):
        yield "DeleteTopics", 4, {**TIMEOUT, "topic_names": [name]}, f"delete topic {name}"


def of_groups(server, _spare):
    group = {"group_id": "g"}
    yield "OffsetCommit", 8, commit("g"), "set offsets of group g, t-0"
    server.until_done("JoinGroup", 5, **group, group_instance_id="static", session_timeout_ms=30_000, rebalance_timeout_ms=30_000,
                      protocol_type="consumer", protocols=[{"name": "range", "metadata": b""}])
    yield "LeaveGroup", 3, {**group, "members": [{"member_id": "", "group_instance_id": "static"}]}, "remove members of group g, static"
    yield "OffsetDelete", 0, {**group, **of_partition("t")}, "delete offsets of group g, t-0"
    server.commit("g", "t")
    yield "DeleteGroups", 1, {"groups_names": ["g"]}, "delete group g"
    yield "AlterShareGroupOffsets", 0, {"body": share_group_wire.alter_offsets("s", {"t": {0: 0}})}, "set offsets of share group s"
    yield "DeleteShareGroupOffsets", 0, {"body": share_group_wire.delete_offsets("s", "t")}, "delete offsets of share group s"


def of_transactions(server, _spare):
    producer, epoch = server.producer("x")
    server.until_done("Produce", 12, **produce(batch(producer_id=producer, epoch=epoch), "x")(12, server.topic("t")))
    marker = {"producer_id": producer, "producer_epoch": epoch, "topics": [{"name": "t", "partition_indexes": [0]}]}
    yield "WriteTxnMarkers", 1, {"markers": [marker]}, f"abort the transaction of producer {producer} in t-0"


def of_security(_server, _spare):
    yield "CreateAcls", 3, {"creations": [Acl(READ, TOPIC, "t").creation("bob")]}, "created the ACL"
    yield "DeleteAcls", 3, {"filters": [acl_filter(principal_filter="User:bob")]}, "deleted the ACL"
    user = {"name": "carol", "mechanism": 1, "iterations": 4096, "salt": bytes(16), "salted_password": bytes(32)}
    yield "AlterUserScramCredentials", 0, {"upsertions": [user]}, "carol"
    quota = {"entity": [{"entity_type": "user", "entity_name": "bob"}], "ops": [{"key": "producer_byte_rate", "value": 1e6}]}
    yield "AlterClientQuotas", 0, {"entries": [quota]}, "producer_byte_rate"


def of_nodes(_server, spare):
    voter = struct.pack(">i", 2) + base64.urlsafe_b64decode(directory_id(spare) + "==")
    yield "AddRaftVoter", 0, {"body": b"\0" + struct.pack(">i", 25_000) + voter + b"\1\0"}, "give node 2 a vote"
    yield "RemoveRaftVoter", 0, {"body": b"\0" + voter + b"\0"}, "take the vote of node 2"
    yield "UnregisterBroker", 0, {"body": struct.pack(">ib", 2, 0)}, "unregister broker 2"


def of_partition(topic, **fields):
    return {"topics": [{"name": topic, "partitions": [{"partition_index": 0, **fields}]}]}


def commit(group):
    return {"group_id": group, "generation_id_or_member_epoch": -1, **of_partition("t", committed_offset=1)}


def with_logins(broker):
    """Returns the port on which users log in."""
    port = free_port()
    listeners = f"PLAINTEXT://{broker.bootstrap},SASL_PLAINTEXT://127.0.0.1:{port}"
    broker.settings |= {**SETTINGS, **OPEN_PEER_PORT, "super.users": "User:admin", "listeners": listeners}
    return port


@pytest.fixture
def server(tmp_path):
    (broker,), (peer,) = founders(tmp_path / "audit", 1)
    port = with_logins(broker)
    with running(broker):
        name_peers(broker, peer)
        with Server(port) as server:
            server.broker, server.peer = broker, peer
            for topic in ("t", "__consumer_offsets", "__transaction_state", "__share_group_state"):
                server.topic(topic)
            server.commit("first", "t")
            yield server


def changes(server):
    """The lines about changes since the last call. A change of its own shows that the log has all earlier ones."""
    mark = f"audit-mark-{next(MARKS)}"
    server.until_done("IncrementalAlterConfigs", 1, resources=[{"resource_type": 32, "resource_name": mark}])
    server.broker.wait_for_log(mark)
    return [line for line in server.broker.log().split("audit-mark-")[-2].splitlines()[:-1] if " change=" in line]


def test_each_api_logs_its_changes_or_makes_none(server, tmp_path):
    # Internal topics must not grow onto a broker that is to be unregistered.
    spare = node(tmp_path, 2, {BOOTSTRAP_SERVERS: server.peer, "offsets.topic.replication.factor": 1})
    with_logins(spare)
    # It needs an older cluster, and has a test of its own.
    logged = {"UpdateFeatures"}
    with running(spare):
        for cases in (of_topics, of_groups, of_transactions, of_security, of_nodes):
            for api, version, fields, text in cases(server, spare):
                changes(server)
                server.until_done(api, version, **fields)
                line = "".join(changes(server)[-1:])
                assert text in line and 'principal="User:admin"' in line and "unknown" not in line, api
                logged.add(api)
    reading = {row.api for row in ROWS if "Describe" in row.api or row.api.startswith("List")}
    assert set(server.versions) <= {key_of(api) for api in logged | reading | OF_APPLICATIONS} | WITHOUT_EFFECT


def test_an_upgrade_and_a_balance_are_logged_without_an_authorizer_too(tmp_path):
    with Broker(tmp_path, internal__feature__level__max=8) as broker:
        assert broker.stop() == 0
        del broker.settings["internal.feature.level.max"]
        with Connection(broker.start().port) as client:
            update = {"feature": "norn.version", "max_version_level": 9, "upgrade_type": 1}
            assert not codes(client.ask("UpdateFeatures", 1, **TIMEOUT, feature_updates=[update]))
            assert not codes(client.command("balance"))
            who = f'principal="User:ANONYMOUS" peer=127.0.0.1:{client.socket.getsockname()[1]}'
        for change in ("raise the feature level to 9", "balance the replicas"):
            broker.wait_for_log(f'{who} outcome="done" change="{change}"')


def test_what_changes_nothing_is_not_logged_and_neither_is_the_progress_of_a_consumer(server):
    stranger = server.user()
    server.commit("steady", "t")
    changes(server)
    new = {"num_partitions": 1, "replication_factor": 1}
    assert not codes(server.admin.ask("CreateTopics", 5, **TIMEOUT, validate_only=True, topics=[{"name": "tried", **new}]))
    assert codes(server.admin.ask("CreateTopics", 5, **TIMEOUT, topics=[{"name": "t", **new}]))
    assert codes(server.admin.ask("DeleteGroups", 1, groups_names=["missing"]))
    assert codes(stranger.ask("DeleteTopics", 4, **TIMEOUT, topic_names=["t"]))
    assert not codes(server.admin.command("plan_balance"))
    server.commit("steady", "t")
    assert changes(server) == []


def test_a_name_cannot_forge_or_flood_a_line(server):
    changes(server)
    server.commit('a"\n\x1b[2Jforged' + "x" * 20_000, "t")
    [line] = changes(server)
    assert r'a\"\n\u{1b}[2Jforged' in line and line.endswith(', t-0"') and len(line) < 1000


def test_a_client_that_leaves_before_its_answer_is_logged(server):
    server.commit("left", "t")
    with Connection(server.port, "admin") as client:
        server.block_responses(client, "long")
        client.send("DeleteGroups", 1, groups_names=["left"])
        wait_for(lambda: "left" not in [group["group_id"] for group in server.admin.ask("ListGroups", 0)["groups"]])
    server.broker.wait_for_log('change="delete group left"')
