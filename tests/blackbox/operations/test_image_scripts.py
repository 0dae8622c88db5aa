"""The scripts that stand in for Kafka's in the image. tests/image runs them in containers."""

import os
import re
import subprocess

import pytest
from broker import NORN, Broker, Cluster
from commands import Commands
from packaged import DEPLOY
from waiting import TIMEOUT_S, wait_for

READY = ["Transitioning from RECOVERY to RUNNING", "Kafka Server started", "[KafkaServer id=1] started"]


@pytest.fixture(name="root")
def root_fixture(tmp_path, monkeypatch):
    """A directory with the image's scripts, which are also in PATH."""
    subprocess.run([DEPLOY / "image/install.sh", tmp_path], check=True, timeout=TIMEOUT_S)
    (tmp_path / "usr/bin/norn").symlink_to(NORN.resolve())
    monkeypatch.setenv("PATH", f"{tmp_path}/usr/bin", prepend=os.pathsep)
    return tmp_path


def run(line):
    """Runs a command line as the container's command."""
    command = [DEPLOY / "entrypoint.sh", "sh", "-ec", line]
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def printed(line):
    ended = run(line)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def test_health_checks_get_the_answers_of_a_node(root):
    with Broker(root) as node:
        at = f"--bootstrap-server {node.bootstrap}"
        create = f"kafka-topics.sh --create {at} --topic=orders --partitions 2 --config retention.ms=77777"
        assert "2 partitions" in printed(create)
        assert run(create).returncode == 1
        assert "already exists" in printed(f"{create} --if-not-exists")
        assert "77777" in printed(f"kafka-topics {at} --describe --topic orders")
        assert run(f"kafka-topics {at} --describe --topic missing").returncode == 1
        assert printed(f"{root}/opt/kafka/bin/kafka-topics.sh {at} --list --exclude-internal") == "orders\n"
        assert printed(f"kafka-topics {at} --list --topic order") == ""
        local = "PLAINTEXT://:" + node.bootstrap.rpartition(":")[2]
        assert "77777" in printed(rf"kafka-topics --bootstrap-server {local} --describe --topic 'missing, ord\w+'")
        assert printed(f"kafka-topics {at} --describe --topic missing --if-exists") == ""
        assert [run(f"cub kafka-ready -b {local} {count} 0").returncode for count in (1, 2)] == [0, 1]
        assert printed(f"kafka-broker-api-versions {at}") == f"{node.bootstrap} (id: 1 rack: null)\n"
        cluster = Commands(node.bootstrap).json("cluster", "describe")["cluster"]
        assert printed(f"kafka-cluster cluster-id {at}") == f"Cluster ID: {cluster}\n"

    for check in (f"kafka-broker-api-versions {at}", f"kafka-cluster cluster-id {at}", f"{DEPLOY}/image/health.sh {node.http_address}"):
        assert run(check).returncode == 1


@pytest.mark.usefixtures("root")
def test_any_other_use_names_the_command_of_norn():
    for line, command in {
        "kafka-topics --delete --topic orders": "topic delete",
        "kafka-topics --describe --under-replicated-partitions": "topic describe",
        "kafka-topics --list --bootstrap-server": "topic list",
        "kafka-topics.sh": "topic",
        "cub sr-ready registry 8081 10": "cluster health",
        "kafka-cluster unregister --id 1": "node remove",
        "kafka-storage format -t id --add-scram password=secret": "user set",
        "kafka-console-consumer.sh --topic orders": "topic consume",
    }.items():
        ended = run(line)
        assert ended.returncode == 2 and f"`norn {command}`" in ended.stderr and "secret" not in ended.stderr
        printed(f"norn {command} --help")


def test_the_steps_before_the_launch_accept_the_edits_of_testcontainers(root):
    assert re.fullmatch(r"\w{22}\n", printed("kafka-storage random-uuid"))
    steps = f"""cd {root}/etc/confluent/docker; . ./bash-config; zookeeper-server-start zookeeper.properties
                echo 'kafka-storage format --ignore-formatted -t id -c kafka.properties' >> configure; ./configure; ./ensure"""
    assert "at its first start" in printed(steps)


@pytest.mark.usefixtures("root")
@pytest.mark.parametrize("line", ["kafka-storage format", "zookeeper-server-start.sh zookeeper.properties"])
def test_a_script_may_be_the_command_of_a_container(line):
    assert printed(f"{DEPLOY}/entrypoint.sh {line}").startswith("Norn ")


def launched_by_script(root, node):
    node.binary = root / "launch"
    node.binary.write_text(f'#!/bin/sh\nshift\nexec {root}/etc/kafka/docker/run "$@"\n')
    node.binary.chmod(0o755)
    return node


def test_the_launch_prints_kafkas_lines_only_once_the_node_is_ready(root):
    first, second = Cluster(2, root).nodes
    launched_by_script(root, first).launch()
    wait_for(lambda: first.get("/readyz"), ignoring=(OSError,))
    assert run(f"{DEPLOY}/image/health.sh {first.http_address}").returncode == 1
    assert not any(line in first.log() for line in READY)
    with second:
        wait_for(lambda: all(line in first.log() for line in READY))
        first.kill()


def test_the_launch_needs_no_http_port_and_passes_signals_on(root):
    with launched_by_script(root, Broker(root, http__port=-1)) as node:
        node.wait_for_log(READY[0])
        assert node.stop() == 0


def test_the_launch_fails_with_its_node(root):
    ended = run(f"KAFKA_NUM_PARTITIONS=none {root}/etc/confluent/docker/launch")
    assert (ended.returncode, ended.stdout) == (2, "") and "KAFKA_NUM_PARTITIONS" in ended.stderr
