"""A frozen node is fenced long before its session ends, and a busy one is not."""

import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from broker import Cluster, admin_of, freeze, wait_until_healthy
from load import Load, Reader, create_topics
from profiles import PRODUCTION, QUICK_DETECTION
from voters import bootstrap, three_voters
from waiting import wait_for

SPIN = "import time\nend = time.time() + 60\nwhile time.time() < end: pass"
SYNC = """import os, sys, time
end, file = time.time() + 60, os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
while time.time() < end:
    os.pwrite(file, bytes(128 << 20), 0)
    os.fsync(file)"""


def leaders(admin):
    return [partition.leader for _, partition in sorted(admin.list_topics("load", timeout=30).topics["load"].partitions.items())]


def test_each_frozen_node_loses_its_partitions_within_its_session_and_no_record_is_lost(tmp_path):
    timeouts = {**QUICK_DETECTION, "broker.session.timeout.ms": 3_600_000, "broker.silence.timeout.ms": 2000}
    with three_voters(tmp_path, lambda _, node: node.settings.update(timeouts)) as nodes:
        create_topics(bootstrap(nodes), "load")
        load = Load(bootstrap(nodes), "load", pause=0.01, **{"enable.idempotence": True, "request.timeout.ms": 2000, "socket.timeout.ms": 2000})
        for node_id, node in enumerate(nodes, 1):
            load.await_ack()
            other = nodes[node_id % 3]
            freeze(node.process)
            try:
                wait_for(lambda other=other: "\nnorn_fenced_brokers 1\n" in other.metrics_page())
            finally:
                node.process.send_signal(signal.SIGCONT)
            wait_for(lambda other=other: "\nnorn_fenced_brokers 0\n" in other.metrics_page())
            wait_until_healthy(bootstrap(nodes))
        load.stop()
        reader = Reader(bootstrap(nodes), "load")
        reader.catch_up()
        reader.assert_each_once_in_order()
        assert not reader.missing(load.acked)


@pytest.mark.timed
@pytest.mark.full
def test_saturated_processors_and_disks_fence_nobody(tmp_path):
    with Cluster(3, tmp_path, profile=PRODUCTION) as cluster, ExitStack() as running:
        nodes = cluster.nodes
        wait_until_healthy(cluster.bootstrap)
        create_topics(bootstrap(nodes), "load")
        admin = admin_of(bootstrap(nodes))
        before = leaders(admin)
        assert sorted(before) == [1, 2, 3]
        hogs = [[SPIN]] * (8 * os.cpu_count()) + [[SYNC, tmp_path / f"hog-{number}"] for number in range(4)]
        for hog in hogs:
            process = running.enter_context(subprocess.Popen([sys.executable, "-c", *hog]))
            running.callback(process.kill)
        load = Load(bootstrap(nodes), "load", queue=100_000)
        create_topics(bootstrap(nodes), "wide", partitions=3000)
        time.sleep(30)
        running.close()
        load.stop()
        assert load.acked and leaders(admin) == before
