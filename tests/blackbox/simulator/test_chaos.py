"""The simulator's clients and checkers against real processes."""

import json
import subprocess
import sys

import pytest
from broker import ROOT, Broker
from chaos import DRIVE, SIM
from profiles import TIMEOUTS
from waiting import wait_for


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path, group__min__session__timeout__ms=1000, num__network__threads=4, profile=TIMEOUTS) as running:
        yield running


def check(history):
    return subprocess.run([SIM, "check-history", history], capture_output=True, text=True, timeout=60)


@pytest.mark.timed
def test_the_history_of_a_real_broker_passes_but_not_with_a_record_less(broker, tmp_path):
    history = tmp_path / "history.jsonl"
    clients = subprocess.Popen([DRIVE, "--brokers", broker.bootstrap, "--out", history], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    clients.stdout.readline()
    with pytest.raises(subprocess.TimeoutExpired):
        clients.wait(2)
    # The record that is removed below must exist, however slowly the clients have started.
    wait_for(lambda: broker.metric('norn_topic_records_in_total{topic="t0"}'), ignoring=(AssertionError,))
    clients.communicate(timeout=300)
    assert "verdict=pass" in (passed := check(history)).stdout, passed.stdout + passed.stderr
    lines = [json.loads(line) for line in history.read_text().splitlines()]
    events = [line["event"] for line in lines if isinstance(line.get("event"), dict)]
    lost = next(event["acked"]["first"] for event in events if event.get("acked", {}).get("tp", {}).get("topic") == "t0")
    for read in (event["read"] for event in events if "read" in event):
        read["records"] = [record for record in read["records"] if record["content"] != lost]
    history.write_text("\n".join(map(json.dumps, lines)))
    assert "(lost-write)" in (failed := check(history)).stdout and failed.returncode == 10


@pytest.mark.timed
def test_a_short_round_of_faults_passes_and_leaves_its_page(tmp_path):
    command = [sys.executable, ROOT / "tests/cluster/chaos.py", "--minutes", "0", "--round-seconds", "10", "--out", tmp_path]
    played = subprocess.run(command, capture_output=True, text=True, timeout=600)
    if "link faults need namespaces" in played.stderr:
        pytest.skip(played.stderr)
    assert played.returncode == 0, played.stdout + played.stderr
    assert "partition state changed" in (tmp_path / "report.html").read_text()
