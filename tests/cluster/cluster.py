#!/usr/bin/env python3
"""Three brokers on this machine as one cluster."""

import argparse
import itertools
import os
import random
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BINARY = Path(os.environ.get("NORN_TEST_BINARY", ROOT / "target/release/norn"))
START_SECONDS = 60


class Node:
    """One broker process with a data directory of its own, which it keeps from start to start."""

    def __init__(self, node_id, voters, data):
        self.id = node_id
        self.data = data / str(node_id)
        self.log_dirs = [self.data / "data"]
        self.port = free_port()
        self._voters = voters
        self.settings = [f"listeners=PLAINTEXT://{self.address}"]
        self.arguments = []
        self.process = None
        self.http = None

    @property
    def address(self):
        return f"127.0.0.1:{self.port}"

    def start(self):
        self.data.mkdir(parents=True, exist_ok=True)
        settings = [*self.settings, f"log.dirs={','.join(map(str, self.log_dirs))}", "http.port=0"]
        arguments = ["--node-id", str(self.id), "--cluster", self._voters, *(word for value in settings for word in ("--set", value))]
        with open(self.data / "log", "a") as log:
            self.process = subprocess.Popen([BINARY, "serve", *self.arguments, *arguments], stdout=subprocess.PIPE, stderr=log, text=True)

    def wait_until_served(self):
        """A broker says where it serves clients and metrics as soon as it does."""
        for line in self.process.stdout:
            if line.startswith("http "):
                self.http = line.split()[1]
                return
        raise SystemExit(f"node {self.id} has ended:\n{(self.data / 'log').read_text()}")

    def metrics_page(self):
        with urllib.request.urlopen(f"http://{self.http}/metrics", timeout=START_SECONDS) as response:
            return response.read().decode()

    def metric(self, name):
        """The value of a metric without labels."""
        samples = dict(line.split() for line in self.metrics_page().splitlines() if not line.startswith("#") and "{" not in line)
        return float(samples[name])

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        if self.process and self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)


class Cluster:
    """All nodes. Leaving its context stops them."""

    def __init__(self, count, data):
        self.voters = ",".join(f"{node_id}@127.0.0.1:{free_port()}" for node_id in range(1, count + 1))
        self.nodes = [Node(node_id, self.voters, data) for node_id in range(1, count + 1)]

    def __enter__(self):
        self.start()
        return self

    def start(self):
        """Starts all nodes together, and waits until they serve clients."""
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            node.wait_until_served()

    def __exit__(self, *_):
        for node in self.nodes:
            node.stop()
        for node in self.nodes:
            if node.process:
                node.process.wait()

    @property
    def bootstrap(self):
        return ",".join(node.address for node in self.nodes)


PORTS_PER_PROCESS = 2000
_port_offsets = itertools.cycle(random.sample(range(PORTS_PER_PROCESS), PORTS_PER_PROCESS))


def free_port():
    """A port that nobody listens on, and that this process gives out again only after all its others. It is below the range for outgoing
    connections, which could take it while its node is down. Each of pytest's processes has a range of its own, for the same reason."""
    first = 12000 + int(os.environ.get("PYTEST_XDIST_WORKER", "gw9").removeprefix("gw")) % 10 * PORTS_PER_PROCESS
    for offset in itertools.islice(_port_offsets, PORTS_PER_PROCESS):
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", first + offset))
            except OSError:
                continue
        return first + offset
    raise RuntimeError(f"all ports from {first} to {first + PORTS_PER_PROCESS - 1} are in use: end the processes that listen on them")


def run(options):
    """Starts the nodes, and leaves them running until Ctrl-C."""
    # In the background of a script, Python ignores SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    data = Path(options.data)
    began = time.monotonic()
    with Cluster(options.nodes, data) as cluster:
        print(f"{options.nodes} nodes are ready after {time.monotonic() - began:.1f} s, with their data and logs in {data}")
        for node in cluster.nodes:
            print(f"  node {node.id}  {node.address}  pid {node.process.pid}")
        print(f"bootstrap.servers={cluster.bootstrap}")
        print("Ctrl-C stops them all; kill -9 of one process shows a failover.", flush=True)
        try:
            signal.pause()
        except KeyboardInterrupt:
            print("\nstopping")


def wait_for(condition):
    deadline = time.monotonic() + START_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit("the cluster did not get there in time")
        time.sleep(0.01)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    start = commands.add_parser("run", help=run.__doc__)
    start.add_argument("--nodes", type=int, default=3)
    start.add_argument("--data", default=str(ROOT / "norn-cluster"), help="where the nodes keep their data and logs")
    start.set_defaults(command=run)
    options = parser.parse_args()
    if not BINARY.exists():
        raise SystemExit(f"{BINARY} is missing: make build")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    options.command(options)


if __name__ == "__main__":
    main()
