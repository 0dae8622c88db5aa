"""The commands that change topics, groups and settings; JSON; completions."""

import json
import subprocess

import pytest
from broker import Broker, norn, partitions_of
from commands import Commands, numbers
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import ConfigResource
from load import commit
from profiles import AUTO_CREATE
from waiting import wait_for


@pytest.fixture
def cli(tmp_path):
    with Broker(tmp_path / "node", offsets__topic__num__partitions=1, **AUTO_CREATE) as broker:
        yield Commands(broker.bootstrap)


def setting(cli, kind, resource, name):
    (described,) = cli.admin.describe_configs([ConfigResource(kind, resource)]).values()
    return described.result(60)[name].value


def group_at(cli, group, topic, *offsets):
    consumer = Consumer({**cli.settings, "group.id": group})
    commit(consumer, *(TopicPartition(topic, index, offset) for index, offset in enumerate(offsets)))
    consumer.close()


def test_the_settings_of_a_topic_are_changed_and_listed(cli):
    cli.create("tuned", segment__ms=123456)
    config = ("topic", "config", "tuned")
    assert "would change" in cli.done(*config, "retention.ms=5000", "--dry-run")
    assert cli.json(*config) == [{"setting": "segment.ms", "value": "123456", "source": "topic"}]
    cli.done(*config, "retention.ms=7000", "cleanup.policy=compact,delete", "--unset", "segment.ms")
    values = [setting(cli, "topic", "tuned", name) for name in ("retention.ms", "cleanup.policy", "segment.ms")]
    assert values == ["7000", "compact,delete", "604800000"]
    assert [line.split()[0] for line in cli.done(*config).splitlines()] == ["SETTING", "cleanup.policy", "retention.ms"]
    assert "segment.ms" in cli.done(*config, "--all")
    assert "retention.mss" in cli.failed(*config, "retention.mss=1")
    assert "retention.ms" in cli.failed(*config, "retention.ms=soon", "--dry-run")
    assert "missing" in cli.failed("topic", "config", "missing")


def test_the_settings_of_a_broker_override_those_of_the_cluster(cli):
    name = "message.max.bytes"
    cli.done("cluster", "config", f"{name}=2000000")
    assert setting(cli, "broker", "1", name) == "2000000"
    cli.done("cluster", "config", f"{name}=3000000", "--broker", 1)
    assert setting(cli, "broker", "1", name) == "3000000"
    assert {"setting": name, "value": "2000000", "source": "cluster"} in cli.json("cluster", "config")
    assert cli.json("cluster", "config", "--broker", 1) == [{"setting": name, "value": "3000000", "source": "broker"}]
    assert {"setting": "http.port", "source": "static"}.items() <= next(
        row for row in cli.json("cluster", "config", "--broker", 1, "--all") if row["setting"] == "http.port").items()
    cli.done("cluster", "config", "--unset", name, "--broker", 1)
    assert setting(cli, "broker", "1", name) == "2000000"
    assert "log.dirs" in cli.failed("cluster", "config", "log.dirs=elsewhere")
    assert "broker 9" in cli.failed("cluster", "config", "--broker", 9)


def test_partitions_are_added_once(cli):
    cli.create("grown", 2)
    for _ in range(2):
        cli.done("topic", "add-partitions", "grown", "--total", 5)
        assert len(partitions_of(cli.admin, "grown")) == 5
    assert "5" in cli.failed("topic", "add-partitions", "grown", "--total", 3)


def test_a_topic_is_trimmed_by_offset_or_time(cli):
    cli.create("trimmed", 2, retention__ms=-1)
    cli.write("trimmed", numbers(10), 0, since_ms=1000)
    cli.write("trimmed", numbers(100, 104), 1, since_ms=1000)
    trim = ("topic", "trim", "trimmed", "--before")
    assert [row["newStart"] for row in cli.json(*trim, "end", "--dry-run")] == [10, 4]
    assert "trimmed-1 ends at offset 4" in cli.failed(*trim, 6)
    assert len(cli.values("trimmed")) == 14
    assert "trimmed 4 offsets" in cli.done(*trim, "@3000")
    cli.done(*trim, 7, "-p", 0)
    cli.done(*trim, 1)
    assert cli.values("trimmed") == ["7", "8", "9", "102", "103"]
    cli.create("table", cleanup__policy="compact")
    cli.write("table", ["v"], key="k")
    assert "cleanup.policy" in cli.failed("topic", "trim", "table", "--before", "end")


def test_the_dry_run_of_a_deletion_fails_if_deletions_are_disabled(tmp_path):
    with Broker(tmp_path, delete__topic__enable="false") as broker:
        cli = Commands(broker.bootstrap)
        cli.create("kept")
        assert "delete.topic.enable" in cli.failed("topic", "delete", "kept", "--dry-run")


def test_offsets_are_reset(cli):
    cli.create("events", 2, retention__ms=-1)
    for partition in (0, 1):
        cli.write("events", numbers(10), partition, since_ms=1000)
    group_at(cli, "billing", "events", 5, 6)
    reset = ("group", "reset-offsets", "billing")
    planned = cli.json(*reset, "--to", "start", "--dry-run")
    assert planned[1] == {"topic": "events", "partition": 1, "committed": 6, "new": 0, "lag": 10}
    assert cli.committed("billing", "events", 2) == [5, 6]
    for words, expected in [(("--shift-by", -2), [3, 4]), (("--to", "@8000"), [7, 7]), (("--to", -1, "--topic", "events:1"), [7, 9]),
                            (("--shift-by", 2), [9, 10]), (("--to", 2), [2, 2]), (("--to", "end"), [10, 10])]:
        cli.done(*reset, *words)
        assert cli.committed("billing", "events", 2) == expected, words
    assert "--topic" in cli.failed("group", "reset-offsets", "new", "--to", "start")
    assert "--to" in cli.failed("group", "reset-offsets", "new", "--shift-by", 1, "--topic", "events")
    cli.done("group", "reset-offsets", "new", "--to", 3, "--topic", "events")
    assert cli.committed("new", "events", 2) == [3, 3]


def test_a_group_is_neither_reset_nor_deleted_while_it_has_members(cli):
    cli.create("jobs")
    cli.write("jobs", numbers(3))
    group_at(cli, "busy", "jobs", 2)
    member = Consumer({**cli.settings, "group.id": "busy", "enable.auto.commit": False})
    member.subscribe(["jobs"])
    wait_for(lambda: member.poll(0.1))
    for words in (("reset-offsets", "busy", "--to", "start"), ("delete", "busy"), ("delete", "busy", "--dry-run")):
        assert "stop them first" in cli.failed("group", *words)
    member.close()
    wait_for(lambda: cli.run("group", "delete", "busy", "--dry-run").stdout == "would delete group busy with 1 committed offset\n")
    assert cli.committed("busy", "jobs") == [2]
    both = cli.run("group", "delete", "unknown", "busy")
    assert both.returncode == 1 and "unknown" in both.stderr and "deleted group busy" in both.stdout
    assert cli.committed("busy", "jobs") == [-1]
    cli.done("group", "delete", "busy", "--if-exists")


def test_each_listing_has_json(cli):
    group = 'odd\n"name"'
    cli.create("listed", 2, retention__ms=99999)
    cli.write("listed", numbers(3))
    group_at(cli, group, "listed", 1)
    assert [(t["partitions"], t["replicationFactor"], t["internal"]) for t in cli.json("topic", "list") if t["name"] == "listed"] == [(2, 1, False)]
    (topic,) = cli.json("topic", "describe", "listed")
    assert topic["settings"] == {"retention.ms": "99999"} and [(p["leader"], p["isr"]) for p in topic["partitions"]] == [(1, [1])] * 2
    assert group in [listed["group"] for listed in cli.json("group", "list")]
    assert 'odd\\n"name"' in cli.done("group", "list")
    (partition,) = cli.json("group", "describe", group)[0]["partitions"]
    assert (partition["committed"], partition["end"], partition["lag"], partition["member"]) == (1, 3, 2, None)
    cluster = cli.json("cluster", "describe")
    assert cluster["cluster"] == cli.admin.list_topics(timeout=60).cluster_id and cluster["brokers"][0]["address"] == cli.flags[1]
    assert cli.json("cluster", "health")["healthy"] is True
    assert [(node["node"], node["voter"]) for node in cli.json("node", "list")["nodes"]] == [(1, True)]
    assert cli.json("cluster", "balance", "--dry-run") == cli.json("transaction", "list") == []
    assert json.loads(norn("settings", "num.partitions", "--json").stdout)[0]["default"] == "1"


def test_a_shell_completes_commands_and_flags():
    def completed(*words):
        script = f'COMP_WORDS=(norn {" ".join(words)}); COMP_CWORD={len(words)}\n'
        script += f'_norn norn {words[-1]} {words[-2]}; echo "${{COMPREPLY[@]}}"'
        return subprocess.run("bash", input=norn("completions", "bash").stdout + script, capture_output=True, text=True, timeout=60).stdout

    assert completed("topic", "prod") == "produce\n"
    assert completed("topic", "consume", "--read") == "--read-committed\n"
    assert all("reset-offsets" in norn("completions", shell).stdout for shell in ("zsh", "fish"))
