"""A cluster of 0.4, with tiered topics, comes to this build, which serves no clients below feature level 8.

Tests that are marked `full` run earlier releases: NORN_TEST_TIERED_BINARY names 0.4, and NORN_TEST_LEVEL_8_BINARY names 0.6.
"""

import os
import socket
import struct
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from broker import NORN, Broker, norn, wait_until_healthy
from commands import Commands
from mirrored import QUICK, Mirror
from stored_data import AWAITS_UPGRADE, Fixture, upgrade_if_awaited
from stored_tiers import Tiers
from voters import VOTERS, bootstrap
from waiting import TIMEOUT_S, wait_for

WAY_OUT = "`norn cluster upgrade --to 8`"


@pytest.fixture
def stored(tmp_path: Path) -> Fixture:
    return Fixture("1b733355-tiers-killed", tmp_path)


def records_on_disk(stored: Fixture) -> dict[Path, bytes]:
    """The content of the segments and of the store."""
    segments = [path for node in stored.brokers for path in node.data.rglob("*.log")]
    return {path: path.read_bytes() for path in segments + stored.store.objects()}


def test_the_nodes_name_the_way_out_and_change_no_record_until_the_level_is_raised(stored: Fixture) -> None:
    before = records_on_disk(stored)
    with stored.launched() as nodes:
        for node in nodes:
            node.wait_for_log(WAY_OUT)
            wait_for(lambda: node.get("/readyz"), lambda response: response[0] == 503 and WAY_OUT in response[1])
            assert WAY_OUT in node.get("/healthz")[1]
        commands = Commands(bootstrap(nodes))
        assert WAY_OUT in commands.failed("cluster", "health")
        assert [broker["state"] for broker in commands.json("cluster", "describe")["brokers"]] == ["fenced"] * 3
        assert commands.done("cluster", "upgrade", "--dry-run") == "the feature level can be raised from 6 to 9\n"
        assert nodes[0].stop() == 0
        assert records_on_disk(stored) == before

        nodes[0].launch()
        upgrade_if_awaited(nodes)
        wait_until_healthy(bootstrap(nodes))
        Tiers(nodes).check()


def test_a_dead_node_is_exempted_and_returns_after_the_upgrade(stored: Fixture) -> None:
    late = stored.brokers.pop()
    with stored.launched() as nodes:
        for node in nodes:
            node.wait_for_log(AWAITS_UPGRADE)
        commands = Commands(bootstrap(nodes))
        wait_for(lambda: commands.failed("cluster", "upgrade"), lambda error: f"--exempt {late.id}" in error)
        commands.done("cluster", "upgrade", "--exempt", late.id)
        for node in nodes:
            node.wait_until_ready()
        with late:
            wait_until_healthy(late.bootstrap)
            Tiers([*nodes, late]).check()


def serves_anonymous_call(node: Broker) -> bool:
    """Makes a gRPC call as version 0.3 does, without the header that names the caller. Only a served call gets a DATA frame."""
    data, headers, settings = 0, 1, 4
    end_stream, end_headers = 1, 4

    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload

    fields = {":method": "POST", ":scheme": "http", ":path": "/norn.Quorum/LogEnd", "content-type": "application/grpc"}
    literals = "".join(f"\0{chr(len(name))}{name}{chr(len(value))}{value}" for name, value in fields.items())
    empty_message = bytes(5)
    ports = {int(voter.split("@")[0]): int(voter.split(":")[1]) for voter in node.settings[VOTERS].split(",")}
    with socket.create_connection(("127.0.0.1", ports[node.id]), TIMEOUT_S) as peer, peer.makefile("rb") as frames:
        peer.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(settings, 0, 0, b""))
        peer.sendall(frame(headers, end_headers, 1, literals.encode()) + frame(data, end_stream, 1, empty_message))
        while True:
            length, kind, flags, _ = struct.unpack(">3sBBI", frames.read(9))
            frames.read(int.from_bytes(length, "big"))
            if kind == data or (kind == headers and flags & end_stream):
                return kind == data


def test_a_waiting_node_serves_the_calls_of_brokers_that_do_not_identify_themselves(stored: Fixture) -> None:
    with stored.launched() as nodes:
        nodes[0].wait_for_log(AWAITS_UPGRADE)
        assert serves_anonymous_call(nodes[0])
        upgrade_if_awaited(nodes)
        nodes[0].wait_until_ready()
        assert not serves_anonymous_call(nodes[0])


def install(node: Broker, binary: str | Path) -> None:
    assert node.stop() == 0, node.log()
    node.binary = binary
    node.launch()


def roll(nodes: list[Broker], binary: str | Path) -> None:
    for node in nodes:
        install(node, binary)
        node.wait_until_ready()
        wait_until_healthy(bootstrap(nodes))


def by_a_full_stop(nodes: list[Broker]) -> None:
    for node in nodes:
        assert node.stop() == 0, node.log()
    for node in nodes:
        node.binary = NORN
        node.launch()
    upgrade_if_awaited(nodes)


def through_the_previous_release(nodes: list[Broker]) -> None:
    roll(nodes, os.environ["NORN_TEST_LEVEL_8_BINARY"])
    assert norn("cluster", "upgrade", "--to=8", "-b", bootstrap(nodes)).returncode == 0
    roll(nodes, NORN)


def without_reading_the_changelog(nodes: list[Broker]) -> None:
    """The first node waits while the others serve, and can return. Then all nodes are replaced, one after another."""
    first = nodes[0]
    release = os.environ["NORN_TEST_TIERED_BINARY"]
    install(first, NORN)
    first.wait_for_log(WAY_OUT)
    others = Commands(bootstrap(nodes[1:]))
    assert others.values("recent") == Tiers(nodes[1:]).values["recent"]
    assert "only supports versions 1-6" in Commands(first.bootstrap).failed("cluster", "upgrade", "--to=8")
    install(first, release)
    first.wait_until_ready()
    wait_until_healthy(bootstrap(nodes))

    for node in nodes:
        install(node, NORN)
        node.wait_for_log(WAY_OUT)
    upgrade_if_awaited(nodes)


@pytest.mark.full
@pytest.mark.parametrize("upgrade", [by_a_full_stop, through_the_previous_release, without_reading_the_changelog])
def test_a_running_cluster_keeps_its_tiered_topics_and_its_mirror(
    tmp_path: Path, stored: Fixture, upgrade: Callable[[list[Broker]], None]
) -> None:
    release = os.environ["NORN_TEST_TIERED_BINARY"]
    for node in stored.brokers:
        node.binary = release
        node.settings["mirror.sync.interval.ms"] = "200"
    with stored.cluster() as nodes, Broker(tmp_path / "source", **QUICK) as source_node:
        source = Commands(source_node.bootstrap)
        target = Commands(bootstrap(nodes))
        mirror = Mirror("old", source, target)
        source.create("orders")
        source.write("orders", ["before"])
        subprocess.run([release, *mirror.creation("orders"), *target.flags], check=True, timeout=TIMEOUT_S)
        wait_for(lambda: "orders" in target.admin.list_topics(timeout=60).topics)
        wait_for(lambda: target.values("orders") == ["before"])

        upgrade(nodes)
        wait_until_healthy(bootstrap(nodes))
        assert target.done("cluster", "upgrade") == "raised the feature level from 8 to 9\n"

        tiers = Tiers(nodes)
        tiers.check()
        tiers.check_group()
        tiers.go_on("after the upgrade")
        source.write("orders", ["after"])
        mirror.wait_until_equal("orders")
        assert target.values("orders") == ["before", "after"]
