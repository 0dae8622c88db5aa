"""Log levels change while a broker runs (KIP-412)."""


import pytest
from acl_server import Connection, codes
from broker import Broker
from commands import kafka_tool

SET, DELETE, APPEND = 0, 1, 2
INVALID_CONFIG, INVALID_REQUEST = 40, 42
LOGGERS = {"resource_type": 8, "resource_name": "1"}
SERVER = "norn_broker.server"


def levels(client):
    [result] = client.ask("DescribeConfigs", 4, resources=[{**LOGGERS, "configuration_keys": None}])["results"]
    return {entry["name"]: entry["value"] for entry in result["configs"]}


def alter(client, *edits, node="1", **fields):
    configs = [{"name": name, "config_operation": operation, "value": value} for name, operation, value in edits]
    return codes(client.ask("IncrementalAlterConfigs", 1, resources=[{**LOGGERS, "resource_name": node, "configs": configs}], **fields))


def logs_connections(broker):
    """The audit log's line about a change follows that about its connection, at each level."""
    with Connection(broker.port) as client:
        peer = f"peer=127.0.0.1:{client.socket.getsockname()[1]}"
        assert not alter(client, ("norn_env", DELETE, None))
    broker.wait_for_log(f"{peer} outcome")
    return f"connection accepted {peer}" in broker.log()


def test_levels_take_effect_are_inherited_and_return_to_those_of_the_start(tmp_path):
    with Broker(tmp_path, env={"NORN_LOG": "info,norn_log=warn"}) as broker, Connection(broker.port) as client:
        at_start = levels(client)
        assert [at_start[name] for name in ("root", SERVER, "norn_log")] == ["INFO", "INFO", "WARN"]
        assert not logs_connections(broker)
        steps = [(("root", SET, "DEBUG"), "DEBUG"), (("norn_broker", SET, "OFF"), "OFF"), ((SERVER, SET, "DEBUG"), "DEBUG"),
                 ((SERVER, DELETE, None), "OFF"), (("norn_broker", DELETE, None), "DEBUG"), (("root", SET, "FATAL"), "FATAL")]
        for edit, level in steps:
            assert not alter(client, edit, ("norn_log", SET, "ERROR"))
            assert (levels(client)[SERVER], logs_connections(broker)) == (level, level == "DEBUG"), edit
        assert not alter(client, ("root", SET, "INFO"), ("norn_log", DELETE, None))
        assert levels(client) == at_start


def test_a_wrong_request_changes_no_level(broker):
    with Connection(broker.port) as client:
        before, valid = levels(client), (SERVER, SET, "DEBUG")
        for edit in [("kafka.server", SET, "INFO"), ("norn_broker.audit", SET, "OFF"), ("root", SET, "LOUD"), ("root", SET, None)]:
            assert alter(client, valid, edit) == {INVALID_CONFIG}, edit
        for edit in [("root", DELETE, None), ("root", APPEND, "INFO")]:
            assert alter(client, valid, edit) == {INVALID_REQUEST}, edit
        assert alter(client, valid, node="2") == alter(client, valid, node="") == {INVALID_REQUEST}
        assert codes(client.ask("AlterConfigs", 1, resources=[LOGGERS])) == {INVALID_REQUEST}
        assert not alter(client, valid, validate_only=True)
        assert levels(client) == before


@pytest.mark.kafka_tools
def test_kafkas_tool_changes_a_logger(broker):
    def tool(*args):
        entity = ["--entity-type", "broker-loggers", "--entity-name", "1"]
        return kafka_tool("kafka.admin.ConfigCommand", broker.bootstrap, *entity, *args).stdout

    tool("--alter", "--add-config", f"{SERVER}=DEBUG")
    assert f"{SERVER}=DEBUG" in tool("--describe") and logs_connections(broker)
    tool("--alter", "--delete-config", SERVER)
    assert not logs_connections(broker)
