#!/usr/bin/env python3
"""Each compression.type with each producer codec, on one node of Norn and of a warm Apache Kafka, in one run. See BENCHMARKS.md.

kcat sends both the same JSON records as fast as it can. The run fails unless librdkafka and the Java consumer read the records that were sent.
"""

import argparse
import contextlib
import itertools
import json
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import contenders
from beside_kafka import STALLED_S, cell
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition
from confluent_kafka.admin import NewTopic
from contenders import Contender
from kafka import codec as codecs
from machine import print_machine

TYPES = ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]
# How each producer codec compresses and decompresses at Kafka's default level.
CODECS: dict[str, tuple[Callable[[bytes], bytes], Callable[[bytes], bytes]]] = {
    "none": (bytes, bytes),
    "gzip": (partial(codecs.gzip_encode, compresslevel=6), codecs.gzip_decode),
    "snappy": (codecs.snappy_encode, codecs.snappy_decode),
    "lz4": (codecs.lz4_encode, codecs.lz4_decode),
    "zstd": (codecs.zstd_encode, codecs.zstd_decode),
}
# The records that the consumers compare for each pair.
CHECKED_RECORDS = 2_000


@dataclass(frozen=True)
class Pair:
    """A topic's compression.type, and the codec of its producer."""

    stored: str
    sent: str

    def topic(self, run: str) -> str:
        return f"{run}-{self.stored}-{self.sent}"


@dataclass
class Result:
    cpu_s: float
    log_bytes: int


def parse_options() -> argparse.Namespace:
    parser = contenders.parser(__doc__)
    parser.add_argument("--types", nargs="+", choices=TYPES, default=TYPES)
    parser.add_argument("--codecs", nargs="+", choices=CODECS, default=list(CODECS))
    parser.add_argument("--config", nargs="+", default=[], metavar="NAME=VALUE", help="topic settings, such as compression.zstd.level=9")
    parser.add_argument("--records", type=int, default=200_000, help="for each pair")
    parser.add_argument("--batch", type=int, default=100, metavar="RECORDS", help="100 fill the Java producer's default batch.size")
    parser.add_argument("--warm-up", type=int, default=2, metavar="ROUNDS", help="for Kafka's JVM")
    return parser.parse_args()


def main() -> None:
    options = parse_options()
    print_machine(options.data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    pairs = list(itertools.starmap(Pair, itertools.product(options.types, options.codecs)))
    values = events(options.records)
    starts = {"Kafka": partial(contenders.kafka, options.kafka, 1), "Norn": partial(contenders.norn, "sync", 1, binary=options.norn)}
    results = {}
    for name, start in starts.items():
        if options.only in (None, name.lower()):
            with tempfile.TemporaryDirectory(dir=options.data) as folder, start(Path(folder) / name) as cluster:
                results[name] = measure(cluster, pairs, values, options.warm_up if name == "Kafka" else 0, options)
                check_records(cluster, pairs, values[:CHECKED_RECORDS], options)
    print_table(results, pairs, values, options.batch)


def events(count: int) -> list[bytes]:
    """Lines of JSON, of about 160 bytes."""
    dice = random.Random(1)

    def event(number: int) -> bytes:
        fields = {
            "time": 1_700_000_000_000 + 7 * number,
            "level": dice.choice(["INFO", "INFO", "INFO", "WARN"]),
            "service": dice.choice(["checkout", "catalog", "payments"]),
            "path": f"/orders/{dice.randrange(100_000)}",
            "status": dice.choice([200, 200, 200, 404, 500]),
            "trace": dice.randbytes(8).hex(),
            "agent": "Mozilla/5.0",
        }
        return json.dumps(fields).encode()

    return [event(number) for number in range(count)]


def measure(cluster: Contender, pairs: list[Pair], values: list[bytes], warm_up: int, options: argparse.Namespace) -> dict[Pair, Result]:
    create(cluster, "warm", pairs, options)
    for pair in pairs * warm_up:
        produce(cluster, pair.topic("warm"), pair.sent, values, options.batch)

    create(cluster, "timed", pairs, options)
    cpu_s = {}
    for pair in pairs:
        before = cluster.cpu_s()
        produce(cluster, pair.topic("timed"), pair.sent, values, options.batch)
        cpu_s[pair] = cluster.cpu_s() - before

    described = json.loads(tool(cluster, options, "LogDirsCommand", "--describe").splitlines()[-1])
    sizes = {log["partition"]: log["size"] for log in described["brokers"][0]["logDirs"][0]["partitions"]}
    return {pair: Result(cpu_s[pair], sizes[pair.topic("timed") + "-0"]) for pair in pairs}


def create(cluster: Contender, run: str, pairs: list[Pair], options: argparse.Namespace) -> None:
    config = dict(setting.split("=", 1) for setting in options.config)
    topics = [NewTopic(pair.topic(run), 1, 1, config={**config, "compression.type": pair.stored}) for pair in pairs]
    for created in cluster.admin.create_topics(topics).values():
        created.result(STALLED_S)


def produce(cluster: Contender, topic: str, codec: str, values: list[bytes], batch: int) -> None:
    """A producer in Python would leave the broker idle between batches, and the figures would be those of waking it."""
    settings = [
        "enable.idempotence=true",
        f"compression.codec={codec}",
        f"batch.num.messages={batch}",
        "queue.buffering.max.messages=10000000",
    ]
    command = ["kcat", "-P", "-q", "-b", cluster.bootstrap, "-t", topic, "-p", "0", *(f"-X{setting}" for setting in settings)]
    with tempfile.NamedTemporaryFile() as lines:
        lines.write(b"\n".join(values) + b"\n")
        lines.flush()
        subprocess.run([*command, "-l", lines.name], check=True, timeout=STALLED_S)


def check_records(cluster: Contender, pairs: list[Pair], values: list[bytes], options: argparse.Namespace) -> None:
    create(cluster, "checked", pairs, options)
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "checker", "check.crcs": True, "fetch.wait.max.ms": 10}
    with contextlib.closing(Consumer({**settings, "enable.auto.commit": False})) as consumer:
        for pair in pairs:
            topic = pair.topic("checked")
            produce(cluster, topic, pair.sent, values, options.batch)
            consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
            if [record.value() for record in consumer.consume(len(values), STALLED_S)] != values:
                raise SystemExit(f"librdkafka reads other records from {topic} of {cluster.name}")

    limits = ["--max-messages", str(len(pairs) * len(values)), "--timeout-ms", str(1000 * STALLED_S)]
    lines = tool(cluster, options, "consumer.ConsoleConsumer", "--include", "checked-.*", "--from-beginning", *limits).splitlines()
    if sorted(lines) != sorted(values * len(pairs)):
        raise SystemExit(f"the Java consumer reads other records from {cluster.name}")


def tool(cluster: Contender, options: argparse.Namespace, name: str, *arguments: str) -> bytes:
    """Runs one of Kafka's tools, and returns its output."""
    command = ["java", "-cp", str(options.kafka / "*"), f"org.apache.kafka.tools.{name}", "--bootstrap-server", cluster.bootstrap]
    return subprocess.run([*command, *arguments], check=True, stdout=subprocess.PIPE, timeout=4 * STALLED_S).stdout


def codec_s(pair: Pair, values: list[bytes], batch: int) -> float:
    """The CPU time of the C libraries alone: they decompress each batch, and compress it if the topic has another codec."""
    compress, decompress = CODECS[pair.sent]
    recompress = CODECS[pair.stored][0] if pair.stored in CODECS.keys() - {pair.sent} else bytes
    batches = [compress(b"".join(records)) for records in itertools.batched(values, batch, strict=False)]
    before = time.process_time()
    for compressed in batches:
        recompress(decompress(compressed))
    return time.process_time() - before


def print_table(results: dict[str, dict[Pair, Result]], pairs: list[Pair], values: list[bytes], batch: int) -> None:
    batches = len(values) / batch
    is_compared = len(results) > 1
    titles = ["compression.type", "producer", *(f"{name}: log, kB" for name in results)]
    titles += [f"{name}: CPU for a batch, µs" for name in [*results, "codecs alone"]]
    if is_compared:
        titles += ["log, Norn / Kafka", "CPU, Norn / Kafka"]
    print(f"| {' | '.join(titles)} |\n|{' --- |' * len(titles)}")
    for pair in pairs:
        row = [result[pair] for result in results.values()]
        figures = [result.log_bytes / 1000 for result in row]
        figures += [1e6 * seconds / batches for seconds in [*(result.cpu_s for result in row), codec_s(pair, values, batch)]]
        if is_compared:
            kafka, norn = row
            figures += [norn.log_bytes / kafka.log_bytes, norn.cpu_s / kafka.cpu_s if kafka.cpu_s else float("nan")]
        print(f"| {pair.stored} | {pair.sent} | {' | '.join(cell([figure]) for figure in figures)} |")


if __name__ == "__main__":
    main()
