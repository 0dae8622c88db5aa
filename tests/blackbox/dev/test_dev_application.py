"""`norn dev --app` runs an application beside its test, crashes it, and restarts it."""

import json
import shlex
import sys
from pathlib import Path

import pytest
from broker import NORN, ROOT
from dev_cluster import reports_in, run_dev

SHIPPING = shlex.join([sys.executable, str(ROOT / "docs/examples/python/shipping.py")])
# Commits offset 1 of topic t, without joining the group.
COMMIT = shlex.join([sys.executable, "-c", """
import os, sys
from confluent_kafka import Consumer, TopicPartition
consumer = Consumer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "group.id": sys.argv[1]})
partition = TopicPartition("t", 0, 1)
print(sys.argv[1], "found", max(0, consumer.committed([partition])[0].offset), flush=True)
consumer.commit(offsets=[partition], asynchronous=False)
print(sys.argv[1], "committed", flush=True)
"""])
# Leaves a transaction open.
BEGIN = shlex.join([sys.executable, "-c", """
import os
from confluent_kafka import Producer
producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "transactional.id": "x", "transaction.timeout.ms": 600000})
producer.init_transactions()
producer.begin_transaction()
producer.produce("t", "record")
producer.flush()
os._exit(0)
"""])
PRINT_REPORT = "curl -sS --noproxy '*' $NORN_DEV_URL/report"
AWAIT_APP = "until [ -s $NORN_DEV_DIR/pids ]; do sleep 0.05; done"


@pytest.fixture(autouse=True)
def scratch(tmp_path, monkeypatch):
    """No run may leave a file in its temporary directory, or a process that has inherited it."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    yield
    assert not list(tmp_path.iterdir())
    assert not [process for process in Path("/proc").glob("[0-9]*") if f"TMPDIR={tmp_path}\0".encode() in environment_of(process)]


def environment_of(process):
    try:
        return (process / "environ").read_bytes()
    except OSError:
        return b""


def run_app(app, test, *flags):
    done = run_dev("--json", "--app", app, *flags, "--", "sh", "-ec", test)
    [outcome] = reports_in(done.stdout)
    assert outcome["status"] == done.returncode
    return done, outcome


@pytest.mark.parametrize(("form", "status"), [("mistaken", 1), ("corrected", 0)])
def test_a_crash_exposes_a_commit_before_the_work(form, status):
    done, outcome = run_app(f"{SHIPPING} {form}", f"{SHIPPING} test", "--topic=shipping:3", "--seed=1", "--crash", "--strict")
    assert done.returncode == status, done.stderr
    assert ("AssertionError: lost" in done.stderr) == (form == "mistaken")
    assert "crash-after-request" in [fault["fault"] for fault in outcome["faults"]]
    assert outcome["application"] == {"restarts": 0, "status": None}


@pytest.mark.parametrize(("fault", "stored"), [("crash", 0), ("crash-after-request", 1)])
def test_a_crash_strikes_before_or_after_a_request_of_the_application(fault, stored):
    app = f"until [ -e $NORN_DEV_DIR/go ]; do sleep 0.05; done; {COMMIT} app; echo $$ > $NORN_DEV_DIR/pids"
    test = f"{NORN} dev fault {fault} --request OffsetCommit >&2; {COMMIT} test; touch $NORN_DEV_DIR/go; {AWAIT_APP}"
    done, outcome = run_app(app, test, "--topic=t", "--restarts=0")
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[:5] == ["test found 0", "test committed", "app found 0", f"app found {stored}", "app committed"]
    assert [fault["counted"] for fault in outcome["faults"]] == [1]


def test_a_crash_kills_all_processes_of_the_application_and_sigterm_ends_the_last_ones():
    app = "trap 'echo stopped; exit' TERM; orphan=$(sleep 1000 >&2 & echo $!); setsid sleep 1000 & echo $$ $orphan $! > $NORN_DEV_DIR/pids; wait"
    test = f"""
        {AWAIT_APP}; pids=$(cat $NORN_DEV_DIR/pids); rm $NORN_DEV_DIR/pids
        {NORN} dev fault crash --wait 30 >&2
        {AWAIT_APP}
        for pid in $pids; do grep -s '^State:.[^Z]' /proc/$pid/status || echo gone; done
    """
    done, _ = run_app(app, test)
    assert done.returncode == 0, done.stderr
    assert done.stdout.split()[:4] == ["gone", "gone", "gone", "stopped"]


def kinds_in(report):
    return {name: [found["kind"] for found in report[name]] for name in ("findings", "doubts") if report[name]}


def test_an_open_transaction_is_a_doubt_while_the_application_runs_and_after_a_crash():
    app = f"[ -e $NORN_DEV_DIR/pids ] || {BEGIN}; echo $$ > $NORN_DEV_DIR/pids; exec sleep 1000"
    done, outcome = run_app(app, f"{AWAIT_APP}; {PRINT_REPORT}; {NORN} dev fault crash --wait 30 >&2", "--topic=t", "--strict")
    assert done.returncode == 0, done.stderr
    assert kinds_in(json.loads(done.stdout.splitlines()[0])) == kinds_in(outcome) == {"doubts": ["open-transaction"]}
    assert outcome["doubts"][0]["evidence"]["fault"] == "crash"


def test_an_open_transaction_is_a_finding_once_the_application_has_finished():
    done, outcome = run_app(BEGIN, PRINT_REPORT, "--topic=t", "--wait-for-app")
    assert kinds_in(json.loads(done.stdout.splitlines()[0])) == kinds_in(outcome) == {"findings": ["open-transaction"]}


def test_an_application_that_keeps_failing_ends_its_test():
    done, outcome = run_app("echo started; exit 9", "sleep 1000", "--restarts=2")
    assert done.returncode == 1
    assert done.stdout.count("started\n") == 3
    assert outcome["application"] == {"restarts": 2, "status": 9}
    assert "the application exited with status 9 after 2 restarts" in done.stderr


def test_the_test_can_wait_for_an_application_that_succeeds_after_a_restart():
    app = "cd $NORN_DEV_DIR; mkdir first && exit 9; sleep 0.2; echo finished > result"
    done, outcome = run_app(app, "cat $NORN_DEV_DIR/result; exit 5", "--wait-for-app")
    assert (done.returncode, done.stdout.split()[0]) == (5, "finished")
    assert outcome["application"] == {"restarts": 1, "status": 0}


def test_the_timeout_covers_the_wait_for_the_application():
    done, _ = run_app("sleep 1000", "echo tested", "--wait-for-app", "--timeout=1")
    assert done.returncode == 124
    assert "tested" not in done.stdout


@pytest.mark.parametrize(
    ("app", "test", "message"),
    [("./missing", ["sleep", "1000"], 'the application "./missing"'), ("sleep 1000", ["./missing"], 'the command "./missing"')],
)
def test_a_missing_program_ends_all_seeds(app, test, message):
    done = run_dev("--seeds=1..9", "--keep-going", "--app", app, "--", *test)
    assert done.returncode == 127
    assert done.stderr.count(f"could not start {message}") == done.stderr.count("ready in") == 1
