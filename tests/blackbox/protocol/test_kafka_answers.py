"""The newest versions of Kafka 4.3's APIs, and answers on which its tools and tests rely."""

import uuid

import group_wire
import pytest
import refused_wire
from acl_rows import OF_BROKER
from acl_server import SETTINGS, Connection, Server, batch, codes, key_of
from broker import free_port
from secured_broker import SecuredBroker

INVALID_GROUP_ID, UNSUPPORTED_VERSION, POLICY_VIOLATION, INVALID_PRODUCER_EPOCH = 24, 35, 44, 47
TOKENS_DISABLED, TOKENS_NOT_ALLOWED, UNKNOWN_TOPIC_ID = 61, 64, 100


@pytest.fixture
def server(tmp_path):
    node, plain_port = SecuredBroker(tmp_path / "node", "SASL_PLAINTEXT", **SETTINGS), free_port()
    node.settings["listeners"] += f",PLAINTEXT://127.0.0.1:{plain_port}"
    with node, Server(node.port) as running, Connection(plain_port) as anonymous:
        running.anonymous = anonymous
        yield running


@pytest.fixture
def name():
    return f"t{uuid.uuid4().hex[:8]}"


def produce(server, name, records, **fields):
    data = [{"name": name, "partition_data": [{"index": 0, "records": records}]}]
    server.until_done("Produce", 12, acks=-1, timeout_ms=60_000, topic_data=data, **fields)


def list_offset(server, name, version, timestamp):
    topics = [{"name": name, "partitions": [{"partition_index": 0, "timestamp": timestamp}]}]
    [found] = server.admin.ask("ListOffsets", version, replica_id=-1, isolation_level=1, topics=topics)["topics"][0]["partitions"]
    return found["error_code"], found["offset"]


def test_each_listener_has_the_apis_by_which_tools_know_kafka_4(server):
    listed = {api["api_key"]: api["max_version"] for api in server.anonymous.ask("ApiVersions", 0)["api_keys"]}
    assert listed == {key: versions[-1] for key, versions in server.versions.items()}
    # Kafka 4 has removed the keys 4 to 7. Its brokers list telemetry only if it is configured, and not the APIs of controllers.
    assert set(range(93)) ^ set(listed) == {4, 5, 6, 7, 52, 53, 54, 56, 58, 59, 62, 63, 67, 70, 71, 72, 73, 82}
    newest = {"ShareFetch": 2, "ShareAcknowledge": 2, "DescribeShareGroupOffsets": 1, "OffsetCommit": 10, "OffsetFetch": 10,
              "ListOffsets": 11, "DescribeLogDirs": 5, "WriteTxnMarkers": 2, "AddRaftVoter": 1, "WriteShareGroupState": 1,
              "ReadShareGroupStateSummary": 1, "StreamsGroupHeartbeat": 0, "StreamsGroupDescribe": 0}
    assert {api: listed[key_of(api)] for api in newest} == newest
    for api in refused_wire.STATES + refused_wire.STREAMS:
        assert codes(server.admin.ask(api, 0, body=refused_wire.body(api, 0))) == {UNSUPPORTED_VERSION}
    for api in refused_wire.TOKENS:
        refusals = [client.ask(api, 2, body=refused_wire.body(api, 2))["error_code"] for client in (server.admin, server.anonymous)]
        assert refusals == [TOKENS_DISABLED, TOKENS_NOT_ALLOWED]


def test_a_commit_by_id_does_not_reach_a_new_topic_of_the_same_name(server, name):
    def commit(*ids):
        topics = [{"topic_id": each, "partitions": [{"partition_index": 0, "committed_offset": 10}]} for each in ids]
        return {each["topic_id"]: codes(each) for each in server.admin.ask("OffsetCommit", 10, group_id=name, topics=topics)["topics"]}

    def committed(*ids):
        topics = [{"topic_id": each, "partition_indexes": [0]} for each in ids] or None
        [group] = server.admin.ask("OffsetFetch", 10, groups=[{"group_id": name, "topics": topics}])["groups"]
        return {each["topic_id"]: codes(each) or each["partitions"][0]["committed_offset"] for each in group["topics"]}

    old, other = server.topic(name), server.topic(f"{name}-other")
    server.commit(name, name)
    assert committed() == {old: 7}
    server.until_done("DeleteTopics", 5, topic_names=[name], timeout_ms=60_000)
    new = server.topic(name)
    assert commit(old, other) == {old: {UNKNOWN_TOPIC_ID}, other: set()}
    assert committed(old, new, other, new) == {old: {UNKNOWN_TOPIC_ID}, new: -1, other: 10}
    assert commit(new) == {new: set()} and committed() == {new: 10, other: 10}


def test_records_can_be_deleted_unless_the_topic_is_only_compacted(server, name):
    def delete_all(topic):
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": -1}]}]
        return codes(server.admin.ask("DeleteRecords", 2, topics=topics, timeout_ms=60_000))

    for policy in ("", "compact"):
        configs = [{"name": "cleanup.policy", "value": policy}]
        topics = [{"name": name + policy, "num_partitions": 1, "replication_factor": 1, "configs": configs}]
        server.until_done("CreateTopics", 7, topics=topics, timeout_ms=60_000)
        server.topic(name + policy)
    produce(server, name, batch())
    assert delete_all(name) == set() and list_offset(server, name, 9, -2) == (0, 1)
    assert delete_all(f"{name}compact") == {POLICY_VIOLATION}


def test_no_offset_waits_for_an_upload(server, name):
    server.topic(name)
    assert [list_offset(server, name, version, -6) for version in (10, 11)] == [(UNSUPPORTED_VERSION, -1), (0, -1)]


def test_a_marker_of_transaction_version_2_must_raise_the_epoch(server, name):
    def abort(marker_epoch):
        marker = {"producer_id": producer_id, "producer_epoch": marker_epoch, "transaction_result": False, "transaction_version": 2,
                  "topics": [{"name": name, "partition_indexes": [0]}]}
        return codes(server.admin.ask("WriteTxnMarkers", 2, markers=[marker]))

    server.topic(name)
    producer_id, epoch = server.producer(name)
    produce(server, name, batch(producer_id=producer_id, epoch=epoch), transactional_id=name)
    assert abort(epoch) == {INVALID_PRODUCER_EPOCH} and list_offset(server, name, 11, -1) == (0, 0)
    assert abort(epoch + 1) == set() and list_offset(server, name, 11, -1) == (0, 2)
    assert abort(epoch + 1) == set(), "a repeat is harmless"


def test_a_member_without_a_pattern_has_an_empty_one(server, name):
    server.until_done("FindCoordinator", 1, key=name, key_type=0)
    server.until_done("ConsumerGroupHeartbeat", 1, body=group_wire.heartbeat(name, topics=["subscribed"]))
    server.admin.send("ConsumerGroupDescribe", 1, body=group_wire.description(name))
    assert group_wire.texts(["subscribed"]) + group_wire.text("") in server.admin.receive_frame()


def test_no_offsets_are_deleted_for_the_empty_group_id(server):
    assert codes(server.admin.ask("OffsetDelete", 0, group_id="", topics=[])) == {INVALID_GROUP_ID}


def test_a_throttle_is_listed_only_if_it_is_set_or_named(server):
    def throttles(keys=None):
        [result] = server.admin.ask("DescribeConfigs", 4, resources=[{**broker, "configuration_keys": keys}])["results"]
        return [each["name"] for each in result["configs"] if each["name"].endswith("throttled.rate")]

    broker, rate = {"resource_type": OF_BROKER, "resource_name": "1"}, "leader.replication.throttled.rate"
    assert throttles() == [] and throttles([rate]) == [rate]
    server.until_done("IncrementalAlterConfigs", 1, resources=[{**broker, "configs": [{"name": rate, "value": "1000"}]}])
    assert throttles() == [rate]
