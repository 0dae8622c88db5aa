"""A coordinator can finish all that it has admitted, however near that is to `max.message.bytes` of its topic."""

import pytest
from acl_server import Connection, batch, codes
from broker import Broker
from commands import Commands
from heartbeats import QUICK, beat
from waiting import wait_for

UNKNOWN_SERVER_ERROR = -1


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path, **QUICK, message__max__bytes=200) as running:
        yield running


def stable_offset(connection):
    asked = [{"name": "t", "partitions": [{"partition_index": 0, "timestamp": -1}]}]
    return connection.ask("ListOffsets", 5, replica_id=-1, isolation_level=1, topics=asked)["topics"][0]["partitions"][0]["offset"]


def init(connection, timeout_ms):
    def ask():
        connection.ask("FindCoordinator", 1, key="p", key_type=1)
        answer = connection.ask("InitProducerId", 1, transactional_id="p", transaction_timeout_ms=timeout_ms)
        assert answer["error_code"] != UNKNOWN_SERVER_ERROR
        return answer

    answer = wait_for(ask, lambda answer: not codes(answer))
    return answer["producer_id"], answer["producer_epoch"]


@pytest.mark.parametrize("ending", ["timeout", "successor", "commit under a lower limit"])
def test_a_transaction_that_has_filled_its_record_can_end(node, ending):
    commands = Commands(node.bootstrap)
    commands.create("t", 30)
    with Connection(node.port) as connection:
        wait_for(lambda: stable_offset(connection) == 0)
        producer, epoch = init(connection, 8000 if ending == "timeout" else 600_000)

        def add(index):
            fields = {"transactional_id": "p", "producer_id": producer, "producer_epoch": epoch}
            fields["topics"] = [{"name": "t", "partitions": [index]}]
            return codes(connection.ask("AddPartitionsToTxn", 1, **{f"v3_and_below_{name}": value for name, value in fields.items()}))

        assert not add(0)
        data = [{"name": "t", "partition_data": [{"index": 0, "records": batch(b"v", producer, epoch)}]}]
        assert not codes(connection.ask("Produce", 8, transactional_id="p", acks=-1, timeout_ms=30_000, topic_data=data))
        assert next(filter(None, map(add, range(1, 30)))) == {UNKNOWN_SERVER_ERROR}
        if ending == "successor":
            init(connection, 600_000)
        elif ending != "timeout":
            commands.done("topic", "config", "__transaction_state", "max.message.bytes=100")
            end = {"transactional_id": "p", "producer_id": producer, "producer_epoch": epoch, "committed": True}
            assert not codes(connection.ask("EndTxn", 1, **end))
        wait_for(lambda: stable_offset(connection) == 2)
    node.wait_for_log("raise max.message.bytes of __transaction_state")


def test_a_member_gets_an_assignment_that_is_larger_than_the_limit_and_keeps_it_after_a_restart(node):
    commands = Commands(node.bootstrap)
    commands.create("t", 120)

    def assigned():
        with Connection(node.port) as connection:
            return sum(map(len, (beat(connection, "g", topics=["t"])["assignment"] or {}).values()))

    assigned()
    # The member fits, and four bytes for each partition do not.
    commands.done("topic", "config", "__consumer_offsets", "max.message.bytes=400")
    wait_for(lambda: assigned() == 120)
    node.kill()
    node.start()
    wait_for(lambda: assigned() == 120)
