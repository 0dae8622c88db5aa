"""An operator's usual tasks on a secured cluster under load, with `norn` alone. Client libraries are only the applications."""

import contextlib
import os
from collections import Counter

import pytest
from broker import Broker, running
from commands import Commands, numbers
from confluent_kafka import Producer
from load import PARTITIONS, Load, assert_all_delivered
from secured_broker import SecuredCluster
from transactional import begin
from voters import BOOTSTRAP_SERVERS
from waiting import TIMEOUT_S, wait_for

pytestmark = pytest.mark.full

LOADED = ("orders", "payments")
SETTINGS = {"leader.imbalance.check.interval.seconds": "1"}


def nodes(cli):
    return {node["node"]: node for node in cli.json("node", "list")["nodes"]}


def partitions(cli):
    """The partitions of each topic, also of the internal ones."""
    names = cli.done("topic", "list", "--internal").split()
    return {topic["name"]: topic["partitions"] for topic in cli.json("topic", "describe", *names)}


def wait_until_healthy(cli):
    wait_for(lambda: cli.run("cluster", "health"), lambda health: health.returncode == 0)


def fill(app, topic, sizes):
    """Gives each partition this many records of 20 kB, which do not compress."""
    for partition, size in enumerate(sizes):
        app.write(topic, [os.urandom(20_000) for _ in range(size)], partition)


def find_the_group_that_lags_most(cli, app):
    cli.done("topic", "create", "invoices", "-r", 3, "-p", 1)
    app.write("invoices", numbers(10))
    producer = Producer({**app.settings, "transactional.id": "invoicing", "transaction.timeout.ms": 600_000})
    producer.init_transactions(TIMEOUT_S)
    begin(producer, "invoices", "open")
    app.write("invoices", numbers(500))
    for group, offset in [("archive", 511), ("billing", 10), ("reports", 400)]:
        cli.done("group", "reset-offsets", group, "--topic", "invoices", "--to", offset)

    assert [(row["group"], row["lag"]) for row in cli.json("group", "list")] == [("billing", 501), ("reports", 111), ("archive", 0)]
    (blocking,) = cli.json("group", "describe", "billing")[0]["transactions"]
    assert (blocking["transactionalId"], blocking["startOffset"]) == ("invoicing", 10)
    cli.done("transaction", "abort", blocking["transactionalId"])
    wait_for(lambda: cli.consumed("invoices", "--read-committed") == numbers(10) + numbers(500))


def free_a_disk(cli, app, cluster):
    def on_disk():
        with contextlib.suppress(FileNotFoundError):
            return sum(path.stat().st_size for path in cluster.nodes[1].data.glob("traces-*/*.log"))
        return on_disk()

    cli.done("topic", "create", "traces", "-r", 1, "-p", 1)
    cli.done("topic", "reassign", "traces", "--replicas", 2)
    fill(app, "traces", [500])

    fullest = max(nodes(cli).values(), key=lambda node: node["bytes"])
    largest = max(cli.json("topic", "list"), key=lambda topic: topic["bytesByBroker"].get(str(fullest["node"]), 0))
    assert (fullest["node"], largest["name"]) == (2, "traces") and fullest["freeBytes"] > 0
    assert "would trim 500 offsets" in cli.done("topic", "trim", "traces", "--before", "end", "--dry-run")
    wait_for(lambda: on_disk() > 10_000_000)
    cli.done("topic", "trim", "traces", "--before", "end")
    wait_for(lambda: nodes(cli)[2]["bytes"] < fullest["bytes"] - 9_000_000 and on_disk() < 1_000_000)


def raise_a_replication_factor(cli):
    cli.done("topic", "reassign", "payments", "--replication-factor", 3)
    wait_for(lambda: all(sorted(partition["isr"]) == [1, 2, 3] for partition in partitions(cli)["payments"]))


def empty_a_node_and_bring_it_back(cli, node):
    wait_for(lambda: all(each["leader"] == each["replicas"][0] for topic in partitions(cli).values() for each in topic))
    before = nodes(cli)[node.id]["leaders"]
    assert before > 0
    cli.done("node", "drain", node.id)
    assert nodes(cli)[node.id]["leaders"] == 0

    assert node.stop() == 0
    node.start()
    wait_for(lambda: all(len(each["isr"]) == len(each["replicas"]) for topic in partitions(cli).values() for each in topic))
    assert nodes(cli)[node.id]["leaders"] == 0
    cli.done("node", "undrain", node.id)
    wait_for(lambda: nodes(cli)[node.id]["leaders"] == before)


def balance(cli):
    wait_for(lambda: [node["state"] for node in nodes(cli).values()] == ["active"] * 4)
    cli.done("cluster", "balance")
    wait_for(lambda: all(each["leader"] == each["replicas"][0] for topic in partitions(cli).values() for each in topic))
    for name, topic in partitions(cli).items():
        leaders = Counter(partition["leader"] for partition in topic)
        assert max(leaders.values()) <= len(topic) / 4 + 1, (name, leaders)
    sizes = [node["bytes"] for node in nodes(cli).values()]
    assert max(sizes) <= 1.15 * min(sizes), sizes


def make_mistakes(cli, app):
    def state():
        replicas = {name: [(each["replicas"], each["start"]) for each in topic] for name, topic in partitions(cli).items()}
        offsets = [each["committed"] for each in cli.json("group", "describe", "billing")[0]["partitions"]]
        return replicas, offsets, {id: (node["voter"], node["leaving"], node["leaders"]) for id, node in nodes(cli).items()}

    before = state()
    for commands, command, advice in [
        (cli, "topic reassign history histroy -r 2", "histroy: it does not exist"),
        (cli, "topic trim histroy --before end", "histroy: it does not exist"),
        (cli, "group delete-offsets biling -t invoices", "biling: it does not exist"),
        (cli, "node drain 9", "node 9"),
        (cli, "node remove 9", "node 9 is not in the cluster"),
        (cli, "topic reassign history -r 5", "only 4 brokers"),
        (cli, "topic reassign history --replicas 1,2,9", "broker 9 does not exist"),
        (app, "topic reassign history -r 2", "norn acl add"),
        (app, "topic trim history --before end", "--operation delete --topic history"),
        (app, "topic delete history", "--operation delete --topic history"),
        (app, "group reset-offsets billing --to end", "--operation read --group billing"),
        (app, "node drain 1", "norn acl add"),
        (app, "cluster balance", "norn acl add"),
    ]:
        for flags in (["--dry-run"], []):
            assert advice in commands.failed(*command.split(), *flags), command
    assert state() == before


def test_an_operator_needs_only_norn_and_loses_no_record(tmp_path):
    cluster = SecuredCluster(3, tmp_path)
    security = cluster.security
    added = Broker(tmp_path / "4", node__id=4, **{BOOTSTRAP_SERVERS: ",".join(cluster.peers)})
    added.settings |= security.node_settings(4, added.bootstrap, peers=True)
    for node in (*cluster.nodes, added):
        node.settings |= SETTINGS

    with cluster:
        cli = Commands(cluster.bootstrap, "--command-config", security.admin_config, **security.admin.librdkafka())
        wait_until_healthy(cli)
        cli.done("user", "set", "app", "--password-stdin", input="secret\n")
        cli.done("acl", "add", "--allow", "app", "--producer", "--topic", "*", "--transactional-id", "invoicing")
        login = security.login("app", "secret")
        app = Commands(cluster.bootstrap, "--command-config", login.write(tmp_path / "app"), **login.librdkafka())
        for topic, count, replicas in [("orders", PARTITIONS, 3), ("payments", PARTITIONS, 2), ("history", 16, 3)]:
            cli.done("topic", "create", topic, "-p", count, "-r", replicas)
        fill(app, "history", [10, 20, 30, 15] * 4)

        settings = {"enable.idempotence": True, "message.timeout.ms": 300_000, **login.librdkafka()}
        loads = [Load(cluster.bootstrap, topic, pause=0.2, **settings) for topic in LOADED]
        tasks = [
            lambda: find_the_group_that_lags_most(cli, app),
            lambda: free_a_disk(cli, app, cluster),
            lambda: raise_a_replication_factor(cli),
            lambda: empty_a_node_and_bring_it_back(cli, cluster.nodes[0]),
        ]
        for task in tasks:
            task()
            for load in loads:
                load.await_ack()

        with running(added):
            balance(cli)
            make_mistakes(cli, app)
            wait_until_healthy(cli)
            for load in loads:
                load.await_ack()
                load.stop()
                assert_all_delivered(load, cluster.bootstrap, **security.admin.librdkafka())
