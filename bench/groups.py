#!/usr/bin/env python3
"""Groups with the consumer protocol, on one node of Norn and of a warm Apache Kafka, with default settings. See BENCHMARKS.md.

All groups have one coordinator, which is warmed up with 20,000 heartbeats. To force a new assignment, one more member names the
`range` assignor. Kafka's heap has 1 GB from its start, which lowers its memory growth.
"""

import argparse
import asyncio
import contextlib
import multiprocessing
import random
import statistics
import struct
import sys
import threading
import time
from collections.abc import Callable, Iterator
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

import contenders
from beside_kafka import STALLED_S, cell
from broker import ROOT
from confluent_kafka import Consumer
from confluent_kafka.admin import NewTopic
from contenders import Contender
from machine import print_machine

sys.path.append(str(ROOT / "tests/blackbox/support"))
from group_wire import ANSWERS, KEYS, heartbeat

API = "ConsumerGroupHeartbeat"
COORDINATOR_IS_BUSY = (14, 15, 16)
# Partitions of each topic of the large group.
TOPIC_SIZE = 500
WARM_UP_HEARTBEATS = 20_000
PROBE_PAUSE_S = 0.002
HEARTBEAT_INTERVAL_S = 5
# What the large group does while the other one's heartbeats are measured. The probe counts nothing while it rests.
ABSENT, JOINING, REASSIGNING, RESTING, DONE = range(5)
# With one partition of offsets, both groups have the same coordinator.
SETTINGS = {"offsets.topic.num.partitions": "1"}


def main() -> None:
    parser = contenders.parser(__doc__)
    parser.add_argument("--group", type=int, default=20, help="members of the group that one more joins")
    parser.add_argument("--joins", type=int, default=7)
    parser.add_argument("--members", type=int, default=1000, help="of the large group")
    parser.add_argument("--partitions", type=int, default=10_000, help="of the large group")
    options = parser.parse_args()
    print_machine(options.data)
    print("| | a new member has its partitions, s | the large group is stable, s | another group's heartbeat before: p99 / most, ms "
          "| while all join | while all are assigned anew | memory growth, MB |\n" + "| --- " * 7 + "|")
    contenders.in_turn(options, 1, SETTINGS, lambda cluster: [cell(list(joins(cluster, options))), *large_group(cluster, options)])


def create(cluster: Contender, name: str, partitions: int) -> str:
    cluster.admin.create_topics([NewTopic(name, partitions, 1)], request_timeout=STALLED_S)[name].result(STALLED_S)
    return name


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + STALLED_S
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit("the group did not become stable")
        time.sleep(0.002)


@contextlib.contextmanager
def member(cluster: Contender, topic: str) -> Iterator[set[int]]:
    """Gives the member's partitions. `Consumer.assignment` would wait for the thread that polls."""
    def poll() -> None:
        while not leaving.is_set():
            consumer.poll(0.1)

    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": topic, "group.protocol": "consumer", "log_level": 0}
    with contextlib.closing(Consumer(settings)) as consumer:
        owned: set[int] = set()
        consumer.subscribe(
            [topic],
            on_assign=lambda _, partitions: owned.update(it.partition for it in partitions),
            on_revoke=lambda _, partitions: owned.difference_update(it.partition for it in partitions),
        )
        leaving, thread = threading.Event(), threading.Thread(target=poll)
        thread.start()
        try:
            yield owned
        finally:
            leaving.set()
            thread.join()


def joins(cluster: Contender, options: argparse.Namespace) -> Iterator[float]:
    """Seconds from the start of a librdkafka member until it has its whole share, three partitions that others had."""
    partitions, dice = 3 * (options.group + 1), random.Random(1)
    topic = create(cluster, "joined", partitions)
    with contextlib.ExitStack() as stack:
        members = [stack.enter_context(member(cluster, topic)) for _ in range(options.group)]
        asyncio.run(warm_up(cluster.bootstrap))

        def is_stable() -> bool:
            shares = [len(it) for it in members]
            return sum(shares) == partitions and max(shares) - min(shares) <= 1

        for _ in range(options.joins):
            wait_until(is_stable)
            # The others learn of the change by their heartbeats, so it comes at any moment of their interval.
            time.sleep(dice.uniform(0, HEARTBEAT_INTERVAL_S))
            began = time.monotonic()
            with member(cluster, topic) as new:
                wait_until(lambda: len(new) == 3)
                yield time.monotonic() - began


class RawMember:
    """Speaks the protocol itself, since a client library takes several threads for each member. It takes partitions at once."""

    def __init__(self, bootstrap: str, group: str, name: str, topics: list[str], assignor: str | None = None) -> None:
        self.address, self.group, self.name, self.topics = bootstrap.rsplit(":", 1), group, name, topics
        self.assignor, self.epoch, self.count = assignor, 0, 0
        self.unconfirmed: object = None
        self.streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def beat(self) -> float:
        """Returns the seconds until the next heartbeat."""
        reader, writer = self.streams = self.streams or await asyncio.open_connection(*self.address)
        topics = None if self.epoch else self.topics
        body = heartbeat(self.group, self.name, self.epoch, topics=topics, assignor=self.assignor, owned=self.unconfirmed)
        writer.write(struct.pack(">ihhihb", 11 + len(body), KEYS[API], 1, 0, -1, 0) + body)
        answer = ANSWERS[API](await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big")))
        if answer["error_code"] in COORDINATOR_IS_BUSY:
            return 0.1
        if answer["error_code"]:
            raise SystemExit(f"member {self.name}: {answer}")
        self.epoch, self.unconfirmed = answer["member_epoch"], answer["assignment"]
        if answer["assignment"] is None:
            return float(answer["interval_ms"]) / 1000
        self.count = sum(map(len, answer["assignment"].values()))
        return 0


async def warm_up(bootstrap: str) -> None:
    """Java compiles a method after some ten thousand calls."""
    warming = RawMember(bootstrap, "warm-up", "m", ["joined"])
    for _ in range(WARM_UP_HEARTBEATS):
        await warming.beat()


def large_group(cluster: Contender, options: argparse.Namespace) -> list[str]:
    """Another process measures the heartbeats, so that the large group's members do not delay it."""
    sizes = [min(TOPIC_SIZE, options.partitions - first) for first in range(0, options.partitions, TOPIC_SIZE)]
    topics = [create(cluster, f"large-{number}", size) for number, size in enumerate(sizes)]
    wait_until(lambda: is_idle(cluster))
    status = Path(f"/proc/{cluster.processes[0].pid}/status")
    before_mb = memory_mb(status, "VmRSS")
    # This resets the peak.
    status.with_name("clear_refs").write_text("5")
    spawning = multiprocessing.get_context("spawn")
    phase, results = spawning.Value("i", -1), spawning.Queue()
    prober = spawning.Process(target=probe, args=(cluster.bootstrap, phase, results), daemon=True)
    prober.start()
    wait_until(lambda: phase.value == ABSENT)
    time.sleep(3)
    seconds = asyncio.run(assemble(cluster.bootstrap, topics, options, phase))
    delays = [f"{statistics.quantiles(ms, n=100, method='inclusive')[98]:.1f} / {max(ms):.1f}" for ms in results.get(timeout=STALLED_S)]
    return [f"{seconds:.1f}", *delays, f"{memory_mb(status, 'VmHWM') - before_mb:.0f}"]


def is_idle(cluster: Contender) -> bool:
    """Whether the node has opened the logs of new topics."""
    before = cluster.cpu_s()
    time.sleep(1)
    return cluster.cpu_s() - before < 0.1


def memory_mb(status: Path, field: str) -> float:
    return next(int(line.split()[1]) for line in status.read_text().splitlines() if line.startswith(field)) / 1024


async def assemble(bootstrap: str, topics: list[str], options: argparse.Namespace, phase: "Synchronized[int]") -> float:
    """All members join at once, and later one more names another assignor. Returns the seconds until each had its first share."""
    async def run(it: RawMember, offset_s: float) -> None:
        while True:
            pause = await it.beat()
            # Each has its own moment in the interval, like members that have started at different times.
            await asyncio.sleep((offset_s - time.monotonic()) % pause if pause >= HEARTBEAT_INTERVAL_S else pause)

    async def until_assigned(is_done: Callable[[list[int]], bool]) -> None:
        deadline = time.monotonic() + STALLED_S
        while sum(counts := [it.count for it in members]) != options.partitions or not is_done(counts):
            ended, _ = await asyncio.wait(tasks, timeout=0.1, return_when=asyncio.FIRST_COMPLETED)
            if ended or time.monotonic() > deadline:
                raise SystemExit(f"the large group did not become stable: {[task.exception() for task in ended][:1]}")

    members, dice = [RawMember(bootstrap, "large", f"m{number}", topics) for number in range(options.members)], random.Random(1)
    phase.value, began = JOINING, time.monotonic()
    tasks = [asyncio.create_task(run(it, dice.uniform(0, HEARTBEAT_INTERVAL_S))) for it in members]
    await until_assigned(lambda counts: max(counts) - min(counts) <= 1)
    phase.value, seconds = RESTING, time.monotonic() - began
    await asyncio.sleep(HEARTBEAT_INTERVAL_S)
    phase.value, epoch = REASSIGNING, max(it.epoch for it in members)
    members.append(RawMember(bootstrap, "large", "last", topics, "range"))
    tasks.append(asyncio.create_task(run(members[-1], 0)))
    await until_assigned(lambda _: all(it.epoch > epoch for it in members))
    phase.value = DONE
    return seconds


def probe(bootstrap: str, phase: "Synchronized[int]", results: "multiprocessing.Queue[list[list[float]]]") -> None:
    """The milliseconds of another group's heartbeats, for each phase."""
    async def run() -> None:
        other = RawMember(bootstrap, "other", "m", ["joined"])
        while await other.beat() == 0 or not other.count:
            await asyncio.sleep(PROBE_PAUSE_S)
        phase.value = ABSENT
        while (now := phase.value) != DONE:
            began = time.monotonic()
            await other.beat()
            delays[now].append(1000 * (time.monotonic() - began))
            await asyncio.sleep(PROBE_PAUSE_S)

    delays: list[list[float]] = [[] for _ in range(DONE)]
    asyncio.run(run())
    results.put(delays[:RESTING])


if __name__ == "__main__":
    main()
