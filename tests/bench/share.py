#!/usr/bin/env python3
"""Records a second that Java share consumers get and accept, from Norn and from a warm Apache Kafka, in one run. See BENCHMARKS.md.

The consumers have default settings. Norn fsyncs each write of a group's state, and Kafka does not.
"""

import argparse
import subprocess
from pathlib import Path

import contenders
from beside_kafka import STALLED_S, cell
from confluent_kafka.admin import NewTopic
from contenders import Contender
from machine import print_machine

TOPIC = "queue"
MEMBERS = (1, 4)
# A run that is slower has stalled.
RATE_MIN = 5_000


def main() -> None:
    parser = contenders.parser(__doc__)
    parser.add_argument("--nodes", type=int, default=3, help="each has a replica of each partition")
    parser.add_argument("--partitions", type=int, default=1)
    parser.add_argument("--records", type=int, default=1_000_000, help="that each run reads")
    parser.add_argument("--size", type=int, default=100, metavar="BYTES", help="of a record")
    parser.add_argument("--rounds", type=int, default=3, help="runs for each number of members")
    parser.add_argument("--warm-up", type=int, default=3, metavar="RUNS", help="for the Java client and the brokers")
    options = parser.parse_args()
    print_machine(options.data)
    settings = {
        "share.coordinator.state.topic.replication.factor": str(options.nodes),
        "share.coordinator.state.topic.min.isr": str(min(options.nodes, 2)),
        # Otherwise the members of a run get their partitions seconds apart.
        "group.share.heartbeat.interval.ms": "500",
        "group.share.min.heartbeat.interval.ms": "500",
        "group.share.assignment.interval.ms": "0",
    }
    print("| records a second | 1 member | 4 members | brokers' CPU, s |\n| --- | --- | --- | --- |")
    contenders.in_turn(options, options.nodes, settings, lambda cluster: measure(cluster, options))


def measure(cluster: Contender, options: argparse.Namespace) -> list[str]:
    cluster.admin.create_topics([NewTopic(TOPIC, options.partitions, options.nodes)])[TOPIC].result(STALLED_S)
    runs = [MEMBERS[-1]] * options.warm_up + [*MEMBERS] * options.rounds
    program = Path(__file__).with_name("ShareConsumers.java")
    command = ["java", "-cp", options.kafka / "*", program, cluster.bootstrap, TOPIC, options.records, options.size, *runs]
    timeout, cpu_before = STALLED_S + len(runs) * options.records / RATE_MIN, cluster.cpu_s()
    output = subprocess.run(list(map(str, command)), check=True, stdout=subprocess.PIPE, text=True, timeout=timeout).stdout
    rates = [float(line.split()[1]) for line in output.splitlines() if line.startswith("rate ")][options.warm_up :]
    return [*(cell(rates[index :: len(MEMBERS)]) for index in range(len(MEMBERS))), cell([cluster.cpu_s() - cpu_before])]


if __name__ == "__main__":
    main()
