"""A service that ships each order, and its test. The mistake: it commits before it ships, so a crash loses the batch.

`norn dev --app` runs the service, and kills it with `--crash`. The shipments are lines in a file, which outlasts a restart.
"""

import argparse
import os
import time
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, TopicPartition
from scenario import PARTITIONS, POLL_S, RECORDS, Record, Scenario, check_at_least_once, poll, work

BATCH = 10
# How long the test waits for the last shipments, once all orders are committed.
SHIPPING_TIMEOUT_S = 3


def shipments_file() -> Path:
    return Path(os.environ["NORN_DEV_DIR"]) / "shipments"


def ship(batch: list[Record]) -> None:
    for order in batch:
        work()
        with shipments_file().open("a") as shipments:
            shipments.write(f"{order.number}\n")


def commit(consumer: Consumer, topic: str, batch: list[Record]) -> None:
    offsets = {order.partition: order.offset + 1 for order in batch}
    try:
        consumer.commit(offsets=[TopicPartition(topic, partition, offset) for partition, offset in offsets.items()], asynchronous=False)
    except KafkaException as error:
        print(f"{topic}: the commit has failed, so the batch may arrive again: {error}", flush=True)


def serve(scenario: Scenario) -> None:
    """Runs until the process is stopped."""
    consumer = scenario.consumer()
    consumer.subscribe([scenario.name])
    while True:
        batch: list[Record] = []
        while len(batch) < BATCH and (order := poll(consumer)):
            batch.append(order)
        if not batch:
            continue

        if scenario.has_mistake:
            commit(consumer, scenario.name, batch)
            ship(batch)
        else:
            ship(batch)
            commit(consumer, scenario.name, batch)


def shipped() -> list[int]:
    return [int(line) for line in shipments_file().read_text().split()]


def has_lag(consumer: Consumer, topic: str) -> bool:
    try:
        committed = consumer.committed([TopicPartition(topic, partition) for partition in range(PARTITIONS)], 5)
    except KafkaException:
        return True
    return sum(partition.offset for partition in committed) < RECORDS


def test(scenario: Scenario) -> None:
    """Writes the orders, and expects a shipment for each."""
    shipments_file().touch()
    scenario.write_input()

    # This consumer only reads the group's offsets, and does not join the group.
    with scenario.consumer() as observer:
        deadline = float("inf")
        while len(set(shipped())) < RECORDS and time.monotonic() < deadline:
            if not has_lag(observer, scenario.name):
                deadline = min(deadline, time.monotonic() + SHIPPING_TIMEOUT_S)
            time.sleep(POLL_S)
    check_at_least_once(shipped())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("role", choices=["mistaken", "corrected", "test"], help="a form of the service, or its test")
    parser.add_argument("protocol", choices=["classic", "consumer"], nargs="?", default="classic", help="the value of group.protocol")
    options = parser.parse_args()
    if "NORN_DEV_DIR" not in os.environ:
        parser.error("NORN_DEV_DIR is not set: run the service with `norn dev --app`, and the test after its `--`")

    scenario = Scenario("shipping", options.protocol, has_mistake=options.role == "mistaken")
    if options.role == "test":
        test(scenario)
    else:
        serve(scenario)


if __name__ == "__main__":
    main()
