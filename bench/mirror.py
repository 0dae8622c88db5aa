#!/usr/bin/env python3
"""A mirror beside MirrorMaker 2: each copies the same topic from one Apache Kafka to a fresh Norn. See BENCHMARKS.md.

The records have 1,000 B and are not compressed. MirrorMaker has two tasks and batches of 512 KiB. Time and CPU count from the first
record at the target to the last. The figure for the second half also omits most of the JVM's warm-up.
"""

import argparse
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

import contenders
from broker import BINARY, ROOT, Broker
from confluent_kafka import KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewTopic, OffsetSpec
from contenders import Contender
from machine import print_machine

MB = 1_000_000
RECORD_BYTES = 1000
STALLED_S = 180
# Those of the Connect worker, and MirrorMaker's own.
INTERNAL_TOPICS = ["config.storage", "offset.storage", "status.storage", "checkpoints.topic", "heartbeats.topic", "offset-syncs.topic"]


class Topic(NamedTuple):
    name: str
    partitions: int
    records: int


class Sample(NamedTuple):
    seconds: float
    records: int
    cpu_s: float


def main() -> None:
    options = arguments()
    print_machine(options.data)
    if not any(options.kafka.glob("connect-mirror-*.jar")):
        raise SystemExit(f"{options.kafka} lacks the jars of MirrorMaker 2: make kafka-libs")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    bulk = Topic("bulk", 6, options.mb * MB // RECORD_BYTES)
    wide = Topic("wide", options.partitions, bulk.records // 4)
    with tempfile.TemporaryDirectory(dir=options.data) as folder, contenders.kafka(options.kafka, 1, Path(folder, "kafka")) as source:

        def fresh(name: str) -> AbstractContextManager[Contender]:
            return contenders.norn(options.flush, 1, Path(folder, name), binary=options.norn)

        fill(source, bulk)
        # Otherwise the kernel would write the source's records to the disk during the first run.
        subprocess.run(["sync", "--file-system", folder], check=True)
        print("| copier | MB/s | MB/s of the second half | CPU s per GB, with the target |\n| --- | --- | --- | --- |")
        with fresh("mirror") as target:
            print(f"| `norn mirror` | {figures(mirror(options.norn, source, target, bulk))} |", flush=True)
        with fresh("maker") as target:
            print(f"| MirrorMaker 2 | {figures(mirror_maker(options.kafka, source, target, bulk, Path(folder)))} |", flush=True)

        fill(source, wide)
        print(f"\n| {wide.partitions:,} partitions | peak MB of the node |\n| --- | --- |")
        with fresh("ordinary") as target:
            fill(target, wide)
            print(f"| ordinary | {target.peak_mb():.0f} |", flush=True)
        with fresh("mirrored") as target:
            mirror(options.norn, source, target, wide)
            print(f"| mirrored | {target.peak_mb():.0f} |", flush=True)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kafka", type=Path, default=ROOT / "target/kafka", metavar="LIBS", help="the directory with Apache Kafka's jars")
    parser.add_argument("--norn", type=Path, default=BINARY, metavar="PROGRAM")
    parser.add_argument("--mb", type=int, default=1000, help="millions of bytes to copy; the disk needs four times as many")
    parser.add_argument("--partitions", type=int, default=1000, help="for the comparison of memory")
    parser.add_argument("--flush", choices=["sync", "async"], default="sync", help="flush.mode of the target")
    parser.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the brokers keep their data")
    return parser.parse_args()


def fill(cluster: Contender, topic: Topic) -> None:
    cluster.admin.create_topics([NewTopic(topic.name, topic.partitions, 1)])[topic.name].result(STALLED_S)
    watch(cluster, topic._replace(records=0), cluster.cpu_s)
    settings = {"enable.idempotence": True, "linger.ms": 50, "batch.size": 1 << 16, "log_level": 0}
    producer = Producer({"bootstrap.servers": cluster.bootstrap, **settings})
    value = random.Random(1).randbytes(RECORD_BYTES)
    for number in range(topic.records):
        producer.produce(topic.name, value, partition=number // 50 % topic.partitions)
        if number % 20_000 == 0:
            producer.flush(STALLED_S)
    if producer.flush(STALLED_S) or stored(cluster, topic) != topic.records:
        raise SystemExit(f"{cluster.name} has not stored all records")


def stored(cluster: Contender, topic: Topic) -> int:
    """The committed records; -1 until all partitions are served."""
    asked = {TopicPartition(topic.name, index): OffsetSpec.latest() for index in range(topic.partitions)}
    try:
        # A request that names a missing topic could create it.
        if topic.name not in cluster.admin.list_topics(timeout=10).topics:
            return -1
        return sum(answer.result().offset for answer in cluster.admin.list_offsets(asked, request_timeout=10).values())
    except KafkaException:
        return -1


def watch(target: Contender, topic: Topic, cpu_s: Callable[[], float]) -> list[Sample]:
    """Samples from the last moment without a record until all are there."""
    samples = [Sample(time.monotonic(), -1, cpu_s())]
    deadline = time.monotonic() + STALLED_S
    while samples[-1].records < topic.records:
        time.sleep(0.05)
        records = stored(target, topic)
        if records > samples[-1].records:
            deadline = time.monotonic() + STALLED_S
        elif time.monotonic() > deadline:
            raise SystemExit(f"{topic.name} stays at {records} of {topic.records} records")
        samples.append(Sample(time.monotonic(), max(records, samples[-1].records), cpu_s()))
    return samples[sum(sample.records <= 0 for sample in samples) - 1 :]


def figures(samples: list[Sample]) -> str:
    first, last = samples[0], samples[-1]
    middle = [sample for sample in samples if sample.records <= last.records / 2][-1]
    whole, half = ((last.records - since.records) * RECORD_BYTES / MB / (last.seconds - since.seconds) for since in (first, middle))
    return f"{whole:.0f} | {half:.0f} | {(last.cpu_s - first.cpu_s) / (last.records * RECORD_BYTES / 1e9):.1f}"


def mirror(binary: Path, source: Contender, target: Contender, topic: Topic) -> list[Sample]:
    command = [str(binary), "mirror", "create", "old", "--from", source.bootstrap, "--topics", topic.name, "-b", target.bootstrap]
    # Records may arrive before the command ends.
    with subprocess.Popen(command, stdout=subprocess.DEVNULL):
        return watch(target, topic, target.cpu_s)


def mirror_maker(libs: Path, source: Contender, target: Contender, topic: Topic, directory: Path) -> list[Sample]:
    settings = {
        "clusters": "old,new",
        "old.bootstrap.servers": source.bootstrap,
        "new.bootstrap.servers": target.bootstrap,
        "old->new.enabled": "true",
        "old->new.topics": topic.name,
        "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
        "replication.factor": 1,
        **{f"{name}.replication.factor": 1 for name in INTERNAL_TOPICS},
        "emit.heartbeats.enabled": "false",
        "sync.topic.acls.enabled": "false",
        "plugin.discovery": "service_load",
        # With its default batches of 16 KiB, MirrorMaker would mostly wait for the target's syncs.
        "tasks.max": 2,
        "new.producer.batch.size": 1 << 19,
        "new.producer.linger.ms": 20,
        "new.producer.max.request.size": 4 << 20,
    }
    file = directory / "maker.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    command = [*contenders.JAVA, "-cp", str(libs / "*"), "org.apache.kafka.connect.mirror.MirrorMaker", str(file), "--clusters", "new"]
    with subprocess.Popen(command, stdout=sys.stderr) as process:
        try:
            return watch(target, topic, lambda: target.cpu_s() + Broker("", process.pid).usage().cpu_s)
        finally:
            process.kill()


if __name__ == "__main__":
    main()
