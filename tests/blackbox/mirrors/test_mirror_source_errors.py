"""Sources without leader epochs, and what a mirror does about the error codes of a source."""

from types import SimpleNamespace

import pytest
from acl_server import Connection
from broker import Broker
from commands import Commands
from disguised import described, disguised
from mirrored import QUICK, Mirror
from waiting import wait_for

FETCH, LIST_OFFSETS, METADATA, API_VERSIONS, OFFSET_FOR_LEADER_EPOCH = 1, 2, 3, 18, 23
UNKNOWN_SERVER_ERROR, CORRUPT_MESSAGE, UNSUPPORTED_VERSION, UNSUPPORTED_FOR_MESSAGE_FORMAT = -1, 2, 35, 43
OFFSET_NOT_AVAILABLE = 78


@pytest.fixture
def it(tmp_path):
    there, answers = Broker(tmp_path / "source", **QUICK), {}
    with disguised(there, answers) as address, Broker(tmp_path / "target", **QUICK) as here:
        source, target = Commands(address), Commands(here.bootstrap)
        source.create("orders")
        yield SimpleNamespace(there=there, here=here, answers=answers, source=source, target=target, mirror=Mirror("old", source, target))


def assert_copied(it, value):
    it.source.done("topic", "produce", "orders", input=f"{value}\n")
    it.mirror.wait_for("orders", state="copying", lag=0)
    wait_for(lambda: value in it.target.values("orders"))


def epoch_ends(value, code=0):
    partition = {"error_code": code, "partition": 0, "leader_epoch": value, "end_offset": value}
    return {OFFSET_FOR_LEADER_EPOCH: ("OffsetForLeaderEpoch", lambda _: {"topics": [{"topic": "orders", "partitions": [partition]}]})}


def not_offered(node, newest):
    """ApiVersions without OffsetForLeaderEpoch, and with the `newest` versions of some other APIs."""
    with Connection(node.port) as connection:
        apis = connection.ask("ApiVersions", 0)["api_keys"]
    offered = [api | {"max_version": newest.get(api["api_key"], api["max_version"])}
               for api in apis if api["api_key"] != OFFSET_FOR_LEADER_EPOCH]
    return {API_VERSIONS: ("ApiVersions", lambda _: {"error_code": 0, "api_keys": offered})}


def failing_fetch(code):
    partition = {"partition_index": 0, "error_code": code, "aborted_transactions": [], "records": b""}
    return ("Fetch", lambda request: {"responses": [{"topic_id": request.topics[0].topic_id, "partitions": [partition]}]})


WITHOUT_EPOCHS = {
    "old format": lambda _: epoch_ends(-1) | described({"cleanup.policy": "delete", "message.format.version": "0.10.2-IV0"}),
    "always 0": lambda _: epoch_ends(0),
    "an error": lambda _: epoch_ends(-1, UNSUPPORTED_VERSION),
    "not offered": lambda node: not_offered(node, {}),
    "versions of Event Hubs": lambda node: not_offered(node, {FETCH: 6, METADATA: 5}),
}


@pytest.mark.parametrize("kind", WITHOUT_EPOCHS)
def test_a_source_without_epochs_is_copied_until_it_is_shorter_than_the_copy(it, kind):
    it.answers |= WITHOUT_EPOCHS[kind](it.there)
    it.mirror.create("orders")
    assert_copied(it, "first")
    it.here.stop()
    it.here.start()
    assert_copied(it, "second")
    it.here.wait_for_log("has no leader epochs")

    def one_record(request):
        is_latest = request.topics[0].partitions[0].timestamp == -1
        return {"topics": [{"name": "orders", "partitions": [{"partition_index": 0, "error_code": 0, "offset": int(is_latest)}]}]}

    it.here.stop()
    it.answers[LIST_OFFSETS] = ("ListOffsets", one_record)
    it.here.start()
    assert "has lost or replaced offset 1" in it.mirror.wait_for("orders", state="halted")["halt"]
    assert it.target.values("orders") == ["first", "second"]


def test_a_new_leader_without_epochs_halts_nothing_while_its_high_watermark_lags(it):
    def lagging(request):
        partition = {"partition_index": 0, "error_code": OFFSET_NOT_AVAILABLE, "offset": -1}
        is_latest = request.topics[0].partitions[0].timestamp == -1
        return {"topics": [{"name": "orders", "partitions": [partition]}]} if is_latest else None

    it.answers |= epoch_ends(-1)
    it.mirror.create("orders")
    assert_copied(it, "before")
    it.here.stop()
    it.answers[LIST_OFFSETS] = ("ListOffsets", lagging)
    it.here.start()
    wait_for(lambda: it.here.get("/healthz")[1], lambda health: "cannot copy" in health and "OffsetNotAvailable" in health)
    del it.answers[LIST_OFFSETS]
    assert_copied(it, "after")


def test_each_error_has_advice_and_only_a_lasting_one_halts(it):
    it.mirror.create("orders")
    for code, advice in [(CORRUPT_MESSAGE, "let another replica lead"), (UNKNOWN_SERVER_ERROR, "in the log of that broker")]:
        it.answers[FETCH] = failing_fetch(code)
        wait_for(lambda: it.here.get("/healthz")[1], lambda health, advice=advice: advice in health)
    del it.answers[FETCH]
    assert_copied(it, "after")

    it.answers[FETCH] = failing_fetch(UNSUPPORTED_FOR_MESSAGE_FORMAT)
    assert "raise message.format.version" in it.mirror.wait_for("orders", state="halted")["halt"]
