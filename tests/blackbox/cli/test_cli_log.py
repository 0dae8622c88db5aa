"""`norn log dump` and `verify` on the disk of a stopped node."""

import hashlib
import json
import shutil
import subprocess

import pytest
from broker import NORN, Broker, norn
from commands import Commands, lines, numbers
from confluent_kafka import Producer
from profiles import AUTO_CREATE, CLEANER
from waiting import wait_for

VALUES = [f"value-{n:0200}" for n in range(30)]


def journaled_log(cli, data):
    """Writes `VALUES` to new topics until the journal has all records of one. While the journal is slow, segments are synced in place."""
    topics = []

    def is_copied():
        topics.append(f"journaled{len(topics)}")
        key = f"<key of {topics[-1]}>"
        for first in range(0, 30, 10):
            cli.done("topic", "produce", topics[-1], "-k", key, input=lines(VALUES[first:first + 10]))
        return sum(path.read_bytes().count(key.encode()) for path in data.glob(".journal/*")) >= len(VALUES)

    wait_for(is_copied)
    return f"{topics[-1]}-0"


def write_interleaved_transactions(cli):
    """Two producers write one record per batch. Each value says how its transaction ends."""
    cli.create("interleaved")
    first, second = (Producer({**cli.settings, "transactional.id": name}) for name in ("first", "second"))

    def send(producer, value):
        producer.produce("interleaved", value)
        assert producer.flush(60) == 0

    for producer in (first, second):
        producer.init_transactions(60)
        producer.begin_transaction()
    send(first, "aborted 1")
    send(second, "committed 1")
    cli.done("topic", "produce", "interleaved", input="plain")
    send(first, "aborted 2")
    first.abort_transaction(60)
    first.begin_transaction()
    send(first, "committed 2")
    first.commit_transaction(60)
    second.commit_transaction(60)
    wait_for(lambda: len(cli.consumed("interleaved", "--read-committed")) == 3)


@pytest.fixture(scope="module")
def disks(module_path):
    """The data of one node after a kill and after a clean stop, and what the commands said while it ran."""
    settings = {"transaction__state__log__num__partitions": 1, **CLEANER, "log__cleaner__backoff__ms": 50}
    with Broker(module_path, **settings, **AUTO_CREATE) as broker:
        cli, data = Commands(broker.bootstrap), module_path / "data"
        cli.create("plain")
        for first in range(0, 30, 10):
            cli.done("topic", "produce", "plain", input=lines(VALUES[first:first + 10]))
        cli.create("mixed")
        producer = Producer({**cli.settings, "transactional.id": "t", "compression.type": "gzip"})
        producer.init_transactions(60)
        for end in (producer.abort_transaction, producer.commit_transaction):
            producer.begin_transaction()
            producer.produce("mixed", "v" * 500, "k", headers=[("h", "x")])
            assert producer.flush(60) == 0
            end(60)
        write_interleaved_transactions(cli)
        wait_for(lambda: cli.consumed("mixed", "--read-committed") and cli.json("transaction", "list", "--open") == [])
        cli.create("table", cleanup__policy="compact", segment__ms=1, min__cleanable__dirty__ratio=0)
        wait_for(lambda: cli.done("topic", "produce", "table", "-k", "k", input="v") and list(data.glob("table-0/*-*.log")))
        cli.create("trimmed")
        cli.write("trimmed", numbers(10))
        cli.done("topic", "trim", "trimmed", "--before", 6)
        cli.done("topic", "produce", "deleted", input="v")
        cli.done("topic", "delete", "deleted")
        wait_for(lambda: not list(data.glob("deleted-*")))
        cli.create("open")
        producer.begin_transaction()
        producer.produce("open", "v")
        assert producer.flush(60) == 0
        journaled = journaled_log(cli, data)
        running = norn("log", "verify", data), norn("log", "dump", data / "plain-0", "--force")
        broker.kill()
        shutil.copytree(data, module_path / "killed")
        assert broker.start().stop() == 0
    return {"killed": module_path / "killed", "stopped": data, "running": running, "journaled": journaled}


@pytest.fixture
def data(disks, tmp_path):
    return shutil.copytree(disks["stopped"], tmp_path / "data")


def dumped(path, *flags):
    result = norn("log", "dump", path, *map(str, flags))
    assert result.returncode == 0, result.stderr
    return [json.loads(line) for line in result.stdout.splitlines()]


def fingerprint(directory):
    return {path: (path.stat().st_mtime_ns, path.is_file() and hashlib.sha1(path.read_bytes()).digest()) for path in directory.rglob("*")}


def segment(data, log="plain-0"):
    return data / log / f"{0:020}.log"


def test_a_running_node_is_read_only_by_force(disks):
    refused, forced = disks["running"]
    assert refused.returncode == 1 and "running node" in refused.stderr and "--force" in refused.stderr
    assert forced.returncode == 0 and "warning" in forced.stderr and "offsets=0-" in forced.stdout


@pytest.mark.parametrize("state", ["killed", "stopped"])
def test_valid_logs_are_verified_and_dumped_without_a_change(disks, state):
    data = disks[state]
    before = fingerprint(data)
    result = norn("log", "verify", data, "--json")
    assert result.returncode == 0, result.stderr
    logs = {log["log"]: log for log in json.loads(result.stdout)["logs"]}
    assert [(logs[name]["start"], logs[name]["end"]) for name in ("plain-0", "trimmed-0")] == [(0, 30), (6, 10)]
    assert [record["value"] for record in dumped(data / "plain-0", "--records")] == VALUES
    assert [record["offset"] for record in dumped(data / "plain-0", "--records", "--from", 8, "--until", 12)] == [8, 9, 10, 11]
    assert [record["value"] for record in dumped(data / "trimmed-0", "--records")] == numbers(6, 10)
    assert dumped(data / "table-0", "--records")[-1]["offset"] == logs["table-0"]["end"] - 1
    batches = dumped(data / "mixed-0", "--json")
    assert [batch["kind"] for batch in batches] == ["transactional", "abort", "transactional", "commit"]
    assert batches[0]["compression"] == "gzip"
    assert dumped(data / "mixed-0", "--records")[0]["headers"] == [{"key": "h", "value": "x"}]
    assert fingerprint(data) == before


def values(path, *flags):
    return [record["value"] for record in dumped(path, "--records", *flags)]


def test_a_dump_omits_aborted_transactions(data):
    log = data / "interleaved-0"
    assert values(log) == ["committed 1", "plain", "committed 2"]
    assert values(log, "--until", 2) == ["committed 1"]
    assert values(log, "--from", 3) == ["committed 2"]
    assert values(log, "--read-uncommitted") == ["aborted 1", "committed 1", "plain", "aborted 2", "committed 2"]


@pytest.mark.parametrize("marker", [0, 2], ids=["abort", "last-commit"])
def test_a_dump_omits_transactions_whose_marker_is_unreadable(data, marker):
    log = data / "interleaved-0"
    markers = [batch for batch in dumped(log, "--json") if batch["kind"] in ("abort", "commit")]
    content = bytearray(segment(data, log.name).read_bytes())
    content[markers[marker]["position"] + 65] ^= 4
    segment(data, log.name).write_bytes(content)
    dump = norn("log", "dump", log, "--records")
    assert [json.loads(line)["value"] for line in dump.stdout.splitlines()] == ["plain", "committed 2"]
    assert dump.returncode == 1 and "--read-uncommitted" in dump.stderr


def test_a_dump_omits_an_open_transaction(disks):
    dump = norn("log", "dump", disks["killed"] / "open-0", "--records")
    assert (dump.returncode, dump.stdout) == (0, "") and "omitted 1 record" in dump.stderr


def test_records_that_only_the_journal_has_are_shown(disks, tmp_path):
    data = shutil.copytree(disks["killed"], tmp_path / "data")
    emptied = segment(data, disks["journaled"])
    emptied.write_bytes(b"")
    assert [record["value"] for record in dumped(emptied.parent, "--records")] == VALUES
    assert norn("log", "verify", data).returncode == 0 and emptied.stat().st_size == 0


@pytest.mark.parametrize("field", [7, 11, 15, 100], ids=["offset", "length", "epoch", "record"])
def test_a_flipped_bit_is_found_and_the_other_batches_are_read(data, field):
    second = dumped(data / "plain-0", "--json")[1]
    content = bytearray(segment(data).read_bytes())
    content[second["position"] + field] ^= 4
    segment(data).write_bytes(content)
    lost = f"offsets {second['baseOffset']} to {second['lastOffset']} are corrupt"
    verified, dump = norn("log", "verify", data), norn("log", "dump", data / "plain-0", "--records")
    assert verified.returncode == dump.returncode == 1 and lost in verified.stderr and lost in dump.stderr
    assert verified.stderr.count("error:") == 1 and len(dump.stdout.splitlines()) == 30 - second["records"]
    assert norn("log", "verify", data / "mixed-0").returncode == 0


def test_missing_records_are_an_error_and_an_unfinished_write_is_not(data):
    content = segment(data).read_bytes()
    segment(data).write_bytes(content + content[:100])
    result = norn("log", "verify", data)
    assert result.returncode == 0 and "100 bytes" in result.stdout
    segment(data).write_bytes(content[:dumped(data / "plain-0", "--json")[-1]["position"]])
    (data / "trimmed-0/log-start-offset-checkpoint").write_text("rotten")
    shutil.rmtree(data / "mixed-0")
    result = norn("log", "verify", data)
    assert result.returncode == 1
    assert all(text in result.stderr for text in ("to 29 are missing", "mixed-0 is missing", "log-start-offset-checkpoint")), result.stderr


def test_other_paths_are_named_and_not_created(data, tmp_path):
    for path in (tmp_path / "missing", tmp_path, segment(data)):
        result = norn("log", "verify", path)
        assert result.returncode == 1 and str(path) in result.stderr
    assert not (tmp_path / "missing").exists()
    assert "one partition" in norn("log", "dump", data).stderr


def test_a_closed_pipe_ends_a_dump_quietly(data):
    with subprocess.Popen([NORN, "log", "dump", data / "plain-0", "--records"], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        process.stdout.close()
        assert (process.wait(60), process.stderr.read()) == (0, b"")
