"""The flags of `norn dev` that choose a seed's faults and findings, and the results of several seeds."""

import json
import shlex
import sys
from xml.etree import ElementTree

from broker import NORN
from dev_cluster import reports_in, run_dev

LIST_FAULTS = [sys.executable, "-c", """
import os, urllib.request
print(urllib.request.urlopen(os.environ["NORN_DEV_URL"] + "/faults").read().decode())
"""]
# Sends one record, and prints its offset or the name of its error.
PRODUCE = [sys.executable, "-c", """
import os
from confluent_kafka import Producer
producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "enable.idempotence": False, "message.timeout.ms": 30000})
producer.produce("t", "record", on_delivery=lambda error, record: print(error.name() if error else record.offset()))
producer.flush()
"""]


def armed_faults(*flags):
    done = run_dev("--seed=7", *flags, "--", *LIST_FAULTS)
    assert done.returncode == 0, done.stderr
    return [(fault["fault"], fault["request"], fault["after"]) for fault in json.loads(done.stdout)]


def test_a_seed_keeps_its_released_faults_unless_they_are_excluded():
    # The drawn faults of this seed in version 0.5.
    released = [
        ("throttle", "Fetch", 1),
        ("fail-transaction", "Produce", 12),
        ("freeze-node", "OffsetCommit", 123),
        ("throttle", "Fetch", 1133),
        ("fail-transaction", "Produce", 29409),
    ]
    assert armed_faults() == released

    chosen = armed_faults("--exclude-fault=throttle", "--outage=60")
    assert chosen == [fault for fault in released if fault[0] != "throttle"] + [("too-few-replicas", "Produce", 1)]


def test_an_outage_outlasts_the_timeout_of_a_producer_and_ends_with_the_run():
    # A producer without a timeout begins the outage, however long its first request takes.
    program = """
import json, os, urllib.request
from confluent_kafka import Producer
def get(path):
    return json.load(urllib.request.urlopen(os.environ["NORN_DEV_URL"] + path))
def send(timeout_ms):
    producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "message.timeout.ms": timeout_ms})
    producer.produce("t", "record", on_delivery=lambda error, record: print(error.name() if error else record.offset()))
    return producer
[outage] = [fault["id"] for fault in get("/faults") if fault["duration_ms"] == 600_000]
patient = send(0)
assert get(f"/faults/{outage}?wait=120")["state"] == "struck"
send(4000).flush()
"""
    done = run_dev("--topic=t", "--seed=0", "--outage=600", "--json", "--", sys.executable, "-c", program)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("_MSG_TIMED_OUT")
    [outcome] = reports_in(done.stdout)
    assert [fault["state"] for fault in outcome["faults"] if fault["duration_ms"] == 600_000] == ["healed"]


def test_only_findings_of_an_allowed_kind_pass():
    duplicating = ["sh", "-ec", f"{NORN} dev fault lose-response; {shlex.join(PRODUCE)}"]
    for allowed, status in [("lost,duplicated", 0), ("lost", 1)]:
        done = run_dev("--topic=t", "--strict", "--allow-finding", allowed, "--json", "--", *duplicating)
        assert done.returncode == status, done.stderr
        assert [finding["kind"] for finding in reports_in(done.stdout)[0]["findings"]] == ["duplicated"]


def test_all_seeds_run_after_a_failure_and_each_is_a_junit_case(tmp_path):
    junit = tmp_path / "junit.xml"
    # The first run fails, the second loses its node, and the third passes. The comment must survive as text.
    kill_node = "kill -9 $(curl -s --noproxy '*' $NORN_DEV_URL/cluster | grep -o 'pid\":[0-9]*' | cut -d: -f2); sleep 1000"
    script = f"cd {tmp_path}; mkdir 1 && exit 5; mkdir 2 && {{ {kill_node}; }}; true # <a b=\"&\"> \x1b"
    done = run_dev("--seeds=1..4", "--keep-going", "--junit", junit, "--", "sh", "-c", script)
    assert done.returncode == 5, done.stderr
    assert done.stderr.endswith("1 seed passed, 2 failed:\n  seed 1: the command ended with status 5\n  seed 2: the cluster failed\n")

    [suite] = ElementTree.parse(junit).getroot()
    assert [suite.get(total) for total in ("tests", "failures", "errors")] == ["3", "1", "1"]
    assert [(case.get("name"), case[0].tag) for case in suite] == [("seed 1", "failure"), ("seed 2", "error"), ("seed 3", "system-out")]
    assert " dev --seed 1 -- sh -c " in suite[0][0].text
    assert '<a b="&">' in suite[0][0].text


def test_a_junit_file_that_cannot_be_written_fails_before_the_first_run(tmp_path):
    done = run_dev("--junit", tmp_path / "missing/junit.xml", "--", "echo", "ran")
    assert (done.returncode, done.stdout) == (1, "")
    assert "Give --junit a regular file" in done.stderr
