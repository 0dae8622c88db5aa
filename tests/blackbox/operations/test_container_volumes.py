"""The image's entry point keeps records on the volume that its user has mounted, or refuses to start."""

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
    """The data directory and the listeners that the script passes on, or None if it refuses."""
    script = entry_point(root, *volumes, program="""sh -c 'echo "$NORN_LOG_DIRS"; echo "$NORN_LISTENERS"'""")
    ended = subprocess.run([script, *arguments], env={"PATH": os.defpath, **variables}, capture_output=True, text=True, timeout=60, check=False)
    if ended.returncode == 2 and ended.stderr.startswith("error: "):
        return None
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.replace(f"{root}/", "").splitlines()


def test_an_added_volume_stops_the_start_until_the_advised_move_has_saved_the_records(tmp_path):
    node = Broker(tmp_path)
    del node.settings["log.dirs"]
    node.binary = entry_point(tmp_path)
    with node:
        Commands(node.bootstrap).done("topic", "create", "orders", "--partitions", "1")
        Commands(node.bootstrap).done("topic", "produce", "orders", input="one\n")

    node.binary = entry_point(tmp_path, USUAL)
    with pytest.raises(AssertionError, match="would stay empty"), node:
        pass
    subprocess.run(["sh", "-c", re.search("-c '(.*)'", node.log())[1].replace("&& sync", "")], check=True, timeout=60)
    with node:
        Commands(node.bootstrap).done("topic", "produce", "orders", input="two\n")

    shutil.rmtree(tmp_path / "data")
    with node:
        assert Commands(node.bootstrap).values("orders") == ["one", "two"]


@pytest.mark.parametrize(("volumes", "with_data", "stated", "chosen"), [
    (["disk"], ["data"], "disk/logs", None),
    ([USUAL], ["data"], "logs", None),
    ([USUAL], ["data", USUAL], "", None),
    ([], ["data"], "logs", "data"),
    (["data", USUAL], ["data"], "", "data"),
    (["disk"], ["data"], "data,disk", ""),
    ([USUAL, "bitnami"], ["bitnami/kafka/data"], "", "bitnami/kafka/data"),
    (["var/lib/kafka"], ["var/lib/kafka"], "", "var/lib/kafka"),
    (["data"], ["data/kafka/data"], "", "data/kafka/data"),
    ([USUAL], [], "logs", USUAL),
    (["data"], [], "logs", "data"),
    ([USUAL], ["logs"], "logs", ""),
    ([USUAL, "disk"], [], "disk/logs", ""),
    ([], [], "logs", ""),
])
def test_the_data_directory_follows_data_and_volumes(tmp_path, volumes, with_data, stated, chosen):
    for directory in with_data:
        (tmp_path / directory).mkdir(parents=True)
        (tmp_path / directory / "meta.properties").touch()
    directories = re.sub("[^,]+", rf"{tmp_path}/\g<0>", stated)
    found = defaults(tmp_path, volumes, "serve", KAFKA_LOG_DIRS=directories)
    assert (found and found[0]) == chosen
    assert defaults(tmp_path, volumes, "cluster", "health", KAFKA_LOG_DIRS=directories)
    assert defaults(tmp_path, volumes, "serve", "--set", "log.dirs=/a", KAFKA_LOG_DIRS=directories)


@pytest.mark.parametrize(("text", "encoding"), [
    ("log.dirs\t{}\rlisteners:SSL://:1\r", "utf-8-sig"),
    ("log.dirs = \\\r\n  {}/ \r\nlisteners=SSL://:1", "utf-16"),
    ("log.dir={}\nport=1\n", "utf-8"),
    ('"listeners" = "SSL://:1"\n[log]\ndirs = [\n  "{}",\n] # disks\n', "utf-8"),
])
def test_a_named_file_replaces_the_defaults(tmp_path, text, encoding):
    file = tmp_path / "settings"
    file.write_bytes(text.format(tmp_path / "disk").encode(encoding))
    volumes = ["disk", USUAL]
    assert defaults(tmp_path, volumes, "serve", "--config", file) == ["", ""]
    assert defaults(tmp_path, volumes, "serve", f"--config={file}") == ["", ""]
    assert defaults(tmp_path, [USUAL], "serve", NORN_CONFIG=file) == [USUAL, ""]


def test_each_spelling_of_a_variable_replaces_its_default(tmp_path):
    file = tmp_path / "value"
    file.write_text("/a\n")
    assert defaults(tmp_path, [], "serve", KAFKA_LOG_DIRS_FILE=file, KAFKA_CFG_LISTENERS_FILE=file) == ["", ""]
    assert defaults(tmp_path, [], "serve", NORN_LOG_DIR="/a") == ["", "PLAINTEXT://:9092"]
    assert defaults(tmp_path, [], "serve", KAFKA_LOG_DIRS=" ", KAFKA_LISTENERS=" ") == ["data", "PLAINTEXT://:9092"]
