"""The files in `deploy` describe clusters that work. Each node gets a loopback address of its own instead of a machine."""

import configparser
import os
import shlex
import subprocess

import yaml
from broker import NORN, ROOT, norn, wait_until_healthy
from confluent_kafka import Consumer, Producer
from profiles import TIMEOUT_VARIABLES

DEPLOY = ROOT / "deploy"
READY_SECONDS = 60
# Groups of these tests have one member.
QUICK = {"NORN_GROUP_INITIAL_REBALANCE_DELAY_MS": "0"}


def run_cluster(nodes, bootstrap):
    """Starts the nodes, each given as arguments, environment and the directory for its log. Sends a record through them."""
    processes = []
    try:
        for arguments, env, directory in nodes:
            with open(directory / "log", "w") as log:
                command = [NORN, *arguments]
                processes.append(subprocess.Popen(command, stdout=log, stderr=log, env={**os.environ, **env, **QUICK, **TIMEOUT_VARIABLES}))
        wait_until_healthy(bootstrap)
        assert norn("topic", "create", "orders", "-b", bootstrap).returncode == 0
        producer = Producer({"bootstrap.servers": bootstrap, "acks": "all"})
        producer.produce("orders", b"one")
        assert producer.flush(READY_SECONDS) == 0
        consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "g", "auto.offset.reset": "earliest"})
        consumer.subscribe(["orders"])
        assert consumer.poll(READY_SECONDS).value() == b"one"
        consumer.close()
    finally:
        for process in processes:
            process.terminate()
        assert [process.wait(60) for process in processes] == [0] * len(nodes)


def test_docker_compose_starts_three_nodes(tmp_path):
    services = yaml.safe_load((DEPLOY / "docker-compose.yml").read_text())["services"]
    nodes = []
    for number, service in enumerate(services.values(), 1):
        data = tmp_path / str(number)
        data.mkdir()

        def here(value):
            value = str(value).replace("0.0.0.0", f"127.0.1.{number}").replace("127.0.0.1", f"127.0.1.{number}")
            return value.replace("norn-", "127.0.1.").replace("/data", str(data / "data"))

        published = [port.removeprefix("127.0.0.1:").split(":") for port in service["ports"]]
        assert all(host == inside for host, inside in published), "clients connect to the advertised port"
        nodes.append((["serve"], {name: here(value) for name, value in service["environment"].items()}, data))
    run_cluster(nodes, ",".join(f"127.0.1.{number}:1909{number}" for number in (1, 2, 3)))


def test_the_systemd_unit_starts_a_node_of_a_cluster(tmp_path):
    unit = configparser.ConfigParser(strict=False)
    unit.optionxform = str
    unit.read(DEPLOY / "norn.service")
    program, *arguments = shlex.split(unit["Service"]["ExecStart"])
    assert program == "/usr/local/bin/norn"
    # With either setting, a node with Kafka's log.dirs=/tmp/kafka-logs would start, and lose its data at each shutdown.
    assert unit["Service"]["ProtectSystem"] == "strict" and not {"PrivateTmp", "DynamicUser"} & set(unit["Service"])
    example = (DEPLOY / "server.properties").read_text()
    assert f"/var/lib/{unit['Service']['StateDirectory']}\n" in example
    nodes = []
    for number in (1, 2, 3):
        data = tmp_path / str(number)
        data.mkdir()
        settings = example.replace("node.id=1", f"node.id={number}").replace("//host1:9092", f"//host{number}:9092")
        settings = settings.replace("0.0.0.0", f"host{number}").replace("host", "127.0.2.")
        (data / "server.properties").write_text(settings.replace("/var/lib/norn", str(data / "data")))
        here = [argument.replace("/etc/norn", str(data)) for argument in arguments]
        nodes.append((here, {}, data))
    run_cluster(nodes, ",".join(f"127.0.2.{number}:9092" for number in (1, 2, 3)))
