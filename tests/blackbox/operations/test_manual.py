"""Runs the programs and commands of the manual's pages on clients and backups, and tries the link check of its site."""

import os
import re
import shutil
import signal
import subprocess
import sys

import pytest
from broker import JAVA_JAR, NORN, ROOT, Broker, norn, running, start, wait_until_healthy
from confluent_kafka import Consumer, TopicPartition
from profiles import AUTO_CREATE
from secured_broker import SecuredBroker
from voters import founders
from waiting import wait_for


def client_blocks(language):
    return re.findall(rf"(?ms)^```{language}\n(.*?)^```", (ROOT / "docs/clients.md").read_text())


def shell(script, **variables):
    environment = {**os.environ, "PATH": f"{NORN.parent}:{os.environ['PATH']}", **variables}
    done = subprocess.run(["bash", "-e", "-o", "pipefail", "-c", script], env=environment, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, script + done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("is_secured", [False, True], ids=["open", "secured"])
def test_the_client_examples_produce_consume_and_commit(tmp_path, is_secured):
    address, *logins = client_blocks("properties")
    runners = {"python": [sys.executable], "java": ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{JAVA_JAR.parent}/libs/*"]}
    with (SecuredBroker if is_secured else Broker)(tmp_path / "node", **AUTO_CREATE) as broker:
        admin = {"bootstrap.servers": broker.bootstrap}
        if is_secured:
            admin = broker.librdkafka()
            shutil.copy(admin["ssl.ca.location"], tmp_path / "ca.pem")
            shell(client_blocks("sh")[-1], NORN_BOOTSTRAP_SERVER=broker.bootstrap, NORN_COMMAND_CONFIG=str(broker.security.admin_config))

        for (language, runner), login, offset in zip(runners.items(), logins, (0, 2), strict=True):
            (tmp_path / "client.properties").write_text(address.replace("127.0.0.1:9092", broker.bootstrap) + (login if is_secured else ""))
            # Each program begins with a comment that names its file.
            programs = {code.split()[1]: code for code in client_blocks(language)}
            for name, code in programs.items():
                (tmp_path / name).write_text(code)
            producer, consumer = programs

            produced = subprocess.run([*runner, producer], cwd=tmp_path, capture_output=True, text=True, timeout=120)
            assert produced.stdout == f"stored order-1 at offset {offset}\nstored order-2 at offset {offset + 1}\n", produced.stderr
            assert output_until_ctrl_c([*runner, consumer], tmp_path, "coffee") == "order-1: tea\norder-2: coffee\n"
            with Consumer({**admin, "group.id": "billing"}) as observer:
                assert observer.committed([TopicPartition("orders", 0)], 30)[0].offset == offset + 2


def output_until_ctrl_c(command, directory, awaited):
    output = directory / "output"
    # A test run in the background of a shell ignores SIGINT, and its children would inherit that.
    with output.open("w") as file, subprocess.Popen(["env", "--default-signal=INT", *command], cwd=directory, stdout=file) as process:
        try:
            wait_for(lambda: awaited in output.read_text() or process.poll() is not None)
            # The consumer keeps running, and has time to store the offset of the record that it has just printed.
            with pytest.raises(subprocess.TimeoutExpired):
                process.wait(0.5)
            process.send_signal(signal.SIGINT)
            assert process.wait(60) in (0, 128 + signal.SIGINT)
        finally:
            process.kill()
    return output.read_text()


def follow(heading, node):
    """Runs the commands in a section of the page on disaster recovery, with this node's paths."""
    section = (ROOT / "docs/operating/disaster-recovery.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    script = "\n".join(re.findall(r"(?m)^    (.+)", section))
    for path, name in {"/var/lib/norn": "data", "/backup": "backup", "/mnt/spare": "spare"}.items():
        (node.directory / name).mkdir(exist_ok=True)
        script = script.replace(f" {path}", f" {node.directory / name}")
    run_on(node, script)


def run_on(node, script):
    return shell(script, NORN_BOOTSTRAP_SERVER=node.bootstrap)


def test_a_backup_restores_the_cluster_and_a_deleted_topic(tmp_path):
    nodes, _ = founders(tmp_path, 3, AUTO_CREATE)
    one = nodes[0]
    with running(*nodes):
        run_on(one, "seq 3 | norn topic produce orders; norn topic consume orders -g billing -n 1")
        wait_until_healthy(one.bootstrap)
        assert [node.stop() for node in nodes] == [0, 0, 0]
        for node in nodes:
            follow("Making a backup", node)
            shutil.rmtree(node.directory / "data")
            follow("Restoring a cluster", node)
        start(*nodes)
        wait_until_healthy(one.bootstrap)
        assert run_on(one, "norn topic consume orders -g billing -n 2") == "2\n3\n"

        run_on(one, "norn topic delete orders")
        follow("Restoring one topic", one)
        assert run_on(one, "norn topic consume orders -e") == "1\n2\n3\n"


def test_a_restored_metadata_log_keeps_later_records(broker, tmp_path):
    data = tmp_path / "data"
    run_on(broker, "norn topic create orders; echo early | norn topic produce orders")
    assert broker.stop() == 0
    shutil.copytree(data / "__cluster_metadata", tmp_path / "saved")
    start(broker)
    run_on(broker, "echo late | norn topic produce orders; norn topic create newer; echo late | norn topic produce newer")
    assert broker.stop() == 0

    (data / "__cluster_metadata").rename(tmp_path / "lost")
    (tmp_path / "saved").rename(data / "__cluster_metadata")
    # Without the recovery, the next producer gets the id of the last one, and its record is dropped as a duplicate.
    recovered = norn("metadata", "recover", "--force", *(f"--set={name}={value}" for name, value in broker.settings.items()))
    assert recovered.returncode == 0, recovered.stderr
    start(broker)
    run_on(broker, "echo restored | norn topic produce orders")
    assert run_on(broker, "norn topic consume orders -e") == "early\nlate\nrestored\n"
    wait_for(lambda: list(data.glob("newer-0*-stray")))


def test_the_changelog_begins_with_the_version_of_the_binary():
    versions = re.findall(r"(?m)^## (\S+)$", (ROOT / "CHANGELOG.md").read_text())
    assert norn("version").stdout.split()[1] == versions[0]


def test_the_link_check_names_each_broken_link_and_no_other(tmp_path):
    site = tmp_path / "site"
    (site / "docs").mkdir(parents=True)
    (tmp_path / "outside.html").touch()
    (site / "index.html").write_text('<h1 id="größe"></h1><img src="gone.svg">', encoding="utf-8")
    valid = ["#top", "../index.html#gr%C3%B6%C3%9Fe", "https://example.org/gone"]
    broken = ["#gone", "../index.html#top", "index.html", "../../outside.html"]
    (site / "docs/page.html").write_text('<h1 id="top"></h1>' + "".join(f'<a href="{link}"></a>' for link in valid + broken))

    checked = subprocess.run([sys.executable, ROOT / "docs/book/check_links.py", site], capture_output=True, text=True, timeout=60)
    assert checked.returncode == 1
    assert {line.split(": ")[1] for line in checked.stderr.splitlines()} == {"gone.svg", *broken}
