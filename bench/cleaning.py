#!/usr/bin/env python3
"""Time and memory for compacting one partition, on one node of Norn and of a warm Apache Kafka, in one run. See BENCHMARKS.md.

A tenth of the keys are written twice. Both brokers have the default key buffer of 128 MiB, and each is measured once.
"""

import itertools
import os
import re
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path

import contenders
from beside_kafka import STALLED_S
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from contenders import Contender
from machine import print_machine

SEGMENT_BYTES = 64 << 20
FILLER_BYTES = 512 << 10
# One key in so many is written twice.
REWRITTEN = 10
# The warm-up has this fraction of the keys.
WARM_UP = 10


def main() -> None:
    parser = contenders.parser(__doc__)
    parser.add_argument("--keys", type=int, default=10_000_000)
    options = parser.parse_args()
    print_machine(options.data)
    print("| | cleaning, s | its CPU, s | memory before, MB | peak memory, MB |\n| --- | --- | --- | --- | --- |")
    contenders.in_turn(options, 1, {"log.cleaner.backoff.ms": "100"}, lambda cluster: measure(cluster, options.keys))


def measure(cluster: Contender, keys: int) -> list[str]:
    # Before the warm-up, since a broker may keep the cleaner's buffer.
    last_replaced = fill(cluster, "keys", keys)
    before_mb = resident_mb(cluster)
    clean(cluster, "warm-up", fill(cluster, "warm-up", keys // WARM_UP))
    os.sync()
    cpu_s = cluster.cpu_s()
    seconds = clean(cluster, "keys", last_replaced)
    cpu_s, peak_mb = cluster.cpu_s() - cpu_s, cluster.peak_mb()
    # With its default pause at a full queue, librdkafka would take most of the run for this check.
    left = kcat(cluster, "keys", "-C", "-e", "-f", "%k\n", "-X", "queued.min.messages=2000000", "-X", "fetch.wait.max.ms=10")
    if (count := left.count(b"\n") - left.count(b"filler")) != keys:
        raise SystemExit(f"{cluster.name}: {count} records are left of {keys} keys")
    return [f"{seconds:.1f}", f"{cpu_s:.1f}", f"{before_mb:.0f}", f"{peak_mb:.0f}"]


def kcat(cluster: Contender, topic: str, *args: str, lines: Iterable[bytes] = ()) -> bytes:
    command = ["kcat", "-q", "-b", cluster.bootstrap, "-t", topic, "-p", "0", *args]
    return subprocess.run(command, input=b"".join(lines), stdout=subprocess.PIPE, check=True, timeout=STALLED_S).stdout


def fill(cluster: Contender, topic: str, keys: int) -> int:
    """Writes a topic that is not compacted yet. Returns the offset of the last record that a later one replaces."""
    config = {"segment.bytes": str(SEGMENT_BYTES), "min.cleanable.dirty.ratio": "0"}
    cluster.admin.create_topics([NewTopic(topic, 1, 1, config=config)])[topic].result(STALLED_S)
    written = [range(keys), range(0, keys, REWRITTEN), [0, 0]]
    # The active segment is never cleaned, so a filler closes the last one with keys.
    filler = [b"filler:" + b"x" * FILLER_BYTES + b"\n"] * (SEGMENT_BYTES // FILLER_BYTES + 1)
    records = (b"%012d:%016d\n" % (key, key) for key in itertools.chain(*written))
    kcat(cluster, topic, "-P", "-K:", "-X", "enable.idempotence=true", lines=itertools.chain(records, filler))
    return sum(map(len, written)) - 2


def clean(cluster: Contender, topic: str, last_replaced: int) -> float:
    """Turns compaction on. Cleaners work from the oldest record on, so they are done when the last replaced one is gone."""
    policy = ConfigEntry("cleanup.policy", "compact", incremental_operation=AlterConfigOpType.SET)
    began = time.monotonic()
    for altered in cluster.admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[policy])]).values():
        altered.result(STALLED_S)
    while int(kcat(cluster, topic, "-C", "-o", str(last_replaced), "-c", "1", "-f", "%o")) == last_replaced:
        if time.monotonic() > began + STALLED_S:
            raise SystemExit(f"{cluster.name}: the cleaning takes more than {STALLED_S} s")
        time.sleep(0.2)
    return time.monotonic() - began


def resident_mb(cluster: Contender) -> float:
    status = Path(f"/proc/{cluster.processes[0].pid}/status").read_text()
    return int(re.findall(r"VmRSS:\s+(\d+)", status)[0]) / 1024


if __name__ == "__main__":
    main()
