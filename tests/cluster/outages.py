#!/usr/bin/env python3
"""How long clients of three nodes wait when nodes start, restart, are killed and freeze. See BENCHMARKS.md."""

import argparse
import json
import random
import re
import signal
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

from cluster import ROOT, Cluster, wait_for

sys.path.append(str(ROOT / "tests/blackbox/support"))
from broker import norn, wait_until_healthy  # noqa: E402
from load import PARTITIONS, Reader, TimedLoad, create_topics  # noqa: E402

TOPIC = "load"
QUIET_S = 1
# The partitions of each topic of a wide cluster.
WIDE_TOPIC = 1000
# Longer than broker.session.timeout.ms.
FROZEN_S = 12
# A client that asks for new leaders as soon as it needs them shows the brokers' share of an outage.
CLIENT = {"acks": "all", "enable.idempotence": True, "linger.ms": 0, "retry.backoff.ms": 20, "retry.backoff.max.ms": 100,
          "topic.metadata.refresh.fast.interval.ms": 20, "message.timeout.ms": 60_000,
          # It waits for a frozen node no longer than this.
          "request.timeout.ms": 2000, "socket.timeout.ms": 2000}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--starts", type=int, default=20, help="new clusters")
    parser.add_argument("--restarts", type=int, default=5, help="times that each node is stopped and started under load")
    parser.add_argument("--kills", type=int, default=10, help="SIGKILLs of the controller's node, and as many of another")
    parser.add_argument("--freezes", type=int, default=2, help="SIGSTOPs of the controller's node, and as many of another")
    parser.add_argument("--mixed", type=int, default=50, help="kills, freezes and kills of two nodes at once, of one cluster under one load")
    parser.add_argument("--wide", type=int, default=9_000,
                        help="partitions of a cluster whose nodes are killed in turn")
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the nodes keep their data")
    options = parser.parse_args()
    options.data.mkdir(parents=True, exist_ok=True)
    starts(options.starts, options.data)
    restarts(options.restarts, options.data)
    for how, count in [(signal.SIGKILL, options.kills), (signal.SIGSTOP, options.freezes)]:
        for whose in ["controller", "another"]:
            outages(how, count, whose, options.data)
    mixed(options.mixed, options.data)
    if options.wide:
        wide(options.wide, options.data)


def starts(count, data):
    """Seconds from the start of the last process until all nodes serve, and the Raft terms that it took."""
    seconds, terms = [], []
    for _ in range(count):
        with folder(data) as path:
            cluster = Cluster(3, Path(path))
            began = time.monotonic()
            with cluster:
                seconds.append(time.monotonic() - began)
                terms.append(controller(cluster)[1])
    show("start", seconds, terms=terms)


def restarts(rounds, data):
    with folder(data) as path, Cluster(3, Path(path)) as cluster, load(cluster) as producer:
        gaps = []
        for _ in range(rounds):
            for node in cluster.nodes:
                node.stop()
                node.process.wait(60)
                node.start()
                node.wait_until_served()
                wait_until_healthy(cluster.bootstrap)
                gaps.append(max(producer.take_gaps().values()))
    show("restart, SIGTERM", gaps)


def outages(how, count, whose, data):
    """One node after the other ends or freezes, and returns."""
    with folder(data) as path, Cluster(3, Path(path)) as cluster, load(cluster) as producer:
        led, others = [], []
        for _ in range(count):
            leaders = elect_preferred(cluster)
            first = controller(cluster)[0]
            node = cluster.nodes[(first if whose == "another" else first - 1) % 3]
            producer.take_gaps()
            node.process.send_signal(how)
            time.sleep(FROZEN_S if how == signal.SIGSTOP else QUIET_S)
            # An outage is measured once it has ended.
            wait_for(lambda: len(producer.last_acks) == PARTITIONS and min(producer.last_acks.values()) > time.monotonic() - 0.1)
            gaps = producer.take_gaps()
            # A stopped process ends only once it goes on.
            node.process.send_signal(signal.SIGCONT)
            led.append(max(gaps[partition] for partition in gaps if leaders[partition] == node.id))
            others.append(max(gaps[partition] for partition in gaps if leaders[partition] != node.id))
            if how == signal.SIGKILL:
                node.process.wait()
                node.start()
                node.wait_until_served()
            wait_until_healthy(cluster.bootstrap)
    show(f"{how.name} of {'the controller' if whose == 'controller' else 'another node'}, its partitions", led)
    show("    the others", others)


def mixed(count, data):
    """Random nodes end or freeze for a random time, and the next fault does not wait until all replicas are in sync again."""
    rng = random.Random(count)
    kinds = rng.choices(["kill", "freeze", "double kill"], k=count)
    with folder(data) as path, Cluster(3, Path(path)) as cluster, load(cluster) as producer:
        gaps = []
        for kind in kinds:
            nodes = rng.sample(cluster.nodes, 2 if kind == "double kill" else 1)
            for node in nodes:
                node.process.send_signal(signal.SIGSTOP if kind == "freeze" else signal.SIGKILL)
            time.sleep(rng.uniform(0, FROZEN_S if kind == "freeze" else 2 * QUIET_S))
            if kind == "freeze":
                nodes.pop().process.send_signal(signal.SIGCONT)
            for node in nodes:
                node.process.wait()
                node.start()
            for node in nodes:
                node.wait_until_served()
            wait_for(lambda: min(producer.last_acks.values()) > time.monotonic() - 0.1)
            gaps.append(max(producer.take_gaps().values(), default=0))
    show("kills, freezes and double kills", gaps, kinds={kind: kinds.count(kind) for kind in kinds}, records=len(producer.acked))


def wide(partitions, data):
    """Seconds from a SIGKILL until another node's Metadata response has a living leader for each partition."""
    from confluent_kafka.admin import AdminClient

    with folder(data) as path, Cluster(3, Path(path)) as cluster:
        wait_until_healthy(cluster.bootstrap)
        for first in range(0, partitions, WIDE_TOPIC):
            create_topics(cluster.bootstrap, f"wide-{first}", partitions=min(WIDE_TOPIC, partitions - first))
        seconds = []
        for node, other in zip(cluster.nodes, cluster.nodes[1:] + cluster.nodes):
            wait_for(lambda: sum(node.metric("kafka_server_replicamanager_partitioncount") for node in cluster.nodes) == 3 * partitions)
            wait_until_healthy(cluster.bootstrap)
            admin = AdminClient({"bootstrap.servers": other.address, "log_level": 0})

            def leaders():
                return {partition.leader for topic in admin.list_topics(timeout=30).topics.values() for partition in topic.partitions.values()}

            leaders()
            began = time.monotonic()
            node.kill()
            wait_for(lambda: not leaders() & {node.id, -1})
            seconds.append(time.monotonic() - began)
            node.start()
            node.wait_until_served()
    show(f"SIGKILL with {partitions} partitions", seconds)


def folder(data):
    """For the data of one cluster, which go with it."""
    return tempfile.TemporaryDirectory(prefix="norn-cluster-", dir=data, ignore_cleanup_errors=True)


@contextmanager
def load(cluster):
    """A record to each partition every 5 ms. In the end all must be there, once and in order."""
    wait_until_healthy(cluster.bootstrap)
    create_topics(cluster.bootstrap, TOPIC)
    producer = TimedLoad(cluster.bootstrap, TOPIC, pause=0.005, **CLIENT)
    producer.await_ack()
    time.sleep(QUIET_S)
    producer.take_gaps()
    yield producer
    producer.stop()
    reader = Reader(cluster.bootstrap, TOPIC)
    reader.catch_up()
    reader.assert_each_once_in_order()
    # librdkafka knows no offset of a batch that timed out, if the next one is acknowledged. The k-th record belongs at offset k.
    acked = {(partition, value if offset is None else offset): value for (partition, offset), value in producer.acked.items()}
    missing = reader.missing(acked)
    assert not producer.failed and not missing, f"{producer.failed} records have failed; acknowledged ones are missing at {missing[:10]}"


def controller(cluster):
    """The id of the controller's node, and its Raft term."""
    described = norn("cluster", "describe", "-b", cluster.bootstrap).stdout
    return tuple(int(number) for number in re.search(r"controller (\d+) in term (\d+)", described).groups())


def elect_preferred(cluster):
    """Gives each node the lead of one partition again. Returns the leaders by partition."""
    from confluent_kafka import ElectionType, TopicPartition
    from confluent_kafka.admin import AdminClient

    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition(TOPIC, number) for number in range(PARTITIONS)]).result(30)
    partitions = admin.list_topics(TOPIC, 10).topics[TOPIC].partitions
    return {number: partition.leader for number, partition in partitions.items()}


def show(what, seconds, **more):
    ordered = sorted(seconds)
    if ordered:
        figures = {"count": len(ordered), "median_s": round(ordered[len(ordered) // 2], 3), "longest_s": round(ordered[-1], 3)}
        print(f"{what:<45}", json.dumps({**figures, **more}), flush=True)


if __name__ == "__main__":
    main()
