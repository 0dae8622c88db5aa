"""For each API: a request, the least ACLs that allow it, and the errors without them.

The requests are harmless: most concern the topic `t`, the group `g` and the transactional id `x`, with members and producers that do
not exist. A request with its grants may fail, but with no denial.
"""

import struct
from collections.abc import Callable
from dataclasses import dataclass

import group_wire
import refused_wire
import share_group_wire
import share_wire
from acl_server import (ALTER, ALTER_CONFIGS, CLUSTER, CLUSTER_ACTION, CLUSTER_DENIED, CREATE, DELETE, DESCRIBE, DESCRIBE_CONFIGS, GROUP,
                        GROUP_DENIED, IDEMPOTENT_WRITE, READ, TOPIC, TOPIC_DENIED, TRANSACTIONAL_ID, TRANSACTIONAL_ID_DENIED, WRITE, Acl,
                        acl_filter, batch)

DENIAL = {TOPIC: TOPIC_DENIED, GROUP: GROUP_DENIED, CLUSTER: CLUSTER_DENIED, TRANSACTIONAL_ID: TRANSACTIONAL_ID_DENIED}
# The types of resources with settings.
OF_TOPIC, OF_BROKER, OF_GROUP = 2, 4, 32
NO_NODE = 77


@dataclass(frozen=True)
class Row:
    api: str
    # The fields of the request, by its version and the id of the topic `t`.
    fields: Callable
    # All are needed. Without several, the error is that of the first.
    grants: tuple[Acl, ...]
    variant: str = ""
    versions: range = range(100)
    # Each serves in place of the only grant.
    instead: tuple[Acl, ...] = ()
    # For responses that omit what is denied, without an error: whether one shows it.
    shows: Callable | None = None
    # A topic that must exist before each request.
    uses_up: str | None = None

    @property
    def name(self):
        return f"{self.api} {self.variant}".strip()


def row(api, *grants, fields=None, variant="", versions=range(100), instead=(), shows=None, uses_up=None, **fixed):
    return Row(api, fields or (lambda *_: fixed), grants, variant, versions, instead, shows, uses_up)


def topic(operation, name="t"):
    return Acl(operation, TOPIC, name)


def group(operation):
    return Acl(operation, GROUP, "g")


def transaction(operation):
    return Acl(operation, TRANSACTIONAL_ID, "x")


def produce(records, transactional_id=None):
    data = [{"index": 0, "records": records}]
    return lambda _, topic_id: {"transactional_id": transactional_id, "acks": 1, "timeout_ms": 30_000,
                                "topic_data": [{"name": "t", "topic_id": topic_id, "partition_data": data}]}


def fetch(_, topic_id, name="t", offset=0, **fields):
    partitions = [{"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20}]
    return {"replica_id": -1, "max_wait_ms": 0, "min_bytes": 1, "max_bytes": 1 << 20,
            "topics": [{"topic": name, "topic_id": topic_id, "partitions": partitions}], **fields}


def add_voter(version, _):
    listener = b"\x02\x0bCONTROLLER\x0a127.0.0.1" + struct.pack(">H", 1) + b"\0"
    return {"body": b"\x06other" + struct.pack(">ii", 1000, NO_NODE) + b"\1" * 16 + listener + b"\1" * version + b"\0"}


def refused(api, *grants):
    return row(api, *grants, fields=lambda version, _: {"body": refused_wire.body(api, version)})


def lists(field, key, name):
    return lambda response: name in [item[key] for item in response[field]]


INDEXES = [{"name": "t", "partition_indexes": [0]}]
PARTITIONS = [{"name": "t", "partitions": [0]}]
OFFSETS = [{"name": "t", "partitions": [{"partition_index": 0, "committed_offset": 1}]}]
MEMBER = {"group_id": "g", "member_id": "nobody"}
PRODUCER = {"transactional_id": "x", "producer_id": 1 << 40, "producer_epoch": 0}
TOPIC_SETTINGS = {"resource_type": OF_TOPIC, "resource_name": "t"}
GROUP_SETTINGS = {"resource_type": OF_GROUP, "resource_name": "g"}
LOGGERS = {"resource_type": 8, "resource_name": "1"}
BROKER_SETTINGS = {"resource_type": OF_BROKER, "resource_name": ""}

RECORDS = [
    row("Produce", topic(WRITE), fields=produce(batch())),
    row("Produce", transaction(WRITE), topic(WRITE), variant="in a transaction", versions=range(3, 100),
        fields=produce(batch(producer_id=1 << 40, epoch=0), "x")),
    row("Fetch", topic(READ), fields=fetch),
    row("ShareFetch", group(READ), topic(READ),
        fields=lambda version, topic_id: {"body": share_wire.fetch("g", "nobody", 0, topic_id, version=version)}),
    # Its topics count only within a session, which test_share_sessions.py has.
    row("ShareAcknowledge", group(READ),
        fields=lambda version, topic_id: {"body": share_wire.acknowledge("g", "nobody", -1, topic_id, version=version)}),
    row("ListOffsets", topic(DESCRIBE), replica_id=-1, topics=[{"name": "t", "partitions": [{"partition_index": 0, "timestamp": -1}]}]),
    row("OffsetForLeaderEpoch", topic(DESCRIBE), instead=(Acl(CLUSTER_ACTION),), topics=[{"topic": "t", "partitions": [{"partition": 0}]}]),
    row("DeleteRecords", topic(DELETE), timeout_ms=30_000, topics=[{"name": "t", "partitions": [{"partition_index": 0, "offset": 0}]}]),
    row("DescribeProducers", topic(READ), topics=INDEXES),
]

TOPICS = [
    row("Metadata", topic(DESCRIBE), topics=[{"name": "t"}]),
    row("Metadata", topic(DESCRIBE), variant="by id", versions=range(12, 100),
        fields=lambda _, topic_id: {"topics": [{"name": None, "topic_id": topic_id}]}),
    row("Metadata", topic(DESCRIBE), variant="of all", shows=lists("topics", "name", "t"),
        fields=lambda version, _: {"topics": None if version else []}),
    row("DescribeTopicPartitions", topic(DESCRIBE), topics=[{"name": "t"}], response_partition_limit=100, cursor=None),
    row("DescribeTopicPartitions", topic(DESCRIBE), variant="of all", shows=lists("topics", "name", "t"), topics=[],
        response_partition_limit=100, cursor=None),
    row("CreateTopics", topic(CREATE, "new"), instead=(Acl(CREATE),), timeout_ms=30_000, validate_only=True,
        topics=[{"name": "new", "num_partitions": 1, "replication_factor": 1}]),
    row("CreatePartitions", topic(ALTER), timeout_ms=30_000, validate_only=True, topics=[{"name": "t", "count": 2, "assignments": None}]),
    row("DeleteTopics", topic(DELETE, "doomed"), instead=(Acl(DELETE),), uses_up="doomed", timeout_ms=30_000, topic_names=["doomed"],
        topics=[{"name": "doomed"}]),
]

GROUPS = [
    row("FindCoordinator", group(DESCRIBE), key="g", coordinator_keys=["g"], key_type=0),
    row("JoinGroup", group(READ), **MEMBER, session_timeout_ms=30_000, rebalance_timeout_ms=30_000, protocol_type="consumer",
        protocols=[{"name": "range", "metadata": b""}]),
    row("SyncGroup", group(READ), **MEMBER, protocol_type="consumer", protocol_name="range"),
    row("Heartbeat", group(READ), **MEMBER),
    row("LeaveGroup", group(READ), **MEMBER, members=[{"member_id": "nobody"}]),
    row("OffsetCommit", group(READ), topic(READ), versions=range(10), group_id="g", generation_id_or_member_epoch=-1, topics=OFFSETS),
    row("OffsetFetch", group(DESCRIBE), topic(DESCRIBE), versions=range(10), group_id="g", topics=INDEXES,
        groups=[{"group_id": "g", "topics": INDEXES}]),
    row("OffsetCommit", group(READ), topic(READ), variant="by id", versions=range(10, 100),
        fields=lambda _, topic_id: {"group_id": "g", "topics": [{**OFFSETS[0], "topic_id": topic_id}]}),
    row("OffsetFetch", group(DESCRIBE), topic(DESCRIBE), variant="by id", versions=range(10, 100),
        fields=lambda _, topic_id: {"groups": [{"group_id": "g", "topics": [{**INDEXES[0], "topic_id": topic_id}]}]}),
    row("OffsetDelete", group(DELETE), topic(READ, "other"), group_id="g",
        topics=[{"name": "other", "partitions": [{"partition_index": 0}]}]),
    row("ConsumerGroupHeartbeat", group(READ), topic(DESCRIBE),
        fields=lambda version, _: {"body": group_wire.heartbeat("g", "nobody", 7, version=version, topics=["t"])}),
    row("ConsumerGroupDescribe", group(DESCRIBE), body=group_wire.description("g")),
    row("ShareGroupHeartbeat", group(READ), topic(DESCRIBE), body=share_group_wire.heartbeat("g", "nobody", 7, ["t"])),
    row("ShareGroupDescribe", group(DESCRIBE), body=group_wire.description("g")),
    row("DescribeShareGroupOffsets", group(DESCRIBE), topic(DESCRIBE), body=share_group_wire.describe_offsets("g", {"t": [0]})),
    row("AlterShareGroupOffsets", group(READ), topic(READ), body=share_group_wire.alter_offsets("g", {"t": {0: 0}})),
    row("DeleteShareGroupOffsets", group(DELETE), topic(READ), body=share_group_wire.delete_offsets("g", "t")),
    row("DescribeGroups", group(DESCRIBE), groups=["g"]),
    row("ListGroups", group(DESCRIBE), instead=(Acl(DESCRIBE),), shows=lists("groups", "group_id", "g")),
    row("DeleteGroups", Acl(DELETE, GROUP, "missing"), groups_names=["missing"]),
]

TRANSACTIONS = [
    row("FindCoordinator", transaction(DESCRIBE), variant="of a transaction", versions=range(1, 100), key="x", coordinator_keys=["x"],
        key_type=1),
    row("InitProducerId", transaction(WRITE), versions=range(6), transactional_id="x", transaction_timeout_ms=60_000),
    row("InitProducerId", Acl(IDEMPOTENT_WRITE), variant="for idempotence", versions=range(6), instead=(topic(WRITE, "*"),),
        transactional_id=None),
    row("AddPartitionsToTxn", transaction(WRITE), topic(WRITE), versions=range(4), v3_and_below_topics=PARTITIONS,
        **{f"v3_and_below_{name}": value for name, value in PRODUCER.items()}),
    row("AddPartitionsToTxn", Acl(CLUSTER_ACTION), variant="of a broker", versions=range(4, 100),
        transactions=[{**PRODUCER, "verify_only": True, "topics": PARTITIONS}]),
    row("AddOffsetsToTxn", transaction(WRITE), group(READ), **PRODUCER, group_id="g"),
    row("TxnOffsetCommit", transaction(WRITE), group(READ), topic(READ), **PRODUCER, group_id="g", topics=OFFSETS),
    row("EndTxn", transaction(WRITE), **PRODUCER, committed=False),
    row("WriteTxnMarkers", Acl(ALTER), instead=(Acl(CLUSTER_ACTION),),
        markers=[{"producer_id": 1 << 40, "transaction_result": False, "topics": [{"name": "missing", "partition_indexes": [0]}]}]),
    row("DescribeTransactions", transaction(DESCRIBE), transactional_ids=["x"]),
    row("ListTransactions", transaction(DESCRIBE), shows=lists("transaction_states", "transactional_id", "x")),
]

SETTINGS = [
    row("DescribeConfigs", topic(DESCRIBE_CONFIGS), resources=[{**TOPIC_SETTINGS, "configuration_keys": ["retention.ms"]}]),
    row("DescribeConfigs", Acl(DESCRIBE_CONFIGS), variant="of brokers", resources=[{**BROKER_SETTINGS, "configuration_keys": None}]),
    row("AlterConfigs", topic(ALTER_CONFIGS), resources=[TOPIC_SETTINGS], validate_only=True),
    row("AlterConfigs", Acl(ALTER_CONFIGS), variant="of brokers", resources=[BROKER_SETTINGS], validate_only=True),
    row("IncrementalAlterConfigs", topic(ALTER_CONFIGS), resources=[TOPIC_SETTINGS], validate_only=True),
    row("IncrementalAlterConfigs", Acl(ALTER_CONFIGS), variant="of brokers", resources=[BROKER_SETTINGS], validate_only=True),
    row("DescribeConfigs", group(DESCRIBE_CONFIGS), variant="of a group", resources=[{**GROUP_SETTINGS, "configuration_keys": None}]),
    row("AlterConfigs", group(ALTER_CONFIGS), variant="of a group", resources=[GROUP_SETTINGS], validate_only=True),
    row("IncrementalAlterConfigs", group(ALTER_CONFIGS), variant="of a group", resources=[GROUP_SETTINGS], validate_only=True),
    row("DescribeConfigs", Acl(DESCRIBE_CONFIGS), variant="of loggers", resources=[{**LOGGERS, "configuration_keys": None}]),
    row("IncrementalAlterConfigs", Acl(ALTER_CONFIGS), variant="of loggers", resources=[LOGGERS], validate_only=True),
    row("ListConfigResources", Acl(DESCRIBE_CONFIGS)),
]

SECURITY = [
    row("ApiVersions", client_software_name="test", client_software_version="1"),
    row("SaslHandshake", mechanism="PLAIN"),
    row("SaslAuthenticate", auth_bytes=b""),
    *map(refused, refused_wire.TOKENS + refused_wire.STREAMS),
    *(refused(api, Acl(CLUSTER_ACTION)) for api in refused_wire.STATES),
    row("DescribeAcls", Acl(DESCRIBE), **acl_filter(principal_filter="User:nobody")),
    row("CreateAcls", Acl(ALTER), creations=[topic(READ, "missing").creation("nobody")]),
    row("DeleteAcls", Acl(ALTER), filters=[acl_filter(principal_filter="User:nobody")]),
    row("DescribeUserScramCredentials", Acl(DESCRIBE), users=[{"name": "nobody"}]),
    row("AlterUserScramCredentials", Acl(ALTER), deletions=[{"name": "nobody", "mechanism": 1}]),
    row("DescribeClientQuotas", Acl(DESCRIBE_CONFIGS)),
    row("AlterClientQuotas", Acl(ALTER_CONFIGS), validate_only=True,
        entries=[{"entity": [{"entity_type": "user", "entity_name": "nobody"}], "ops": [{"key": "producer_byte_rate", "value": 1e6}]}]),
]

NODES = [
    row("DescribeCluster", Acl(DESCRIBE), include_cluster_authorized_operations=True,
        shows=lambda response: bool(response["authorized_operations"])),
    # Earlier versions have no error code.
    row("DescribeLogDirs", Acl(DESCRIBE), versions=range(3), variant="without a code", topics=None,
        shows=lambda response: bool(response["results"])),
    row("DescribeLogDirs", Acl(DESCRIBE), versions=range(3, 100), topics=None),
    row("AlterReplicaLogDirs", Acl(ALTER), dirs=[{"path": "/missing", "topics": PARTITIONS}]),
    row("ElectLeaders", Acl(ALTER), timeout_ms=30_000, topic_partitions=[{"topic": "t", "partitions": [0]}]),
    row("AlterPartitionReassignments", Acl(ALTER), timeout_ms=30_000,
        topics=[{"name": "t", "partitions": [{"partition_index": 0, "replicas": None}]}]),
    row("ListPartitionReassignments", Acl(DESCRIBE), timeout_ms=30_000, topics=None),
    row("DescribeQuorum", Acl(DESCRIBE), topics=[{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]),
    row("UpdateFeatures", Acl(ALTER), timeout_ms=30_000, feature_updates=[{"feature": "missing", "max_version_level": 1}]),
    row("UnregisterBroker", Acl(ALTER), body=struct.pack(">ib", NO_NODE, 0)),
    # Both name another cluster.
    row("AddRaftVoter", Acl(ALTER), fields=add_voter),
    row("RemoveRaftVoter", Acl(ALTER), body=b"\x06other" + struct.pack(">i", NO_NODE) + b"\1" * 16 + b"\0"),
]

ROWS = RECORDS + TOPICS + GROUPS + TRANSACTIONS + SETTINGS + SECURITY + NODES
