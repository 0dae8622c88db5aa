"""The requests of one connection take effect in their order, even if the client does not wait for the responses."""

import pytest
from acl_rows import fetch
from acl_server import SETTINGS, Server, batch, codes
from secured_broker import SecuredBroker

ROUNDS = 5
OFFSET_METADATA_TOO_LARGE = 12


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with SecuredBroker(tmp_path_factory.mktemp("order"), "SASL_PLAINTEXT", **SETTINGS) as node, Server(node.port) as running:
        yield running


def pipelined(server, *requests):
    """Sends the requests in one write, and returns their responses."""
    client, frames = server.admin, []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(client, "send_frame", frames.append)
        for api, version, fields in requests:
            client.send(api, version, **fields)
    client.socket.sendall(b"".join(len(frame).to_bytes(4) + frame for frame in frames))
    return [client.receive(api, version) for api, version, fields in requests if fields.get("acks") != 0]


def of_partition(topic, **fields):
    return [{"name": topic, "partitions": [{"partition_index": 0, **fields}]}]


def partition(response):
    return response["topics"][0]["partitions"][0]


def produce(topic, acks):
    data = [{"name": topic, "partition_data": [{"index": 0, "records": batch()}]}]
    return "Produce", 9, {"acks": acks, "timeout_ms": 30_000, "topic_data": data}


def latest(topic):
    return "ListOffsets", 5, {"replica_id": -1, "topics": of_partition(topic, timestamp=-1)}


def commit(group, offset, metadata=""):
    topics = of_partition("committed", committed_offset=offset, committed_metadata=metadata)
    return "OffsetCommit", 8, {"group_id": group, "generation_id_or_member_epoch": -1, "topics": topics}


@pytest.mark.parametrize("acks", [0, 1, -1])
def test_requests_see_the_records_before_them_and_none_after_them(server, acks):
    name = f"records{acks}"
    server.topic(name)
    trim = "DeleteRecords", 1, {"timeout_ms": 30_000, "topics": of_partition(name, offset=-1)}
    for end in range(0, 3 * ROUNDS, 3):
        before, *_, after = pipelined(server, latest(name), produce(name, acks), produce(name, acks), latest(name))
        assert (partition(before)["offset"], partition(after)["offset"]) == (end, end + 2)
        assert partition(pipelined(server, produce(name, acks), trim)[-1])["low_watermark"] == end + 3


def test_a_long_poll_gets_no_record_of_a_later_request(server):
    server.topic("polled")
    polled, produced = pipelined(server, ("Fetch", 12, fetch(12, None, "polled", max_wait_ms=200)), produce("polled", -1))
    assert not codes([polled, produced]) and not polled["responses"][0]["partitions"][0]["records"]


def test_offsets_are_read_between_their_commits(server):
    server.topic("committed")
    server.commit("ordered", "committed")
    read = "OffsetFetch", 7, {"group_id": "ordered", "topics": [{"name": "committed", "partition_indexes": [0]}]}
    for offset in range(0, 3 * ROUNDS, 3):
        *_, found, _ = pipelined(server, commit("ordered", offset), commit("ordered", offset + 1), read, commit("ordered", offset + 2))
        assert partition(found)["committed_offset"] == offset + 1


def test_a_request_sees_an_earlier_one_that_went_to_the_controller(server):
    credential = {"name": "new", "mechanism": 1, "iterations": 4096, "salt": b"s" * 16, "salted_password": b"p" * 32}
    create = "AlterUserScramCredentials", 0, {"deletions": [], "upsertions": [credential]}
    delete = "AlterUserScramCredentials", 0, {"deletions": [{"name": "new", "mechanism": 1}], "upsertions": []}
    describe = "DescribeUserScramCredentials", 0, {"users": [{"name": "new"}]}
    responses = pipelined(server, describe, create, describe, delete, describe)
    assert [bool(codes(response)) for response in responses] == [True, False, False, False, True]


def test_offset_metadata_is_limited_in_the_characters_of_java(server):
    server.topic("committed")
    server.commit("long", "committed")
    texts = ["語" * 4096, "😀" * 2048, "語" * 4097, "😀" * 2048 + "x"]
    responses = pipelined(server, *[commit("long", 0, text) for text in texts])
    assert [partition(response)["error_code"] for response in responses] == [0, 0, OFFSET_METADATA_TOO_LARGE, OFFSET_METADATA_TOO_LARGE]
