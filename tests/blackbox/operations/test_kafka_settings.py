"""Settings and quotas in the forms that work with Kafka have its effect."""

import contextlib
import time

import pytest
from acl_server import Connection, codes
from broker import Broker, free_port
from waiting import wait_for

TOPIC, BROKER = 2, 4
SET, DELETE, APPEND = 0, 1, 2
INVALID_CONFIG, INVALID_REQUEST = 40, 42
OVERRIDES, RATE = "max.connections.per.ip.overrides", "max.connection.creation.rate"
PACED_PER_SECOND = 4


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    broker = Broker(tmp_path_factory.mktemp("settings"), **{
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,NARROW:PLAINTEXT,PACED:PLAINTEXT",
        "listener.name.narrow.max.connections": 2, f"listener.name.paced.{RATE}": PACED_PER_SECOND,
        "max.connections.per.ip": 0, OVERRIDES: "localhost:100", "max.request.partition.size.limit": 2})
    broker.narrow_port, broker.paced_port = free_port(), free_port()
    broker.settings["listeners"] += f",NARROW://127.0.0.1:{broker.narrow_port},PACED://127.0.0.1:{broker.paced_port}"
    with broker, Connection(broker.port) as broker.admin:
        yield broker


def alter(admin, name, value, operation=SET, resource=(BROKER, "1")):
    edits = [{"name": name, "config_operation": operation, "value": value}]
    resources = [{"resource_type": resource[0], "resource_name": resource[1], "configs": edits}]
    return admin.ask("IncrementalAlterConfigs", 1, resources=resources)["responses"][0]


def described(admin, name):
    resources = [{"resource_type": BROKER, "resource_name": "1", "configuration_keys": [name]}]
    return admin.ask("DescribeConfigs", 4, resources=resources)["results"][0]["configs"][0]["value"]


def admitted(port, count, source=None):
    """How many of `count` simultaneous connections are served."""
    served = 0
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            with contextlib.suppress(ConnectionError):
                served += bool(stack.enter_context(Connection(port, source=source)).ask("ApiVersions", 0))
    return served


def throttled(node):
    return node.metric('norn_quota_throttled_total{quota="connection_creation_rate"}')


def test_hosts_and_listeners_have_their_own_limits_of_connections(node):
    assert (admitted(node.narrow_port, 3), admitted(node.port, 3), admitted(node.port, 1, "127.0.0.2")) == (2, 3, 0)
    assert alter(node.admin, OVERRIDES, "127.0.0.2")["error_code"] == INVALID_REQUEST
    assert not codes(alter(node.admin, OVERRIDES, "localhost:100,127.0.0.2:2"))
    assert admitted(node.port, 3, "127.0.0.2") == 2


def test_connections_beyond_the_creation_rate_wait(node):
    before = throttled(node)
    assert not codes(alter(node.admin, RATE, "1"))
    wait_for(lambda: admitted(node.port, 2) == 2 and throttled(node) > before)
    assert not codes(alter(node.admin, RATE, None, DELETE))


def test_the_creation_rate_of_a_listener_delays_only_its_own_connections(node):
    count = 3 * PACED_PER_SECOND
    began = time.monotonic()
    assert admitted(node.paced_port, count) == count
    # A listener that has had no connection admits those of one second at once.
    assert time.monotonic() - began >= 2
    before = throttled(node)
    assert (admitted(node.port, count), throttled(node)) == (count, before)


def test_scripts_may_tune_what_norn_lacks_and_repeat_what_it_read_at_startup(node):
    assert not codes(alter(node.admin, "remote.log.reader.threads", "20"))
    assert described(node.admin, "remote.log.reader.threads") == "20"
    for name in ("listeners", "num.io.threads", "ssl.client.auth", "transaction.partition.verification.enable"):
        assert not codes(alter(node.admin, name, described(node.admin, name))), name
    assert "restart" in alter(node.admin, "ssl.client.auth", "required")["error_message"]


def test_lists_with_a_slip_are_rejected_and_pages_keep_their_limit(node):
    topic = {"name": "t", "num_partitions": 3, "replication_factor": 1}
    slip = [{"name": "cleanup.policy", "value": ","}]
    assert codes(node.admin.ask("CreateTopics", 5, timeout_ms=30_000, topics=[{**topic, "configs": slip}])) == {INVALID_CONFIG}
    assert not codes(node.admin.ask("CreateTopics", 5, timeout_ms=30_000, topics=[topic]))
    for edit in (("cleanup.policy", ",", SET), ("leader.replication.throttled.replicas", "0-1", APPEND)):
        assert alter(node.admin, *edit, resource=(TOPIC, "t"))["error_code"] == INVALID_CONFIG
    page = node.admin.ask("DescribeTopicPartitions", 0, topics=[{"name": "t"}], response_partition_limit=100, cursor=None)
    assert len(page["topics"][0]["partitions"]) == 2


def test_a_quota_may_name_a_host(node):
    def quota(host, **edit):
        entry = {"entity": [{"entity_type": "ip", "entity_name": host}], "ops": [{"key": "connection_creation_rate", **edit}]}
        return codes(node.admin.ask("AlterClientQuotas", 1, entries=[entry]))

    def names(host):
        components = [{"entity_type": "ip", "match_type": 0, "match": host}]
        return [entry["entity"][0]["entity_name"] for entry in node.admin.ask("DescribeClientQuotas", 1, components=components)["entries"]]

    assert (quota("no host", value=1000.0), quota("localhost", value=1000.0)) == ({INVALID_REQUEST}, set())
    assert (names("localhost"), names("127.0.0.1")) == (["localhost"], ["127.0.0.1"])
    assert not quota("localhost", remove=True) and not names("127.0.0.1")


def test_a_value_that_the_last_release_would_ignore_waits_for_the_feature_level(tmp_path):
    with Broker(tmp_path, internal__feature__level__max=8) as broker, Connection(broker.port) as admin:
        assert "needs feature level 9" in alter(admin, OVERRIDES, "127.0.0.2:2")["error_message"]
        assert not codes(alter(admin, RATE, str(2**31 - 1)))
