"""Tests of the command line: topics, groups, invalid settings, occupied ports, probes, clean shutdown."""

import json
import re
import subprocess

import confluent_kafka
import pytest
from broker import NORN, Broker, free_port, get, norn
from load import commit


def done(*args):
    result = norn(*args)
    assert result.returncode == 0, result.stderr
    return result.stdout


def error_output(*args, env=None):
    result = norn(*args, env=env)
    assert result.returncode not in (0, 101, 134, -6), (result.returncode, result.stderr)
    assert "panicked" not in result.stderr
    return result.stderr


def ask(broker, path):
    return get(f"127.0.0.1:{broker.http}", path, 10)


def test_topics_are_created_listed_described_and_deleted(broker_four_partitions):
    broker = broker_four_partitions
    at = ("-b", broker.bootstrap)
    done("topic", "create", "orders", "--partitions", "3", "--config", "retention.ms=3600000", *at)
    assert done("topic", "list", *at).split() == ["orders"]
    shown = done("topic", "describe", "orders", *at)
    assert "3 partitions" in shown and "retention.ms=3600000" in shown
    heading, *rows = [line.split() for line in shown.splitlines()[-4:]]
    assert heading[6:] == ["BYTES", "START", "END"] and [row[6:] for row in rows] == [["0"] * 3] * 3
    assert "orders" in error_output("topic", "create", "orders", *at)
    done("topic", "create", "orders", "--if-not-exists", *at)
    assert "retention.mss" in error_output("topic", "create", "other", "--config", "retention.mss=1", *at)
    done("topic", "delete", "orders", *at)
    assert done("topic", "list", *at).split() == []
    assert "orders" in error_output("topic", "describe", "orders", *at)
    assert "orders" in error_output("topic", "delete", "orders", *at)
    done("topic", "delete", "orders", "--if-exists", *at)
    done("topic", "create", "kept", *at)
    both = norn("topic", "describe", "kept", "gone", *at)
    assert both.returncode == 1 and "kept" in both.stdout and "gone" in both.stderr
    both = norn("topic", "delete", "gone", "kept", *at)
    assert both.returncode == 1 and "deleted topic kept" in both.stdout and "gone" in both.stderr


def test_the_metadata_of_a_running_and_of_a_stopped_node_are_printed(tmp_path):
    data = str(tmp_path / "data")

    def lines(*args):
        return [json.loads(line) for line in done("metadata", *args).splitlines()]

    def names(records):
        return [record["data"]["name"] for record in records if record["type"] == "TopicRecord"]

    with Broker(tmp_path) as broker:
        for name in ["kept", "gone"]:
            done("topic", "create", name, "-b", broker.bootstrap)
        done("topic", "delete", "gone", "-b", broker.bootstrap)
        entries = lines("log", data)
        indexes = [entry["index"] for entry in entries]
        assert indexes == list(range(indexes[0], indexes[0] + len(indexes)))
        assert names(record for entry in entries for record in entry["records"]) == ["kept", "gone"]
    removal = next(e["index"] for e in lines("log", data) if "RemoveTopicRecord" in str(e["records"]))
    assert names(lines("image", data)) == ["kept"]
    assert sorted(names(lines("image", data, "--at", str(removal - 1)))) == ["gone", "kept"]
    partition = next(record for record in lines("image", data) if record["type"] == "PartitionRecord")
    assert partition["data"]["partition"]["leader"] == 1
    assert "entries 1 to" in error_output("metadata", "image", data, "--at", "100000")
    assert "log.dirs" in error_output("metadata", "log", str(tmp_path / "other"))
    assert not (tmp_path / "other").exists()


def test_a_cluster_is_described_with_its_health(broker):
    at = ("-b", broker.bootstrap)
    assert done("cluster", "health", *at) == "healthy: 1 broker, 0 partitions, all replicas in sync\n"
    done("topic", "create", "orders", "--partitions", "3", *at)
    heading, names, node = done("cluster", "describe", *at).splitlines()
    assert heading.startswith("cluster ") and "controller 1 in term" in heading
    row = dict(zip(names.split(), node.split()))
    assert (row["ADDRESS"], row["STATE"], row["QUORUM"], row["LEADERS"]) == (broker.bootstrap, "active", "voter", "3")


def test_a_group_is_listed_and_described_with_its_lag(broker):
    at = ("-b", broker.bootstrap)
    done("topic", "create", "orders", *at)
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap})
    for n in range(10):
        producer.produce("orders", str(n))
    assert producer.flush(20) == 0
    consumer = confluent_kafka.Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "billing"})
    commit(consumer, confluent_kafka.TopicPartition("orders", 0, 7))
    assert "billing" in done("group", "list", *at)
    shown = done("group", "describe", "billing", *at)
    row = next(line for line in shown.splitlines() if "orders" in line)
    assert {"7", "10", "3"} <= set(row.split()), shown
    consumer.close()


def test_version_and_help():
    assert re.match(r"norn \d+\.\d+\.\d+", done("version"))
    shown = done("--help")
    assert all(word in shown for word in ("serve", "topic", "group", "Examples"))
    for command in (["serve"], ["topic"], ["topic", "create"], ["group", "describe"]):
        assert "Usage" in done(*command, "--help")
    assert "listeners" in done("serve", "--help")


def test_an_unreachable_broker_is_named():
    address = f"127.0.0.1:{free_port()}"
    assert address in error_output("topic", "list", "-b", address)


@pytest.mark.parametrize(
    ("setting", "named"),
    [
        ("num.partition=3", ["num.partition", "num.partitions"]),
        ("listeners=SSL://127.0.0.1:0", ["SSL"]),
        ("num.partitions", ["num.partitions", "key=value"]),
    ],
)
def test_an_invalid_setting_is_named(tmp_path, setting, named):
    # --set overrides the defaults of the test. If the broker starts nevertheless, the time limit ends it.
    output = error_output("serve", "--set", f"log.dirs={tmp_path}/data", "--set", "http.port=0", "--set", setting)
    assert all(word in output for word in named), output
    assert not (tmp_path / "data").exists(), "nothing is touched before the settings are right"


def test_an_invalid_setting_is_reported_with_its_source(tmp_path):
    file = tmp_path / "server.properties"
    file.write_text(f"# Kafka's\nlog.dirs={tmp_path}/data\nlog.retention.hour=3\n")
    output = error_output("serve", "--config", str(file))
    assert f"{file}:3" in output and "log.retention.hours" in output
    assert "NORN_NUM_PARTITION" in error_output("serve", env={"NORN_NUM_PARTITION": "1", "NORN_LOG_DIRS": f"{tmp_path}/data"})


def test_an_occupied_port_is_reported_with_its_setting(tmp_path):
    with Broker(tmp_path / "one") as first:
        other = ["--set", f"log.dirs={tmp_path}/two"]
        output = error_output("serve", *other, "--set", f"listeners=PLAINTEXT://{first.bootstrap}", "--set", "http.port=0")
        assert "listeners" in output and str(first.port) in output
        output = error_output("serve", *other, "--set", "listeners=PLAINTEXT://127.0.0.1:0", "--set", f"http.port={first.http}")
        assert "http.port" in output


def test_a_second_process_on_the_same_data_is_rejected(broker):
    data = broker.settings["log.dirs"]
    output = error_output("serve", "--set", f"log.dirs={data}", "--set", "listeners=PLAINTEXT://127.0.0.1:0", "--set", "http.port=0")
    assert data in output
    done("topic", "create", "still", "-b", broker.bootstrap)


def test_port_zero_selects_and_prints_a_free_port(tmp_path):
    process = subprocess.Popen(
        [NORN, "serve", "--set", "listeners=PLAINTEXT://127.0.0.1:0", "--set", "http.port=0", "--set", f"log.dirs={tmp_path}/data"],
        stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True,
    )
    try:
        name, address = process.stdout.readline().split()
        assert name == "kafka"
        done("topic", "list", "-b", address)
        assert process.stdout.readline().startswith("http 127.0.0.1:")
    finally:
        process.kill()
        process.wait(10)


def test_the_probes_answer(broker):
    assert ask(broker, "/healthz")[0] == 200
    assert ask(broker, "/readyz")[0] == 200
    status, metrics = ask(broker, "/metrics")
    assert status == 200
    samples = [line for line in metrics.splitlines() if line and not line.startswith("#")]
    assert len(samples) > 10
    for line in samples:
        assert re.match(r'^[a-zA-Z_:][\w:]*(\{.*\})? [-+\d.eInfNa]+$', line), line
    assert ask(broker, "/nothing")[0] == 404


def test_after_sigterm_the_next_start_scans_no_log(broker):
    done("topic", "create", "orders", "-b", broker.bootstrap)
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap})
    producer.produce("orders", "1")
    assert producer.flush(20) == 0
    del producer
    assert broker.stop() == 0, broker.log()
    assert "clean shutdown" in broker.log()
    broker.start()
    broker.wait_for_log("no log is scanned")
    broker.kill()
    broker.start()
    broker.wait_for_log("no clean shutdown")
    assert "no log is scanned" not in broker.log()


def test_a_failed_start_keeps_the_clean_shutdown_of_the_directories(tmp_path):
    own, other = tmp_path / "own", tmp_path / "other"
    for data in (own, other):
        broker = Broker(tmp_path / f"broker-of-{data.name}", log__dirs=data).start()
        assert broker.stop() == 0, broker.log()
    free = ["--set", "listeners=PLAINTEXT://127.0.0.1:0", "--set", "http.port=0"]
    assert str(other) in error_output("serve", "--set", f"log.dirs={own},{other}", *free)
    broker = Broker(tmp_path / "again", log__dirs=own).start()
    broker.wait_for_log("no log is scanned")
    assert broker.stop() == 0, broker.log()


def test_the_metadata_log_cannot_be_created_as_a_topic(broker):
    at = ("-b", broker.bootstrap)
    assert "__cluster_metadata" in error_output("topic", "create", "__cluster_metadata", *at)
    assert done("topic", "list", *at).split() == []
