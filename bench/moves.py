#!/usr/bin/env python3
"""How fast Norn and a warm Apache Kafka move replicas without a throttle, in one run. See BENCHMARKS.md.

Six partitions with one replica move from node to node three times.
"""

import contextlib
import os
import time

import contenders
import kafka
from beside_kafka import MB, STALLED_S, cell
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from contenders import Contender
from machine import print_machine

TOPIC = "moved"
PARTITIONS = 6
RECORD = 10_000
# The nodes that get the topic in turn. The first move is a warm-up.
TARGETS = (2, 3, 1, 2)


def main() -> None:
    parser = contenders.parser(__doc__)
    parser.add_argument("--mb", type=int, default=2000, help="the size of the topic")
    options = parser.parse_args()
    print_machine(options.data)
    print("| | move, s | peak memory of a node, MB |\n| --- | --- | --- |")
    contenders.in_turn(options, 3, {}, lambda cluster: measure(cluster, options.mb))


def measure(cluster: Contender, mb: int) -> list[str]:
    fill(cluster, mb)
    seconds = [move(cluster, target) for target in TARGETS]
    return [cell(seconds[1:]), f"{cluster.peak_mb():.0f}"]


def fill(cluster: Contender, mb: int) -> None:
    topic = NewTopic(TOPIC, PARTITIONS, replica_assignment=[[1]] * PARTITIONS, config={"min.insync.replicas": "1"})
    cluster.admin.create_topics([topic])[TOPIC].result(STALLED_S)
    producer, value = Producer({"bootstrap.servers": cluster.bootstrap}), os.urandom(RECORD)
    outcomes: set[object] = set()
    for number in range(mb * MB // RECORD):
        producer.produce(TOPIC, value, partition=number % PARTITIONS, on_delivery=lambda error, _: outcomes.add(error and str(error)))
        if number % 5000 == 4999:
            producer.flush(STALLED_S)
    if producer.flush(STALLED_S) or outcomes != {None}:
        raise SystemExit(f"{cluster.name}: records were not acknowledged: {outcomes}")


def move(cluster: Contender, target: int) -> float:
    """The seconds until `target` has the only replica of each partition."""
    os.sync()
    with contextlib.closing(kafka.KafkaAdminClient(bootstrap_servers=cluster.bootstrap.split(","))) as admin:
        began = time.monotonic()
        errors = admin.alter_partition_reassignments({kafka.TopicPartition(TOPIC, number): [target] for number in range(PARTITIONS)})
        if any(errors.values()):
            raise SystemExit(f"{cluster.name}: the move was refused: {errors}")
        while any(it.replicas != [target] for it in cluster.admin.list_topics(TOPIC, STALLED_S).topics[TOPIC].partitions.values()):
            if time.monotonic() > began + STALLED_S:
                raise SystemExit(f"{cluster.name}: the move takes more than {STALLED_S} s")
            time.sleep(0.05)
        return time.monotonic() - began


if __name__ == "__main__":
    main()
