"""The image works as the manual says, and where Compose files expect one of Kafka's."""

import json
import os
from contextlib import ExitStack

import pytest
import yaml
from broker import get
from commands import Commands
from containers import IMAGE, container, is_healthy, log_of, passes_a_record, podman, stop
from packaged import DEPLOY
from waiting import wait_for

pytestmark = pytest.mark.engine
BOOTSTRAP = "127.0.0.1:9092"
PUBLISHED = ["--publish=9092:9092", f"--env=NORN_ADVERTISED_LISTENERS=PLAINTEXT://{BOOTSTRAP}"]
HEALTH_CHECKS = [
    "kafka-topics --bootstrap-server localhost:PORT --list",
    "/opt/bitnami/kafka/bin/kafka-topics.sh --bootstrap-server=localhost:PORT --topic health --create --if-not-exists",
    "/bin/kafka-broker-api-versions --bootstrap-server localhost:PORT",
    "/opt/kafka/bin/kafka-broker-api-versions.sh --bootstrap-server localhost:PORT | grep 'id: 1'",
    "kafka-cluster.sh cluster-id --bootstrap-server localhost:PORT",
    "norn cluster health -b localhost:PORT",
    "nc -z localhost PORT",
]


def test_a_node_runs_as_user_999_and_advertises_its_host_name():
    with container("--hostname=broker") as node:
        assert podman("exec", node, "stat", "-c", "%u", "/data/meta.properties").stdout == "999\n"
        assert "broker:9092" in podman("exec", node, "norn", "cluster", "describe").stdout
        assert "created" in podman("run", "--rm", f"--network=container:{node}", IMAGE, "topic", "create", "orders").stdout


@pytest.mark.parametrize(("flags", "command"), [
    (["--volume=plain:/data"], []),
    (["--volume=pod:/data", "--read-only", "--read-only-tmpfs=false", "--cap-drop=ALL"], ["serve", "--log-format", "json"]),
    (["--volume=root:/data", "--user=0"], []),
    (["--volume=user:/data", "--user=1000"], []),
    (["--volume=kafka:/var/lib/kafka/data", "--user=1000:1000"], ["/etc/kafka/docker/run"]),
])
def test_a_node_stops_cleanly_and_a_new_container_has_its_records(flags, command):
    with container(*PUBLISHED, *flags, command=command, NORN_GROUP_INITIAL_REBALANCE_DELAY_MS=0) as node:
        assert passes_a_record(BOOTSTRAP)
        assert stop(node) == 0
    with container(*PUBLISHED, *flags, command=command):
        assert Commands(BOOTSTRAP).values("greetings") == ["hello"]


def test_any_user_may_write_to_a_new_volume():
    # Podman gives a new volume to the container's user, while Docker copies the mode of the image's directory.
    assert podman("run", "--rm", "--image-volume=ignore", IMAGE, "sh", "-c", "stat -c %a /data").stdout == "1777\n"


def test_a_directory_of_user_1000_needs_that_user_and_the_error_says_so(tmp_path):
    tmp_path.chmod(0o755)
    os.chown(tmp_path, 1000, 1000)
    volume = f"--volume={tmp_path}:/var/lib/kafka/data"
    with container(volume, "--user=1000"):
        assert (tmp_path / "meta.properties").stat().st_uid == 1000
    denied = podman("run", "--rm", volume, IMAGE, check=False)
    assert denied.returncode == 1 and 'user: "1000"' in denied.stderr


def test_the_usual_health_checks_pass_only_for_the_port_of_a_node():
    with container() as node:
        podman("exec", node, "curl", "-f", "http://localhost:9644/readyz")
        for check in HEALTH_CHECKS:
            podman("exec", node, "sh", "-c", check.replace("PORT", "9092"))
            assert podman("exec", node, "sh", "-c", check.replace("PORT", "9999"), check=False).returncode == 1, check


@pytest.mark.parametrize(("command", "variables"), [
    ([], {}),
    ([], {"NORN_HTTP_PORT": 8000, "KAFKA_LISTENERS": "PLAINTEXT://broker:9092"}),
    (["serve", "--set", "http.port=8000"], {"KAFKA_LISTENERS": "PLAINTEXT://[::1]:9092"}),
    (["sh", "-c", "/etc/confluent/docker/run"], {}),
])
def test_a_node_is_healthy_only_with_its_quorum(command, variables):
    voters = "--env=NORN_CONTROLLER_QUORUM_VOTERS=1@127.0.0.1:9093,2@127.0.0.1:9193"
    with container("--hostname=broker", voters, command=command, healthy=False, **variables) as first:
        wait_for(lambda: "starting" in log_of(first))
        assert not is_healthy(first)
        second = {"NORN_NODE_ID": 2, "NORN_HTTP_PORT": 9744, "NORN_LISTENERS": "PLAINTEXT://127.0.0.1:9192"}
        with container(f"--network=container:{first}", voters, **second):
            wait_for(lambda: is_healthy(first))


@pytest.mark.parametrize("command", [["serve", "--set=http.port=-1"], ["sleep", "600"]])
def test_a_container_without_an_http_port_is_healthy(command):
    with container(command=command) as name:
        assert is_healthy(name)


@pytest.mark.parametrize("command", ["serve", "dev"])
def test_a_healthy_container_has_the_topics_of_its_variable(command):
    flags = PUBLISHED if command == "serve" else ["--publish=9092:9092"]
    with container(*flags, command=[command], KAFKA_CREATE_TOPICS="orders:6:1,prices:1:1:compact"):
        commands = Commands(BOOTSTRAP)
        assert commands.done("topic", "list") == "orders\nprices\n"
        assert len(commands.admin.list_topics(timeout=60).topics["orders"].partitions) == 6


def test_dev_serves_the_host_without_any_setting():
    with container("--publish=9092:9092", command=["dev"]) as name:
        assert passes_a_record(BOOTSTRAP)
        assert stop(name) == 0


def test_dev_publishes_three_nodes_and_its_control_port():
    command = ["dev", "--nodes", "3", "--control", "0.0.0.0:9700"]
    with container("--user=1000", "--publish=9092-9094:9092-9094", "--publish=127.0.0.1:9700:9700", command=command):
        assert passes_a_record(BOOTSTRAP)
        status, text = get("127.0.0.1:9700", "/cluster")
        assert status == 200 and json.loads(text)


def test_the_services_of_the_compose_file_become_a_cluster():
    services = yaml.safe_load((DEPLOY / "docker-compose.yml").read_text())["services"]
    podman("network", "create", "compose")
    with ExitStack() as stack:
        for name, service in services.items():
            flags = ["--network=compose", f"--name={name}", f"--publish={service['ports'][0]}", f"--volume={service['volumes'][0]}"]
            stack.enter_context(container(*flags, healthy=False, **service["environment"]))
        wait_for(lambda: all(map(is_healthy, services)))
        for name, service in services.items():
            podman("exec", name, *service["healthcheck"]["test"][1:])
        assert passes_a_record("127.0.0.1:19091")
