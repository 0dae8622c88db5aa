"""The image's entry point finds a node's data, obeys its settings, and names a volume that stays empty."""

import os
import re
import shutil
import subprocess

import pytest
from broker import NORN, Broker
from commands import Commands
from packaged import DEPLOY

USUAL = "var/lib/kafka/data"


def entry_point(root, *volumes, program=NORN):
    """The script with `root` in the place of `/`. Unless it is among the `volumes`, /data is an anonymous volume."""
    for directory in ("data", *volumes):
        (root / directory).mkdir(parents=True, exist_ok=True)
    (root / "kafka-directories").write_text(re.sub("(?m)^/", f"{root}/", (DEPLOY / "kafka-directories").read_text()))
    names = {"data": "0f" * 32} | dict.fromkeys(volumes, "named")
    (root / "mountinfo").write_text("".join(f"2 1 8:1 /volumes/{name}/_data {root}/{path} rw\n" for path, name in names.items()))

    script = re.sub(r"(?<![\w/])/(data|mnt|etc|opt|bitnami)\b", rf"{root}\g<0>", (DEPLOY / "entrypoint.sh").read_text())
    script = re.sub("/usr/local/share/norn|/proc/self", str(root), script).replace("/usr/local/bin/norn", str(program))
    path = root / "entry"
    path.write_text(f'#!/bin/sh\nmountpoint() {{ grep -qF " $2 " {root}/mountinfo; }}\n{script}')
    path.chmod(0o755)
    return path


def defaults(root, volumes, *arguments, **variables):
    """The data directory and the listeners that the script passes on, and its warnings."""
    script = entry_point(root, *volumes, program="""sh -c 'echo "$NORN_LOG_DIRS"; echo "$NORN_LISTENERS"'""")
    ended = subprocess.run([script, *arguments], env={"PATH": os.defpath, **variables}, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 0, ended.stderr
    return (ended.stdout + ended.stderr).replace(f"{root}/", "").splitlines()


def test_an_added_volume_is_named_and_the_advised_move_saves_the_records(tmp_path):
    node = Broker(tmp_path)
    del node.settings["log.dirs"]
    node.binary = entry_point(tmp_path)
    with node:
        Commands(node.bootstrap).done("topic", "create", "orders", "--partitions", "1")
        Commands(node.bootstrap).done("topic", "produce", "orders", input="one\n")

    node.binary = entry_point(tmp_path, USUAL)
    with node:
        assert f"{USUAL} stays empty" in node.log()
        assert Commands(node.bootstrap).values("orders") == ["one"]
    subprocess.run(["sh", "-c", re.search("-c '(.*)'", node.log())[1].replace("&& sync", "")], check=True, timeout=60)
    with node:
        Commands(node.bootstrap).done("topic", "produce", "orders", input="two\n")

    shutil.rmtree(tmp_path / "data")
    with node:
        assert Commands(node.bootstrap).values("orders") == ["one", "two"]


@pytest.mark.parametrize(("roles", "directory"), [("controller", ""), ("broker,controller", "data")])
def test_the_default_directory_does_not_override_the_metadata_log_dir_of_a_controller(tmp_path, roles, directory):
    variables = {"KAFKA_PROCESS_ROLES": roles, "KAFKA_METADATA_LOG_DIR": f"{tmp_path}/disk/metadata"}
    assert defaults(tmp_path, ["disk"], "serve", **variables)[0] == directory


def add_data(root, directories):
    for directory in directories:
        (root / directory).mkdir(parents=True)
        (root / directory / "meta.properties").touch()


@pytest.mark.parametrize(("volumes", "with_data", "stated", "outcome"), [
    (["disk"], ["data"], "disk/logs", ("data", "disk/logs stays empty")),
    ([USUAL], ["data"], "logs", ("data", f"{USUAL} stays empty")),
    ([USUAL], ["data", USUAL], "", ("data", f"{USUAL} is not used")),
    ([], ["data"], "logs", ("data", "logs is not used")),
    (["data", USUAL], ["data"], "", ("data", f"{USUAL} is not used")),
    (["disk"], ["data"], "data,disk", ("", None)),
    (["disk"], ["data", "disk"], "disk,data", ("", None)),
    ([USUAL, "bitnami"], ["bitnami/kafka/data"], "", ("bitnami/kafka/data", None)),
    (["var/lib/kafka"], ["var/lib/kafka"], "", ("var/lib/kafka", None)),
    (["data"], ["data/kafka/data"], "", ("data/kafka/data", None)),
    ([USUAL], [], "logs", ("", "logs is on no volume")),
    (["data"], [], "logs", ("", "logs is on no volume")),
    ([USUAL], ["logs"], "logs", ("", "logs is on no volume")),
    ([USUAL], [USUAL], USUAL, ("", None)),
    ([USUAL, "disk"], [], "disk/logs", ("", None)),
    ([], [], "logs", ("", None)),
])
def test_the_data_directory_follows_data_and_settings(tmp_path, volumes, with_data, stated, outcome):
    chosen, warning = outcome
    add_data(tmp_path, with_data)
    directories = re.sub("[^,]+", rf"{tmp_path}/\g<0>", stated)
    found, listeners, *warnings = defaults(tmp_path, volumes, "serve", KAFKA_LOG_DIRS=directories)
    assert found == chosen
    assert warning in warnings[0] if warning else not warnings
    assert defaults(tmp_path, volumes, "cluster", "health", KAFKA_LOG_DIRS=directories) == [chosen, listeners]
    assert defaults(tmp_path, volumes, "serve", "--set", "log.dirs=/a", KAFKA_LOG_DIRS=directories) == ["", listeners]


@pytest.mark.parametrize(("volumes", "with_data", "stated", "empty"), [
    ([USUAL, "disk"], USUAL, "disk/logs", "disk/logs"),
    (["data", USUAL], "data/kafka/data", "", USUAL),
    (["var/lib/kafka", "disk"], "var/lib/kafka", "disk/a,disk/b", "disk/a"),
])
def test_an_added_volume_does_not_start_an_empty_node(tmp_path, volumes, with_data, stated, empty):
    add_data(tmp_path, [with_data])
    meta = tmp_path / with_data / "meta.properties"
    meta.write_text("node.id=7\nnorn.format.version=2\n")
    script = entry_point(tmp_path, *volumes, program="true")

    def run(*arguments, **variables):
        env = {"PATH": os.defpath, "KAFKA_LOG_DIRS": re.sub("[^,]+", rf"{tmp_path}/\g<0>", stated), **variables}
        return subprocess.run([script, *arguments], env=env, capture_output=True, text=True, timeout=60, check=False)

    refused = run("serve", KAFKA_NODE_ID="7")
    assert refused.returncode == 2
    assert f"its data is in {tmp_path / with_data}, and {tmp_path / empty} is empty" in refused.stderr
    assert run("serve", "--node-id", "7").returncode == 2
    assert run("serve", KAFKA_NODE_ID="8").returncode == 0
    assert run("serve", "--help", KAFKA_NODE_ID="7").returncode == 0
    assert run("cluster", "health", KAFKA_NODE_ID="7").returncode == 0
    assert run("serve", KAFKA_NODE_ID="7", NORN_LOG_DIRS=str(tmp_path / empty)).returncode == 0
    # Kafka has written this file.
    meta.write_text("node.id=7\n")
    assert run("serve", KAFKA_NODE_ID="7").returncode == 0


@pytest.mark.parametrize(("text", "encoding"), [
    ("log.dirs\t{}\rlisteners:SSL://:1\r", "utf-8-sig"),
    ("log.dirs = \\\r\n  {}/ \r\nlisteners=SSL://:1", "utf-16"),
    ("log.dir={}\nport=1\n", "utf-8"),
    ('"listeners" = "SSL://:1"\n[log]\ndirs = [\n  "{}",\n] # disks\n', "utf-8"),
])
def test_a_named_file_chooses_the_directory_unless_records_would_be_lost(tmp_path, text, encoding):
    file = tmp_path / "settings"
    file.write_bytes(text.format(tmp_path / "disk").encode(encoding))
    volumes = ["disk", USUAL]
    assert defaults(tmp_path, volumes, "serve", "--config", file)[0] == ""
    assert defaults(tmp_path, volumes, "serve", f"--config={file}")[0] == ""
    assert defaults(tmp_path, [USUAL], "serve", NORN_CONFIG=file)[0] == USUAL
    (tmp_path / USUAL / "meta.properties").touch()
    assert defaults(tmp_path, volumes, "serve", NORN_CONFIG=file)[0] == USUAL


def write_settings(root, directory, text):
    file = root / directory / "server.properties"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file


@pytest.mark.parametrize("directory", ["etc/norn", "mnt/shared/config"])
def test_the_default_listener_never_replaces_those_of_a_file(tmp_path, directory):
    file = write_settings(tmp_path, directory, "num.partitions=2\n")
    assert defaults(tmp_path, [], "serve") == ["data", "PLAINTEXT://:9092"]
    file.write_text("listeners=PLAINTEXT://127.0.0.1:9092\n")
    assert defaults(tmp_path, [], "serve") == ["data", ""]
    named = file.rename(tmp_path / "named")
    assert defaults(tmp_path, [], "serve", "--config", named) == defaults(tmp_path, [], "serve", NORN_CONFIG=named) == ["data", ""]
    os.mkfifo(tmp_path / "pipe")
    assert defaults(tmp_path, [], "serve", "--config", tmp_path / "pipe") == ["data", ""]


def test_a_file_that_may_ask_for_security_is_never_skipped(tmp_path):
    def refusal():
        assert defaults(tmp_path, [], "topic", "list") and defaults(tmp_path, [], "serve", NORN_CONFIG=os.devnull)
        ended = subprocess.run([entry_point(tmp_path, program="true"), "serve"], env={"PATH": os.defpath}, capture_output=True, text=True,
                               timeout=60, check=False)
        assert ended.returncode == 2 and "set NORN_CONFIG" in ended.stderr, ended.stderr
        return ended.stderr

    unread = write_settings(tmp_path, "etc/kafka", "#listeners=SSL://:9092\nlistener.security.protocol.map=A:PLAINTEXT,SSL:SSL\n")
    assert "is not read" in defaults(tmp_path, [], "serve")[2]
    unread.write_text("listeners=SASL_PLAINTEXT://:9092\n")
    assert "may ask for TLS, logins or ACLs" in refusal()
    own = write_settings(tmp_path, "etc/norn", "listeners=SSL://:9092\n")
    shared = write_settings(tmp_path, "mnt/shared/config", "num.partitions=2\n")
    assert f"both {shared} and {own} exist" in refusal()
    shared.unlink()
    shared.symlink_to("missing")
    assert "links to no file" in refusal()


def test_each_spelling_of_a_variable_replaces_its_default(tmp_path):
    file = tmp_path / "value"
    file.write_text(f"{tmp_path}/logs\n")
    assert defaults(tmp_path, [], "serve", KAFKA_LOG_DIRS_FILE=file, KAFKA_CFG_LISTENERS_FILE=file) == ["", ""]
    assert defaults(tmp_path, [], "serve", NORN_LOG_DIR=tmp_path / "logs") == ["", "PLAINTEXT://:9092"]
    assert defaults(tmp_path, [], "serve", KAFKA_LOG_DIRS=" ", KAFKA_LISTENERS=" ") == ["data", "PLAINTEXT://:9092"]
