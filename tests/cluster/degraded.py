#!/usr/bin/env python3
"""What one degraded node of three costs: a peer that is dead, slow or behind a black hole, a leader that is cut off, and a disk
that is slow or hangs.

The nodes are real processes with default settings, each in a network namespace. See BENCHMARKS.md.
"""

import argparse
import itertools
import json
import os
import re
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic

import network
from cluster import BINARY, ROOT
from outages import CLIENT, folder, norn, wait_until_healthy

PORT, PEER_PORT, PROXY_PORT = 9092, 5001, 5100
PAUSE_S = 0.01
# Longer than replica.lag.time.max.ms.
PEER_FAULT_S = 35
DISK_FAULT_S = 60
HEALTHY_S = 15
# Longer than broker.session.timeout.ms.
CUT_S = 12
VICTIMS = ["the controller", "another node"]


class Proxy:
    """Stands before the port at which a node's peers reach it. While `is_slow`, each connection passes one byte a second."""

    def __init__(self, address, target):
        self.is_slow = False
        self._listener, self._target = socket.create_server(address), target
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with suppress(OSError):
            while near := self._listener.accept()[0]:
                threading.Thread(target=self._serve, args=[near], daemon=True).start()

    def _serve(self, near):
        with suppress(OSError), near, socket.create_connection(self._target) as far:
            threading.Thread(target=self._pass, args=[far, near], daemon=True).start()
            self._pass(near, far)

    def _pass(self, source, sink):
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 if self.is_slow else 1 << 20):
                sink.sendall(data)
                time.sleep(self.is_slow)
            sink.shutdown(socket.SHUT_WR)


class Node:
    """A broker whose syncs `slow_disk.c` may delay. Its peers know it at its address in `addresses`."""

    def __init__(self, node_id, host, addresses, directory):
        self.id, self.host, self.factor_file = node_id, host, directory / f"factor-{node_id}"
        voters = ",".join(f"{node}@{address}" for node, address in enumerate(addresses, 1))
        settings = [f"listeners=PLAINTEXT://{host.ip}:{PORT},CONTROLLER://{host.ip}:{PEER_PORT}", "controller.listener.names=CONTROLLER",
                    f"advertised.listeners=PLAINTEXT://{host.ip}:{PORT},CONTROLLER://{addresses[node_id - 1]}",
                    f"log.dirs={directory / str(node_id)}"]
        command = [BINARY, "serve", "--node-id", str(node_id), "--cluster", voters, *(f"--set={setting}" for setting in settings)]
        env = {**os.environ, "LD_PRELOAD": str(directory / "slow_disk.so"), "NORN_TEST_SLOW_DISK": str(self.factor_file)}
        with open(directory / f"log-{node_id}", "a") as log:
            self.process = subprocess.Popen([*host.inside, *command], stdout=log, stderr=log, env=env)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def peak_mb(self):
        return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[1]) // 1000


def bootstrap(nodes):
    return ",".join(f"{node.host.ip}:{PORT}" for node in nodes)


@contextmanager
def cluster(hosts, data, has_proxy=False):
    """Yields the nodes, the controller first, and the proxy before the last one."""
    addresses = [f"{host.ip}:{PEER_PORT}" for host in hosts]
    if has_proxy:
        addresses[-1] = f"{network.SWITCH}:{PROXY_PORT}"
    # New clusters, until the last node is not the controller.
    while True:
        with folder(data) as path, ExitStack() as ends:
            subprocess.run(["cc", "-std=c23", "-O2", "-shared", "-fPIC", "-o", Path(path) / "slow_disk.so", ROOT / "tests/cluster/slow_disk.c"], check=True)
            proxy = ends.enter_context(closing(Proxy((network.SWITCH, PROXY_PORT), (hosts[-1].ip, PEER_PORT))))
            nodes = [Node(node_id, host, addresses, Path(path)) for node_id, host in enumerate(hosts, 1)]
            for node in nodes:
                ends.callback(node.kill)
            wait_until_healthy(bootstrap(nodes))
            controller = int(re.search(r"controller (\d+)", norn("cluster", "describe", "-b", bootstrap(nodes)).stdout)[1])
            if controller != nodes[-1].id:
                yield sorted(nodes, key=lambda node: node.id != controller), proxy
                return


def create(admin, **topics):
    """Topics with one partition on these nodes, the first of which leads it."""
    new = [NewTopic(name, 1, replica_assignment=[[node.id for node in nodes]]) for name, nodes in topics.items()]
    for created in admin.create_topics(new).values():
        created.result(30)


def producing(nodes, topic, size=100, **config):
    """A function that produces one record, and waits for its acknowledgement."""
    producer = Producer({"bootstrap.servers": bootstrap(nodes), "log_level": 0, **CLIENT, **config})

    def produce():
        errors = []
        producer.produce(topic, bytes(size), partition=0, on_delivery=lambda error, _: errors.append(error and error.str()))
        while not errors:
            producer.poll(1)
        assert errors == [None], errors
    produce()
    return produce


def committing(admin, topic):
    """A function that changes a setting, which is one Raft commit."""
    values = itertools.count(10**9)

    def commit():
        entry = ConfigEntry("retention.ms", str(next(values)), incremental_operation=AlterConfigOpType.SET)
        for changed in admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[entry])]).values():
            changed.result(30)
    return commit


def measure(operations, seconds):
    """Repeats each operation in a thread of its own. Returns for each when its calls ended, and how long they took, in seconds."""
    began = time.monotonic()

    def repeat(operation):
        calls = []
        while (called := time.monotonic()) < began + seconds:
            operation()
            calls.append((time.monotonic() - began, time.monotonic() - called))
            time.sleep(PAUSE_S)
        return calls
    with ThreadPoolExecutor(len(operations)) as pool:
        return dict(zip(operations, pool.map(repeat, operations.values())))


def quantile_ms(calls, share):
    return round(sorted(took for _, took in calls)[int(len(calls) * share)] * 1000, 2)


def longest_s(calls):
    return round(max(took for _, took in calls), 2)


def degraded_peer(how, hosts, data):
    with cluster(hosts, data, has_proxy=how == "slow") as (nodes, proxy), ExitStack() as fault:
        *others, peer = nodes
        admin = AdminClient({"bootstrap.servers": bootstrap(others), "log_level": 0})
        create(admin, without=others, within=[others[1], others[0], peer], bulk=nodes)
        operations = {"Raft commit": committing(admin, "without"), "partition without it": producing(others, "without"),
                      "partition with it": producing(others, "within"),
                      # What the peer lacks piles up.
                      "bulk": producing(others, "bulk", size=10_000, **{"acks": 1, "enable.idempotence": False})}
        healthy, before_mb = measure(operations, PEER_FAULT_S), max(node.peak_mb() for node in others)
        if how == "dead":
            peer.kill()
        elif how == "slow":
            proxy.is_slow = True
        else:
            for hook in ("ingress", "egress"):
                fault.enter_context(peer.host.dropping(hook))
        degraded = measure(operations, PEER_FAULT_S)
        for what in ("Raft commit", "partition without it"):
            p99 = [quantile_ms(calls[what], 0.99) for calls in (healthy, degraded)]
            show(f"{how} peer: {what}", healthy_p99_ms=p99[0], p99_ms=p99[1], ratio=round(p99[1] / p99[0], 2))
        show(f"{how} peer: partition with it", longest_s=longest_s(degraded["partition with it"]))
        show(f"{how} peer: memory of the others", healthy_peak_mb=before_mb, peak_mb=max(node.peak_mb() for node in others))


@contextmanager
def victim(whose, hosts, data):
    """Yields a node of a new cluster, and functions that produce to a partition that it leads and to one that it follows."""
    with cluster(hosts, data) as (nodes, _):
        node, *others = nodes if whose == "the controller" else reversed(nodes)
        create(AdminClient({"bootstrap.servers": bootstrap(others), "log_level": 0}), led=[node, *others], followed=[*others, node])
        yield node, {topic: producing(others, topic) for topic in ("led", "followed")}


def silent_cut(whose, hosts, data):
    with victim(whose, hosts, data) as (node, operations), node.host.dropping("ingress"), node.host.dropping("egress"):
        for topic, calls in measure(operations, CUT_S).items():
            show(f"silent cut of {whose}: partition {topic}", longest_s=longest_s(calls))


def degraded_disk(how, whose, hosts, data):
    with victim(whose, hosts, data) as (node, operations):
        healthy = measure(operations, HEALTHY_S)
        node.factor_file.write_text("100" if how == "slow" else "0")
        for topic, calls in measure(operations, DISK_FAULT_S).items():
            usual_ms = quantile_ms(healthy[topic], 0.5)
            # Single calls are slow on any machine: the first fast one of a hundred whose median is about as before.
            is_well = (at for at in range(len(calls) - 100) if max(calls[at][1] * 1000, quantile_ms(calls[at:at + 100], 0.5)) < 2 * usual_ms)
            well = next(is_well, None)
            show(f"{how} disk of {whose}: partition {topic}", healthy_p50_ms=usual_ms, longest_s=longest_s(calls),
                 well_after_s=well and round(calls[well][0], 1), p50_then_ms=well and quantile_ms(calls[well:], 0.5))


def show(what, **figures):
    print(f"{what:<55}", json.dumps(figures), flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--peers", nargs="*", choices=["dead", "slow", "blackholed"], default=["dead", "slow", "blackholed"])
    parser.add_argument("--cuts", type=int, default=2, help="silent cuts of the controller's node, and as many of another")
    parser.add_argument("--disks", nargs="*", choices=["slow", "hanging"], default=["slow", "hanging"])
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the nodes keep their data")
    options = parser.parse_args()
    options.data.mkdir(parents=True, exist_ok=True)
    network.enter()
    hosts = [network.Host(number) for number in (1, 2, 3)]
    for how in options.peers:
        degraded_peer(how, hosts, options.data)
    for whose in VICTIMS * options.cuts:
        silent_cut(whose, hosts, options.data)
    for how, whose in itertools.product(options.disks, VICTIMS):
        degraded_disk(how, whose, hosts, options.data)


if __name__ == "__main__":
    main()
