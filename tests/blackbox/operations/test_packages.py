"""The packages serve a record once installed, and the container files start real nodes. Loopback addresses stand in for machines."""

import contextlib
import json
import re
import shlex
import subprocess

import pytest
import yaml
from broker import NORN, ROOT, get, wait_until_healthy
from packaged import built_packages, defaults_of_image
from profiles import TIMEOUT_VARIABLES
from waiting import wait_for

DEPLOY = ROOT / "deploy"
SECONDS = 120


def run(*command, timeout=SECONDS, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextlib.contextmanager
def running(nodes, directory):
    """Each node is a command and its variables. All must end cleanly."""
    processes = []
    try:
        for number, (command, env) in enumerate(nodes, 1):
            with open(directory / f"{number}.log", "w") as log:
                processes.append(subprocess.Popen(command, stdout=log, stderr=log, env=env | TIMEOUT_VARIABLES, cwd=directory))
        yield
    finally:
        for process in processes:
            process.terminate()
        statuses = [process.wait(SECONDS) for process in processes]
    assert statuses == [0] * len(nodes)


def serves_a_record(program, bootstrap):
    wait_until_healthy(bootstrap, SECONDS)
    run(program, "topic", "create", "orders", "-b", bootstrap)
    run(program, "topic", "produce", "orders", "-b", bootstrap, input="one\n")
    assert run("kcat", "-C", "-q", "-b", bootstrap, "-t", "orders", "-c", "1") == "one\n"


def serves_as_installed(root, prefix, host, directory):
    """Starts what the installed unit starts, with `root` in the place of `/`."""
    unit = (root / prefix / "lib/systemd/system/norn.service").read_text()
    command = [f"{root}{word}" if word.startswith("/") else word for word in shlex.split(re.findall("^ExecStart=(.*)", unit, re.MULTILINE)[0])]
    assert ".symtab" not in run("readelf", "--sections", command[0])
    assert "_norn" in (root / prefix / "share/bash-completion/completions/norn").read_text()
    settings = root / "etc/norn/server.properties"
    settings.write_text(settings.read_text().replace("127.0.0.1", host).replace("=/var", f"={root}/var"))
    with running([(command, {})], directory):
        serves_a_record(command[0], f"{host}:9092")


def test_each_package_serves_a_record(tmp_path, tmp_path_factory):
    packages = built_packages(tmp_path_factory)
    run("sha256sum", "--check", "SHA256SUMS", cwd=packages)
    (tarball,), (deb,) = packages.glob("*.tar.gz"), packages.glob("*.deb")

    root = tmp_path / "tar"
    (root / "usr/local").mkdir(parents=True)
    run("tar", "--extract", "--strip-components", "1", "--file", tarball, "--directory", root / "usr/local")
    run("install", "-D", root / "usr/local/share/norn/single-node.properties", root / "etc/norn/server.properties")
    serves_as_installed(root, "usr/local", "127.0.5.1", tmp_path)

    assert run("dpkg-deb", "--field", deb, "Version").strip() == run(NORN, "--version").split()[1]
    assert "ca-certificates" in run("dpkg-deb", "--field", deb, "Depends")
    run("dpkg-deb", "--extract", deb, tmp_path / "deb")
    assert (tmp_path / "deb/etc/norn/server.properties").stat().st_mode & 0o777 == 0o640
    serves_as_installed(tmp_path / "deb", "usr", "127.0.5.2", tmp_path)


@pytest.fixture(name="image")
def image_fixture(tmp_path):
    """The arguments and variables that the Dockerfile gives a container."""
    last_stage = (DEPLOY / "Dockerfile").read_text().split("\nFROM ")[-1]
    lines = dict(line.split(" ", 1) for line in last_stage.splitlines() if line[:1].isupper())
    assert json.loads(lines["ENTRYPOINT"]) == ["norn"] and "ENV" not in lines
    return json.loads(lines["CMD"]), defaults_of_image(tmp_path)


@pytest.mark.parametrize(
    ("variables", "volume", "directory", "listeners"),
    [
        ({}, "/tmp", "/data", "PLAINTEXT://:9092"),
        ({"KAFKA_LOG_DIRS": "/a", "KAFKA_LISTENERS": "A://:1"}, "/var/lib/kafka/data", None, None),
        ({"KAFKA_CFG_LOG_DIRS": "/a", "NORN_LISTENERS": ""}, "", None, None),
        ({"KAFKA_ADVERTISED_LISTENERS": "A://a:1"}, "/var/lib/kafka/data", "/var/lib/kafka/data", None),
        ({"KAFKA_CFG_LISTENERS": "A://:1"}, "/bitnami", "/bitnami/kafka/data", None),
        ({"KAFKA_CFG_LISTENERS": "A://:1", "KAFKA_LOG_DIR": "/logs"}, "/bitnami", "/bitnami/kafka/data", None),
        ({"NORN_LOG_DIRS": "/a", "NORN_LISTENERS": "A://:1"}, "/bitnami", "/a", "A://:1"),
    ],
)
def test_the_defaults_of_the_image_give_way_to_variables_and_volumes(tmp_path, variables, volume, directory, listeners):
    defaults = defaults_of_image(tmp_path, volume, **variables)
    assert (defaults.get("NORN_LOG_DIRS"), defaults.get("NORN_LISTENERS")) == (directory, listeners)


def test_a_settings_file_at_kafkas_place_replaces_the_defaults_that_it_sets(tmp_path):
    file = tmp_path / "server.properties"
    file.write_text("\ufefflisteners = SSL://:9092\r\n# log.dirs=/a\r\n")
    assert defaults_of_image(tmp_path) == {"NORN_CONFIG": str(file), "NORN_LOG_DIRS": "/data"}


def test_a_container_with_data_keeps_its_directory(tmp_path):
    (tmp_path / "meta.properties").touch()
    assert defaults_of_image(tmp_path, "/bitnami", KAFKA_LOG_DIRS="/a")["NORN_LOG_DIRS"] == "/data"


def on_loopback(env, network, number, directory):
    """The variables of node `number`, with addresses of 127.0.`network`.0/24 for the wildcard and for the nodes' names."""

    def here(value):
        value = re.sub(r"0\.0\.0\.0|127\.0\.0\.1", f"127.0.{network}.{number}", str(value))
        value = re.sub(r"norn-(\d)(\.norn\.kafka\.svc)?:", rf"127.0.{network}.\1:", value)
        return value.replace("/data", str(directory / str(number)))

    return {name: here(value) for name, value in env.items()}


def test_the_compose_file_starts_a_cluster_whose_health_check_passes(tmp_path, image):
    arguments, defaults = image
    services = yaml.safe_load((DEPLOY / "docker-compose.yml").read_text())["services"].values()
    nodes = [
        ([NORN, *service.get("command", arguments)], on_loopback(defaults | service["environment"], 4, number, tmp_path))
        for number, service in enumerate(services, 1)
    ]
    with running(nodes, tmp_path):
        serves_a_record(NORN, "127.0.4.1:19091")
        for number, service in enumerate(services, 1):
            check = [word.replace("127.0.0.1", f"127.0.4.{number}") for word in service["healthcheck"]["test"][1:]]
            wait_for(lambda check=check: subprocess.run(check, timeout=SECONDS, check=False).returncode == 0)


def variables_of_pod(container, index):
    """What the kubelet makes of `env`: fields of the pod, and references to earlier variables."""
    fields = {"metadata.labels['apps.kubernetes.io/pod-index']": str(index), "metadata.namespace": "kafka"}
    env = {"NORN_BOOTSTRAP_SERVICE_HOST": "127.0.3.250", "NORN_BOOTSTRAP_PORT": "tcp://127.0.3.250:9092"}
    for variable in container["env"]:
        value = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        env[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda reference: env[reference[1]], value)
    return env


def test_the_stateful_set_starts_a_cluster_whose_probes_pass_and_which_can_grow(tmp_path, image):
    objects = list(yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text()))
    *others, stateful_set = (it["spec"] for it in objects)
    pod = stateful_set["template"]
    assert all(it["selector"].get("matchLabels", it["selector"]) == pod["metadata"]["labels"] for it in [*others, stateful_set])
    assert objects[0]["metadata"]["name"] == stateful_set["serviceName"] == objects[-1]["metadata"]["name"] == "norn"
    (container,) = pod["spec"]["containers"]
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    first = stateful_set["ordinals"]["start"]
    # One more than stated, as after `kubectl scale`.
    indexes = range(first, first + stateful_set["replicas"] + 1)
    nodes = [([NORN, *container["args"]], on_loopback(image[1] | variables_of_pod(container, it), 3, it, tmp_path)) for it in indexes]

    def passes(index, probe):
        request = container[probe]["httpGet"]
        with contextlib.suppress(OSError):
            return get(f"127.0.3.{index}:{ports[request['port']]}", request["path"])[0] == 200

    with running(nodes[:1], tmp_path):
        wait_for(lambda: passes(first, "livenessProbe"))
        assert not passes(first, "readinessProbe"), "one voter of three is no cluster"
    with running(nodes, tmp_path):
        wait_for(lambda: all(passes(index, probe) for index in indexes for probe in ("livenessProbe", "readinessProbe")))
        serves_a_record(NORN, f"127.0.3.{indexes[-1]}:{ports['kafka']}")
