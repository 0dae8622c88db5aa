#!/usr/bin/env python3
"""Transactions a second of one producer, on three nodes of Norn and of a warm Apache Kafka, in one run. See BENCHMARKS.md.

The producer commits one record of 100 B at a time. Java uses version 2 of the transaction protocol, and librdkafka version 1.
"""

import argparse
import subprocess
import time
from pathlib import Path

import contenders
from beside_kafka import STALLED_S, cell, topic_of
from confluent_kafka import Producer
from contenders import Contender
from machine import print_machine

RECORD = 100
ROUNDS = 3


def main() -> None:
    parser = contenders.parser(__doc__)
    parser.add_argument("--seconds", type=float, default=3, help=f"length of each of {ROUNDS} runs")
    parser.add_argument("--warm-up", type=float, default=25, metavar="SECONDS", help="for the Java client and the brokers")
    options = parser.parse_args()
    print_machine(options.data)
    print("| transactions a second | Java | librdkafka |\n| --- | --- | --- |")
    contenders.in_turn(options, 3, {}, lambda cluster: measure(cluster, options))


def measure(cluster: Contender, options: argparse.Namespace) -> list[str]:
    with topic_of(cluster) as topic:
        return [cell(client(cluster, topic, options)) for client in (java, librdkafka)]


def java(cluster: Contender, topic: str, options: argparse.Namespace) -> list[float]:
    """This client speaks the second version of the protocol (KIP-890)."""
    runs = [options.warm_up] + [options.seconds] * ROUNDS
    command = ["java", "-cp", options.kafka / "*", Path(__file__).with_name("Transactions.java"), cluster.bootstrap, topic, RECORD, *runs]
    output = subprocess.run(list(map(str, command)), check=True, stdout=subprocess.PIPE, text=True, timeout=sum(runs) + STALLED_S).stdout
    return [float(line.split()[1]) for line in output.splitlines() if line.startswith("rate ")][1:]


def librdkafka(cluster: Contender, topic: str, options: argparse.Namespace) -> list[float]:
    """This client speaks the first version, in which it adds the partition to the transaction itself."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "librdkafka", "linger.ms": 0, "log_level": 0})
    producer.init_transactions(STALLED_S)
    producer.list_topics(topic, STALLED_S)
    rates = []
    # The first run is a warm-up.
    for _ in range(1 + ROUNDS):
        began, count = time.monotonic(), 0
        while time.monotonic() < began + options.seconds:
            producer.begin_transaction()
            producer.produce(topic, bytes(RECORD))
            producer.commit_transaction(STALLED_S)
            count += 1
        rates.append(count / (time.monotonic() - began))
    return rates[1:]


if __name__ == "__main__":
    main()
