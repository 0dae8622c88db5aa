"""What each API needs of the ACLs, in each of its versions, and what a denial reveals.

Apache Kafka passes the tests that use `server`. To compare, give a single Kafka node a SASL_PLAINTEXT listener on 127.0.0.1 and the
settings that `PYTHONPATH=tests/cluster python tests/blackbox/support/acl_server.py` prints. Then set NORN_TEST_KAFKA_PORT to its port,
and KAFKA_LIBS.
"""

import os
import uuid

import pytest
from acl_rows import DENIAL, INDEXES, NO_NODE, ROWS, fetch, group, topic, transaction
from acl_server import (ALL, ALTER, CLUSTER, CLUSTER_DENIED, CREATE, DENIALS, DESCRIBE, DESCRIBE_CONFIGS, EVERYTHING, GROUP,
                        GROUP_DENIED, LITERAL, MATCH, PREFIXED, READ, SETTINGS, TOPIC, TOPIC_DENIED, TRANSACTIONAL_ID, WRITE, Acl,
                        Connection, Server, acl_filter, batch, codes, key_of)
from secured_broker import SecuredBroker
from waiting import wait_for

KAFKA_PORT = os.environ.get("NORN_TEST_KAFKA_PORT")
SERVERS = ["norn", *([pytest.param("kafka", marks=pytest.mark.kafka_tools)] if KAFKA_PORT else [])]
UNKNOWN_TOPIC, INVALID_TOPIC, ILLEGAL_SASL_STATE, INVALID_REQUEST, NOT_ATTEMPTED, UNKNOWN_TOPIC_ID = 3, 17, 34, 42, 55, 100
LOGIN_APIS = ("SaslHandshake", "SaslAuthenticate")
STORED = {"cluster": "other", "topic_id": str(uuid.UUID(int=7))}


def prepared(server):
    server.topic_id = server.topic("t")
    server.topic("other")
    server.commit("g", "t")
    server.producer("x")
    return server


@pytest.fixture(scope="module")
def norn_server(module_path):
    settings = {**SETTINGS, "connection.failed.authentication.delay.ms": 0}
    with SecuredBroker(module_path, "SASL_PLAINTEXT", **settings) as broker, Server(broker.port) as server:
        yield prepared(server)


@pytest.fixture(scope="module")
def kafka_server():
    with Server(int(KAFKA_PORT or 0)) as server:
        # Kafka advertises these versions of Produce, and rejects them.
        server.versions[key_of("Produce")] = server.versions[key_of("Produce")][3:]
        yield prepared(server)


@pytest.fixture(params=SERVERS)
def server(request):
    return request.getfixturevalue(f"{request.param}_server")


def versions(server, row):
    found = [version for version in server.versions[key_of(row.api)] if version in row.versions]
    assert found, row.name
    return found


def responses(server, row, *acls):
    """The response to the row's request in each version, for a user with these ACLs."""
    for version in versions(server, row):
        if row.uses_up:
            server.topic(row.uses_up)
        response = server.user(*acls).ask(row.api, version, **row.fields(version, server.topic_id))
        assert response is not None, f"version {version} has closed the connection"
        if row.uses_up and not codes(response):
            wait_for(lambda: not server.exists(row.uses_up))
        yield version, response


def each(rows):
    return pytest.mark.parametrize("row", list(rows), ids=lambda row: row.name)


def test_each_advertised_version_of_each_api_has_a_row(norn_server):
    advertised = {(key, version) for key, served in norn_server.versions.items() for version in served}
    assert advertised == {(key_of(row.api), version) for row in ROWS for version in versions(norn_server, row)}


@each(row for row in ROWS if row.api not in ("ApiVersions", "SaslHandshake"))
def test_a_request_before_the_login_closes_the_connection(server, row):
    for version in versions(server, row):
        with Connection(server.port) as connection:
            response = connection.ask(row.api, version, **row.fields(version, server.topic_id))
            if row.api == "SaslAuthenticate" and response is not None:
                assert codes(response) == {ILLEGAL_SASL_STATE} and not connection.receive_frame()
            else:
                assert response is None, version


@each(row for row in ROWS if row.grants)
def test_a_request_is_denied_without_each_of_its_grants(server, row):
    alternatives = [acl.denied() for acl in row.instead]
    all_but_one = [((*EVERYTHING, grant.denied(), *alternatives), grant) for grant in row.grants]
    for acls, missing in [((), row.grants[0]), *all_but_one]:
        for version, response in responses(server, row, *acls):
            if row.shows:
                assert not codes(response) and not row.shows(response), (version, acls, response)
            else:
                assert codes(response) == {DENIAL[missing.resource_type]}, (version, acls, response)


# Each login of these tests uses the other two.
@each(row for row in ROWS if row.api not in LOGIN_APIS)
def test_the_least_grants_allow_a_request(server, row):
    for acls in [row.grants, *((acl,) for acl in row.instead)]:
        for version, response in responses(server, row, *acls):
            assert not codes(response) & DENIALS, (version, acls, response)
            assert not row.shows or row.shows(response), (version, acls, response)


def by_name(items, key="name"):
    return {item[key]: codes(item) for item in items}


def test_a_denial_is_the_same_whether_a_topic_exists_or_not(server):
    names, nobody = ["t", "missing", "__consumer_offsets"], server.user()
    denied = {name: {TOPIC_DENIED} for name in names}
    described = nobody.ask("Metadata", 12, topics=[{"name": name} for name in names])["topics"]
    assert by_name(described) == denied and not any(each["topic_id"] or each["partitions"] for each in described)
    data = [{"name": name, "partition_data": [{"index": 0, "records": batch()}]} for name in names]
    assert by_name(nobody.ask("Produce", 9, acks=1, timeout_ms=30_000, topic_data=data)["responses"]) == denied
    assert by_name(nobody.ask("DeleteTopics", 5, topic_names=names, timeout_ms=30_000)["responses"]) == denied
    created = [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in names]
    assert by_name(nobody.ask("CreateTopics", 7, topics=created, timeout_ms=30_000)["topics"]) == denied
    for name in names:
        assert codes(nobody.ask("Fetch", 12, **fetch(12, None, name))) == {TOPIC_DENIED}
    assert not server.exists("missing")


def test_a_request_is_served_for_its_permitted_topics(server):
    user = server.user(topic(READ), topic(WRITE), group(READ), transaction(WRITE))
    expected = {"t": set(), "other": {TOPIC_DENIED}}
    data = [{"name": name, "partition_data": [{"index": 0, "records": batch()}]} for name in expected]
    assert by_name(user.ask("Produce", 9, acks=1, timeout_ms=30_000, topic_data=data)["responses"]) == expected
    topics = [each for name in expected for each in fetch(12, None, name)["topics"]]
    assert by_name(user.ask("Fetch", 12, **fetch(12, None, topics=topics))["responses"], "topic") == expected
    offsets = [{"name": name, "partitions": [{"partition_index": 0, "committed_offset": 99}]} for name in expected]
    assert by_name(user.ask("OffsetCommit", 8, group_id="g", generation_id_or_member_epoch=-1, topics=offsets)["topics"]) == expected
    stored = server.admin.ask("OffsetFetch", 7, group_id="g", topics=None)["topics"]
    assert {each["name"]: each["partitions"][0]["committed_offset"] for each in stored} == {"t": 99}
    added = user.ask("AddPartitionsToTxn", 3, v3_and_below_transactional_id="x",
                     v3_and_below_topics=[{"name": name, "partitions": [0]} for name in expected])
    assert by_name(added["results_by_topic_v3_and_below"]) == {"t": {NOT_ATTEMPTED}, "other": {TOPIC_DENIED}}
    found = user.ask("FindCoordinator", 4, key_type=0, coordinator_keys=["g", "h"])["coordinators"]
    assert by_name(found, "key") == {"g": set(), "h": {GROUP_DENIED}}


def test_offsets_and_transactions_show_only_topics_that_the_user_may_describe(server):
    server.commit("both", "t", "other")
    user = server.user(Acl(DESCRIBE, GROUP, "both"), Acl(DESCRIBE, TRANSACTIONAL_ID, "both"), topic(DESCRIBE))
    assert by_name(user.ask("OffsetFetch", 7, group_id="both", topics=None)["topics"]) == {"t": set()}
    named = user.ask("OffsetFetch", 7, group_id="both", topics=[*INDEXES, {"name": "other", "partition_indexes": [0]}])["topics"]
    assert {each["name"]: each["partitions"][0]["committed_offset"] for each in named} == {"t": 7, "other": -1}
    producer_id, epoch = server.producer("both")
    server.until_done("AddPartitionsToTxn", 3, v3_and_below_transactional_id="both", v3_and_below_producer_id=producer_id,
                      v3_and_below_producer_epoch=epoch, v3_and_below_topics=[{"name": name, "partitions": [0]} for name in ("t", "other")])
    described = user.ask("DescribeTransactions", 0, transactional_ids=["both"])["transaction_states"][0]
    assert [each["topic"] for each in described["topics"]] == ["t"]


def test_a_topic_id_reveals_no_name(server):
    def names(response, field):
        return [(each["name"], each["error_code"]) for each in response[field]]

    known, unknown = ([{"name": None, "topic_id": topic_id}] for topic_id in (server.topic_id, uuid.UUID(int=1 << 100)))
    nobody, describing = server.user(), server.user(topic(DESCRIBE), topic(DESCRIBE, "missing"))
    assert names(nobody.ask("Metadata", 12, topics=known), "topics") == [(None, TOPIC_DENIED)]
    assert names(nobody.ask("Metadata", 12, topics=unknown), "topics") == [(None, UNKNOWN_TOPIC_ID)]
    assert codes(nobody.ask("Fetch", 13, **fetch(13, unknown[0]["topic_id"]))) == {UNKNOWN_TOPIC_ID}
    offsets = [{"topic_id": unknown[0]["topic_id"], "partitions": [{"partition_index": 0}]}]
    assert codes(server.user(group(READ)).ask("OffsetCommit", 10, group_id="g", topics=offsets)) == {UNKNOWN_TOPIC_ID}
    for user, topics, expected in [(nobody, known, (None, TOPIC_DENIED)), (nobody, unknown, (None, UNKNOWN_TOPIC_ID)),
                                   (describing, known, ("t", TOPIC_DENIED)),
                                   (describing, [{"name": "missing"}], ("missing", UNKNOWN_TOPIC))]:
        assert names(user.ask("DeleteTopics", 6, topics=topics, timeout_ms=30_000), "responses") == [expected]


def test_metadata_creates_a_topic_only_for_a_user_who_may(server):
    prefix = f"auto-{uuid.uuid4()}"
    describe = Acl(DESCRIBE, TOPIC, prefix, pattern=PREFIXED)

    def asks(name, *acls, creates=True):
        return codes(server.user(describe, *acls).ask("Metadata", 12, topics=[{"name": name}], allow_auto_topic_creation=creates))

    assert asks(prefix) == {TOPIC_DENIED} and asks(prefix, creates=False) == {UNKNOWN_TOPIC}
    for name, grant in [(f"{prefix}-1", topic(CREATE, f"{prefix}-1")), (f"{prefix}-2", Acl(CREATE))]:
        wait_for(lambda: not asks(name, grant))
    assert not server.exists(prefix)


def test_the_creator_of_a_topic_sees_its_settings_only_with_a_grant(server):
    def created(*acls):
        topics = [{"name": "new", "num_partitions": 1, "replication_factor": 1}]
        result = server.user(topic(CREATE, "new"), *acls).ask("CreateTopics", 7, topics=topics, validate_only=True, timeout_ms=30_000)
        return [(each["error_code"], each["topic_config_error_code"], each["num_partitions"], bool(each["configs"]))
                for each in result["topics"]]

    assert created() == [(0, TOPIC_DENIED, -1, False)]
    assert created(topic(DESCRIBE_CONFIGS, "new")) == [(0, 0, 1, True)]


def test_responses_state_the_operations_of_the_user(server):
    user = server.user(topic(WRITE), group(READ), Acl(ALTER))
    described = user.ask("Metadata", 10, topics=[{"name": "t"}], include_topic_authorized_operations=True,
                         include_cluster_authorized_operations=True)
    assert described["topics"][0]["authorized_operations"] == {WRITE, DESCRIBE}
    assert described["authorized_operations"] == {ALTER, DESCRIBE}
    described = user.ask("DescribeTopicPartitions", 0, topics=[{"name": "t"}], response_partition_limit=10, cursor=None)
    assert described["topics"][0]["topic_authorized_operations"] == 1 << WRITE | 1 << DESCRIBE
    described = user.ask("DescribeGroups", 5, groups=["g"], include_authorized_operations=True)
    assert described["groups"][0]["authorized_operations"] == {READ, DESCRIBE}
    assert not server.user(Acl(CREATE)).ask("DescribeCluster", 0, include_cluster_authorized_operations=True)["authorized_operations"]


def test_a_grant_opens_no_internal_topic_for_writing(server):
    data = [{"name": "__consumer_offsets", "partition_data": [{"index": 0, "records": batch()}]}]
    assert codes(server.user(*EVERYTHING).ask("Produce", 9, acks=1, timeout_ms=30_000, topic_data=data)) == {INVALID_TOPIC}
    added = server.user(*EVERYTHING).ask("AddPartitionsToTxn", 3, v3_and_below_transactional_id="x",
                                         v3_and_below_topics=[{"name": "__consumer_offsets", "partitions": [0]}])
    assert codes(added) == {TOPIC_DENIED}


def test_a_denied_produce_without_acks_closes_the_connection(server):
    with server.new_user() as user:
        assert user.ask("Produce", 9, acks=0, topic_data=[{"name": "t", "partition_data": [{"index": 0, "records": batch()}]}]) is None


def test_a_replica_id_opens_no_topic(server):
    for replica_id in (-2, 1, NO_NODE):
        assert codes(server.user().ask("Fetch", 12, **fetch(12, None, replica_id=replica_id))) == {TOPIC_DENIED}


def test_prefixes_hosts_and_denials_decide(server):
    def may_read(*acls):
        return not codes(server.user(*acls).ask("Fetch", 12, **fetch(12, None, "other")))

    prefixed = Acl(READ, TOPIC, "o", pattern=PREFIXED)
    assert may_read(prefixed, prefixed._replace(name="otha")) and not may_read(prefixed._replace(pattern=LITERAL))
    assert may_read(prefixed._replace(host="127.0.0.1")) and not may_read(prefixed._replace(host="192.0.2.1"))
    assert not may_read(topic(READ, "other"), Acl(ALL, TOPIC, "*").denied())
    assert may_read(prefixed, topic(DESCRIBE, "other").denied())


def test_filters_select_acls_and_invalid_ones_are_rejected(server):
    acls = [topic(READ, "abc"), topic(READ, "*"), Acl(READ, TOPIC, "ab", pattern=PREFIXED), Acl(READ, GROUP, "abc"), topic(WRITE, "x")]
    with server.new_user(*acls) as user:
        own = {"principal_filter": f"User:{user.user}"}

    def names(**fields):
        return sorted(each["resource_name"] for each in server.admin.ask("DescribeAcls", 3, **acl_filter(**own, **fields))["resources"])

    assert names(resource_name_filter="abc") == ["abc", "abc"] and names(pattern_type_filter=PREFIXED) == ["ab"]
    assert names(resource_type_filter=TOPIC, resource_name_filter="abc", pattern_type_filter=MATCH) == ["*", "ab", "abc"]
    filters = [acl_filter(**own, operation=WRITE), acl_filter(**own, resource_name_filter="x"), acl_filter(**own, host_filter="none")]
    deleted = server.admin.ask("DeleteAcls", 3, filters=filters)["filter_results"]
    assert [[acl["resource_name"] for acl in each["matching_acls"]] for each in deleted] == [["x"], ["x"], []]
    creations = [Acl(READ, CLUSTER, "other").creation("a"), topic(READ, "").creation("a"), {**acls[0].creation("a"), "principal": "a"},
                 acls[0].creation(user.user)]
    results = server.admin.ask("CreateAcls", 3, creations=creations)["results"]
    assert [each["error_code"] for each in results] == [INVALID_REQUEST] * 3 + [0]
    wait_for(lambda: server.count_acls(user.user) == len(acls) - 1)


@pytest.mark.parametrize(("command", "fields", "operation"), [
    ("list", {}, DESCRIBE),
    ("plan_balance", {}, DESCRIBE),
    ("check_acl", {"principal": "User:a", "host": "127.0.0.1", "operation": "Read", "resource_type": "Topic", "name": "t"}, DESCRIBE),
    ("add", {"node": NO_NODE}, ALTER),
    ("remove", {"node": NO_NODE}, ALTER),
    ("cancel_removal", {"node": NO_NODE}, ALTER),
    ("balance", {}, ALTER),
    ("cancel_balance", {}, ALTER),
    ("tier_folders", {}, DESCRIBE),
    ("tier_describe", {"source": STORED, "is_brief": False}, DESCRIBE),
    ("tier_claims", {"cluster": "other"}, DESCRIBE),
    ("tier_status", {"is_led": False}, DESCRIBE),
    ("tier_verify", {"source": STORED, "partition": 0, "from": 0}, ALTER),
    ("tier_restore", {"source": STORED, "name": "a", "configs": {}, "takes_over": False, "is_dry_run": True}, ALTER),
    ("tier_inspect", {"source": STORED, "is_brief": False}, DESCRIBE),
    ("tier_waiting", {"is_led": False}, DESCRIBE),
    ("tier_verify_partitions", {"source": STORED, "partitions": [[0, 0]]}, ALTER),
    ("tier_restore_topic", {"restore": {"source": STORED, "name": "a", "configs": {}, "takes_over": False, "is_dry_run": True},
                            "with_deleted": False, "with_groups": True}, ALTER),
    ("tier_restore_groups", {}, ALTER),
    ("tier_purge", {"source": STORED}, ALTER),
    ("tier_reclaim", {}, ALTER),
    ("mirror_status", {}, DESCRIBE),
    ("mirror_create", {"name": "", "options": {"topics": "t", "groups": ""}, "dry_run": True}, ALTER),
    ("mirror_promote", {"name": "none"}, ALTER),
    ("mirror_delete", {"name": "none"}, ALTER),
    ("mirror_accept", {"name": "none", "differences": ["taken:*"]}, ALTER),
    ("mirror_recopy", {"name": "none", "topics": ["t"]}, ALTER),
])
def test_norns_own_commands_need_a_grant_on_the_cluster(norn_server, command, fields, operation):
    with Connection(norn_server.port) as anonymous:
        assert anonymous.command(command, **fields) is None
    for acls in [(), (*EVERYTHING, Acl(operation).denied())]:
        assert codes(norn_server.user(*acls).command(command, **fields)) == {CLUSTER_DENIED}
    assert not codes(norn_server.user(Acl(operation)).command(command, **fields)) & DENIALS


def test_a_replica_id_changes_no_outcome(norn_server):
    for replica_id in (-2, -1, 1):
        request = fetch(12, None, replica_id=replica_id)
        assert codes(norn_server.user(Acl(ALL)).ask("Fetch", 12, **request)) == {TOPIC_DENIED}
        assert not codes(norn_server.user(topic(READ)).ask("Fetch", 12, **request))
