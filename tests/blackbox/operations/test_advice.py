"""A node that refuses its settings starts once the operator has followed the advice in the error."""

import shutil
import subprocess

import pytest
from broker import NORN, Broker, Cluster, norn, start, wait_until_healthy
from certificates import Authority, write_private
from cluster import free_port
from commands import Commands
from waiting import TIMEOUT_S

PLUG_IN = "remote.log.storage.manager.class.name"


def refusal(broker):
    try:
        assert broker.launch().wait(TIMEOUT_S) == 2, broker.log()
    finally:
        broker.kill()
    return broker.log()


@pytest.mark.parametrize("name", ["create.topic.policy.class.name", "alter.config.policy.class.name"])
def test_a_policy_class_must_be_removed(tmp_path, name):
    broker = Broker(tmp_path, **{name: "com.example.Policy"})
    error = refusal(broker)
    assert name in error and "remove the setting" in error
    del broker.settings[name]
    with broker:
        assert broker.answers()


@pytest.mark.parametrize("remedy", ["name a store", "remove the plug-in"])
def test_a_tier_plug_in_needs_a_store_in_its_place(tmp_path, remedy):
    broker = Broker(tmp_path, **{PLUG_IN: "com.example.Store"})
    error = refusal(broker)
    assert "remote.log.storage.url" in error and f"{PLUG_IN}; remove that setting" in error
    store = broker.data / ".remote"
    if remedy == "name a store":
        store = tmp_path / "store"
        store.mkdir()
        broker.settings["remote.log.storage.url"] = store.as_uri()
    else:
        del broker.settings[PLUG_IN]
    with broker:
        Commands(broker.bootstrap).done("topic", "create", "t", "--config", "remote.storage.enable=true")
        assert any(store.iterdir())


def test_client_certificates_are_accepted_once_a_trust_store_is_named(tmp_path):
    authority = Authority(tmp_path / "keys")
    broker = Broker(tmp_path, ssl__keystore__location=authority.issue("node").keystore, ssl__client__auth="required")
    broker.settings["listeners"] = f"SSL://{broker.bootstrap}"
    assert "ssl.truststore.location" in refusal(broker)
    broker.settings["ssl.truststore.location"] = str(authority.certificate)
    client = f"security.protocol=SSL\nssl.truststore.location={authority.certificate}\nssl.keystore.location={authority.issue('app').keystore}\n"
    with broker:
        listed = norn("topic", "list", "-b", broker.bootstrap, "--command-config", write_private(tmp_path / "client.properties", client))
        assert listed.returncode == 0, listed


def test_the_listeners_of_a_file_apply_once_the_variable_is_removed(tmp_path):
    broker = Broker(tmp_path)
    file = write_private(tmp_path / "server.properties", f"listeners=SASL_PLAINTEXT://{broker.bootstrap}\nsasl.enabled.mechanisms=PLAIN\n")
    broker.env = {"NORN_CONFIG": str(file), "NORN_LISTENERS": broker.settings.pop("listeners")}
    error = refusal(broker)
    assert "NORN_LISTENERS overrides listeners" in error and "remove one of the two" in error
    del broker.env["NORN_LISTENERS"]
    with broker:
        assert broker.answers() and norn("topic", "list", "-b", broker.bootstrap).returncode == 1


def test_a_node_with_the_id_of_a_running_one_joins_with_its_own_id_and_empty_directories(tmp_path):
    with Cluster(3, tmp_path) as cluster:
        wait_until_healthy(cluster.bootstrap)
        new = Broker(tmp_path / "new", node__id=1, controller__quorum__voters=cluster.voters)
        listeners = f"{new.settings['listeners']},CONTROLLER://127.0.0.1:{free_port()}"
        new.settings |= {"listeners": listeners, "advertised.listeners": listeners, "controller.listener.names": "CONTROLLER"}
        assert "a node.id of its own and empty log.dirs" in refusal(new)
        new.settings["node.id"] = "4"
        shutil.rmtree(new.data)
        cluster.nodes.append(new)
        start(new)
        assert new.answers()


@pytest.mark.root
def test_a_read_only_directory_as_under_systemd_must_be_replaced(tmp_path):
    read_only = tmp_path / "tmp"
    read_only.mkdir()
    broker = Broker(tmp_path, log__dirs=read_only / "kafka-logs")
    script = 'mount -t tmpfs -o ro none "$0" && exec "$@"'
    command = ["unshare", "--mount", "sh", "-c", script, read_only, NORN, "serve", *broker.flags()]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert ended.returncode == 1 and "set log.dirs to a writable directory" in ended.stderr and "ReadWritePaths=" in ended.stderr
    broker.settings["log.dirs"] = str(broker.data)
    with broker:
        assert broker.answers()
