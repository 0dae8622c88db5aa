"""A server with an authorizer, Norn or Kafka, and raw requests of users with chosen ACLs.

As a program it prints the settings that a Kafka broker needs for the tests: see test_acl_rules.py.
"""

import itertools
import json
import socket
import struct
from typing import NamedTuple

import group_wire
import refused_wire
import share_group_wire
import share_wire
from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.record.default_records import DefaultRecordBatchBuilder
from logins import PLAIN_MODULE, jaas
from profiles import AUTO_CREATE
from secured import AUTHORIZER
from waiting import wait_for

TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID = 2, 3, 4, 5
ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS, ALTER_CONFIGS, IDEMPOTENT_WRITE = range(2, 13)
ANY, MATCH, LITERAL, PREFIXED = 1, 2, 3, 4
DENY, ALLOW = 2, 3
TOPIC_DENIED, GROUP_DENIED, CLUSTER_DENIED, TRANSACTIONAL_ID_DENIED = 29, 30, 31, 53
DENIALS = {TOPIC_DENIED, GROUP_DENIED, CLUSTER_DENIED, TRANSACTIONAL_ID_DENIED}
PRIVATE_KEY = 30_000

# The users log in with PLAIN. They exist only on the loopback ports of these tests.
USERS = ["admin", *(f"u{number}" for number in range(250))]
PASSWORD = "of-a-test"
SETTINGS = {
    **AUTO_CREATE,
    "sasl.enabled.mechanisms": "PLAIN",
    "listener.name.sasl_plaintext.plain.sasl.jaas.config": jaas(PLAIN_MODULE, {f"user_{user}": PASSWORD for user in USERS}),
    "authorizer.class.name": AUTHORIZER,
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
}
# A node with logins opens a plaintext peer port only with this setting.
OPEN_PEER_PORT = {"listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT"}

MESSAGES = {name: getattr(module, name) for module in (admin, consumer, metadata, producer, sasl) for name in dir(module)}
# kafka-python lacks these APIs. Their responses begin with a throttle time and an error code, unless they have a reader.
RAW_KEYS = {"UnregisterBroker": 64, "AddRaftVoter": 80, "RemoveRaftVoter": 81, **group_wire.KEYS, **share_wire.KEYS,
            **share_group_wire.KEYS, **refused_wire.KEYS}
RAW_ANSWERS = {**group_wire.ANSWERS, **share_wire.ANSWERS, **share_group_wire.ANSWERS, **refused_wire.ANSWERS}
# By API and version, where the response differs from that of the first version.
LATER_ANSWERS = {**share_wire.LATER_ANSWERS, **share_group_wire.LATER_ANSWERS, **refused_wire.LATER_ANSWERS}


class Acl(NamedTuple):
    operation: int
    resource_type: int = CLUSTER
    name: str = "kafka-cluster"
    permission: int = ALLOW
    pattern: int = LITERAL
    host: str = "*"

    def denied(self):
        return self._replace(permission=DENY)

    def creation(self, user):
        return {"resource_type": self.resource_type, "resource_name": self.name, "resource_pattern_type": self.pattern,
                "principal": f"User:{user}", "host": self.host, "operation": self.operation, "permission_type": self.permission}


EVERYTHING = [Acl(ALL), *(Acl(ALL, kind, "*") for kind in (TOPIC, GROUP, TRANSACTIONAL_ID))]


def acl_filter(**fields):
    return {"resource_type_filter": ANY, "resource_name_filter": None, "pattern_type_filter": ANY, "principal_filter": None,
            "host_filter": None, "operation": ANY, "permission_type": ANY, **fields}


def key_of(api):
    return RAW_KEYS[api] if api in RAW_KEYS else MESSAGES[f"{api}Request"].API_KEY


def built(kind, fields, **options):
    """A message of kafka-python from nested dictionaries."""
    def value(name, given):
        field = kind.fields[name]
        if given and field.is_struct_array():
            return [built(field.data_class, item) for item in given]
        return built(field.data_class, given) if given and field.is_struct() else given

    return kind(**{name: value(name, given) for name, given in fields.items()}, **options)


def codes(response):
    """The error codes anywhere in a response, without 0."""
    if isinstance(response, list):
        return set().union(*map(codes, response))
    if not isinstance(response, dict):
        return set()
    own = {value for name, value in response.items() if name in ("error_code", "partition_error_code") and value}
    return own | codes(list(response.values()))


def batch(value=b"v", producer_id=-1, epoch=-1):
    """One record, which is transactional if it has a producer."""
    is_transactional = producer_id >= 0
    builder = DefaultRecordBatchBuilder(2, 0, is_transactional, producer_id, epoch, 0 if is_transactional else -1, 1 << 20)
    builder.append(0, None, None, value, [])
    return bytes(builder.build())


class Connection:
    """Responses are dictionaries, or None if the server has closed the connection."""

    def __init__(self, port, user=None, source=None):
        self.user = user
        self.socket = socket.create_connection(("127.0.0.1", port), 90, source and (source, 0))
        self.responses = self.socket.makefile("rb")
        if user:
            assert not codes(self.ask("SaslHandshake", 1, mechanism="PLAIN"))
            assert not codes(self.ask("SaslAuthenticate", 1, auth_bytes=f"\0{user}\0{PASSWORD}".encode()))

    def ask(self, api, version, client_id="test", **fields):
        self.send(api, version, client_id, **fields)
        return self.receive(api, version)

    def send(self, api, version, client_id="test", **fields):
        if api in RAW_KEYS:
            tags = b"" if (api, version) in refused_wire.NOT_FLEXIBLE else group_wire.NO_TAGS
            return self.send_frame(struct.pack(">hhih", RAW_KEYS[api], version, 1, -1) + tags + fields["body"])
        request = built(MESSAGES[f"{api}Request"], fields, version=version)
        request.with_header(1, client_id)
        return self.send_frame(request.encode(header=True))

    def receive(self, api, version):
        if not (frame := self.receive_frame()):
            return None
        if api in RAW_ANSWERS:
            return LATER_ANSWERS.get((api, version), RAW_ANSWERS[api])(frame)
        if api in RAW_KEYS:
            return {"error_code": int.from_bytes(frame[9:11], "big", signed=True)}
        return MESSAGES[f"{api}Response"].decode(frame, version=version, header=True).to_dict(json=False)

    def command(self, command, **fields):
        """Sends a command of Norn's private API."""
        self.send_frame(struct.pack(">hhih", PRIVATE_KEY, 0, 1, -1) + json.dumps({"command": command, **fields}).encode())
        frame = self.receive_frame()
        return json.loads(frame[4:]) if frame else None

    def send_frame(self, frame):
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def receive_frame(self):
        try:
            return self.responses.read(int.from_bytes(self.responses.read(4), "big"))
        except ConnectionResetError:
            return b""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.responses.close()
        self.socket.close()


class Server:
    """The SASL_PLAINTEXT port of a broker with `SETTINGS`, whose super user is `admin`."""

    def __init__(self, port):
        self.port, self.admin = port, Connection(port, "admin")
        self.users = itertools.islice(USERS, 1, None)
        self.by_acls = {}
        self.versions = {api["api_key"]: range(api["min_version"], api["max_version"] + 1)
                         for api in self.admin.ask("ApiVersions", 0)["api_keys"]}

    def user(self, *acls):
        """The connection of a user with exactly these ACLs. Tests share it, and must not change them."""
        if acls not in self.by_acls:
            self.by_acls[acls] = self.new_user(*acls)
        return self.by_acls[acls]

    def new_user(self, *acls):
        user = next(self.users)
        self.revoke(user)
        self.grant(user, *acls)
        return Connection(self.port, user)

    def grant(self, user, *acls):
        count = self.count_acls(user) + len(acls)
        assert not codes(self.admin.ask("CreateAcls", 3, creations=[acl.creation(user) for acl in acls]))
        # Kafka's brokers learn of a change after the controller has answered.
        wait_for(lambda: self.count_acls(user) == count)

    def revoke(self, user):
        assert not codes(self.admin.ask("DeleteAcls", 3, filters=[acl_filter(principal_filter=f"User:{user}")]))
        wait_for(lambda: self.count_acls(user) == 0)

    def count_acls(self, user):
        described = self.admin.ask("DescribeAcls", 3, **acl_filter(principal_filter=f"User:{user}"))
        return sum(len(resource["acls"]) for resource in described["resources"])

    def topic(self, name):
        """Creates a topic unless it exists. Returns its id once it has a leader."""
        found = {}

        def is_led():
            found.update(self.admin.ask("Metadata", 12, topics=[{"name": name}], allow_auto_topic_creation=True)["topics"][0])
            offsets = [{"name": name, "partitions": [{"partition_index": 0, "timestamp": -1}]}]
            return not codes(found) and not codes(self.admin.ask("ListOffsets", 1, replica_id=-1, topics=offsets))

        wait_for(is_led)
        return found["topic_id"]

    def exists(self, name):
        return not codes(self.admin.ask("Metadata", 12, topics=[{"name": name}], allow_auto_topic_creation=False))

    def block_responses(self, client, topic):
        """Makes the client's later responses wait behind a Fetch response that exceeds the buffers of its socket."""
        self.topic(topic)
        data = [{"name": topic, "partition_data": [{"index": 0, "records": batch(bytes(900_000))}]}]
        for _ in range(8):
            assert not codes(self.admin.ask("Produce", 9, acks=-1, timeout_ms=30_000, topic_data=data))
        partitions = [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 24}]
        client.send("Fetch", 12, replica_id=-1, max_bytes=1 << 24, topics=[{"topic": topic, "partitions": partitions}])
        assert client.responses.peek(1)

    def until_done(self, api, version, **fields):
        """Repeats a request of the super user while its coordinator is missing or busy."""
        return wait_for(lambda: self.admin.ask(api, version, **fields), lambda response: not codes(response))

    def commit(self, group, *topics):
        self.until_done("FindCoordinator", 1, key=group, key_type=0)
        offsets = [{"name": topic, "partitions": [{"partition_index": 0, "committed_offset": 7}]} for topic in topics]
        self.until_done("OffsetCommit", 8, group_id=group, generation_id_or_member_epoch=-1, topics=offsets)

    def producer(self, transactional_id):
        """The id and the epoch of a new transactional producer."""
        self.until_done("FindCoordinator", 1, key=transactional_id, key_type=1)
        response = self.until_done("InitProducerId", 1, transactional_id=transactional_id, transaction_timeout_ms=600_000)
        return response["producer_id"], response["producer_epoch"]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for connection in (self.admin, *self.by_acls.values()):
            connection.__exit__()


if __name__ == "__main__":
    # Kafka's own connections are anonymous.
    for setting, text in {**SETTINGS, "super.users": "User:admin;User:ANONYMOUS"}.items():
        print(f"{setting}={text}")
