#!/usr/bin/env python3
"""The time that the relay of `norn dev` adds to a request, without faults. See BENCHMARKS.md.

The same prepared Produce request goes to `norn serve` and to `norn dev` alternately, so that the machine's load affects both alike.
"""

import argparse
import os
import statistics
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from broker import BINARY, ROOT, Broker
from latency import acknowledged, connect, create, produce
from machine import print_machine

WARM_UP_SAMPLES = 100


@contextmanager
def dev_node(binary: Path, data: Path) -> Iterator[Broker]:
    environment = {**os.environ, "TMPDIR": str(data.resolve())}
    with subprocess.Popen([binary, "dev", "--port", "0"], stdout=subprocess.PIPE, text=True, env=environment) as process:
        try:
            assert process.stdout is not None
            name, _, address = process.stdout.readline().strip().partition("=")
            if name != "KAFKA_BOOTSTRAP_SERVERS":
                raise SystemExit("norn dev did not start")
            yield Broker(address)
        finally:
            process.terminate()


def measure(brokers: list[Broker], samples: int) -> list[list[float]]:
    """The times of each broker's acknowledgements, in ms."""
    connections = [connect(broker) for broker in brokers]
    for connection in connections:
        connection.sendall(create(["load"], 1))
        connection.recv(1 << 16)

    request = produce("load", 0)
    times: list[list[float]] = [[] for _ in brokers]
    for _ in range(WARM_UP_SAMPLES + samples):
        for connection, own in zip(connections, times):
            own += acknowledged(connection, [request])
    return [own[WARM_UP_SAMPLES:] for own in times]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--samples", type=int, default=2000)
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where brokers keep their data")
    parser.add_argument("--binary", type=Path, default=BINARY)
    options = parser.parse_args()
    print_machine(options.data)

    served = Broker.start("async", options.data, options.binary)
    try:
        with dev_node(options.binary, options.data) as behind_relay:
            times = measure([served, behind_relay], options.samples)
    finally:
        served.stop()

    print(f"{'ms':4}{'norn serve':>12}{'norn dev':>12}{'added':>12}")
    for percentile in (50, 90, 99):
        direct, relayed = (statistics.quantiles(own, n=100)[percentile - 1] for own in times)
        print(f"p{percentile:<3}{direct:12.3f}{relayed:12.3f}{relayed - direct:12.3f}")


if __name__ == "__main__":
    main()
