#!/usr/bin/env python3
"""The simulator's clients and checkers against three real brokers that are killed, frozen, parted, and lose power.

Each round has a new cluster, and a seed that chooses its clients and faults. The timing is real, so no round repeats exactly.
"""

import argparse
import itertools
import json
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import network
from brokers import PORT, BrokerFailed, Kafka, Norn
from cluster import BINARY, ROOT

DRIVE = ROOT / "target/debug/norn-drive"
SIM = Path(os.environ.get("NORN_TEST_SIM", ROOT / "target/sim/release/norn-sim"))
# The probability that a second broker has a fault at the same time.
TWO_AT_ONCE = 0.3


# Each fault lasts as long as its context, which gives the brokers that may not hear meanwhile what the others decide.

@contextmanager
def kill(broker, others, rng):
    broker.end(signal.SIGKILL)
    yield []
    broker.start()


@contextmanager
def graceful_stop(broker, others, rng):
    broker.end(signal.SIGTERM)
    yield []
    broker.start()


@contextmanager
def pause(broker, others, rng):
    broker.process.send_signal(signal.SIGSTOP)
    yield [broker]
    broker.process.send_signal(signal.SIGCONT)


@contextmanager
def power_loss(broker, others, rng):
    # A machine without power does not close its connections.
    with broker.host.dropping("egress"):
        broker.end(signal.SIGKILL)
        broker.lose_unsynced(rng)
        yield [broker]
    broker.start()


@contextmanager
def partition(broker, others, rng):
    peers = ", ".join(other.host.ip for other in others)
    with broker.host.dropping("ingress", f"ip saddr {{ {peers} }}"), broker.host.dropping("egress", f"ip daddr {{ {peers} }}"):
        yield [broker]


@contextmanager
def one_way_drop(broker, others, rng):
    other = rng.choice(others)
    with broker.host.dropping("ingress", f"ip saddr {other.host.ip}"):
        yield [broker, other]


@contextmanager
def packet_loss(broker, others, rng):
    with broker.host.dropping("ingress", f"numgen random mod 100 < {rng.randrange(5, 40)}"):
        yield [broker, *others]


@contextmanager
def delay(broker, others, rng):
    with broker.host.delaying(rng.randrange(20, 400)):
        yield [broker, *others]


def hold_fault(fault, broker, brokers, seconds, rng):
    """Keeps a fault up for a time. Returns its description for `norn-drive`."""
    began = time.time()
    with fault(broker, [other for other in brokers if other is not broker], rng) as isolated:
        time.sleep(seconds)
    return {"what": fault.__name__.replace("_", "-"), "broker": broker.index, "from": int(began * 1000), "to": int(time.time() * 1000),
            "isolated": [other.index for other in isolated]}


def inject(brokers, seconds, rng):
    """Injects each kind of fault in turn for `seconds`, and yields the faults' descriptions."""
    kinds = [kill, graceful_stop, pause, partition, one_way_drop, packet_loss, delay]
    episodes = [[kind] for kind in kinds]
    if isinstance(brokers[0], Norn):
        episodes += [[power_loss], [power_loss] * len(brokers)]
    rng.shuffle(episodes)
    # The unit of time in which all episodes fit into a round.
    unit = min(1, seconds / 60)
    end = time.monotonic() + seconds
    for faults in itertools.takewhile(lambda _: time.monotonic() < end, itertools.cycle(episodes)):
        time.sleep(rng.uniform(0.2, 2) * unit)
        if rng.random() < TWO_AT_ONCE:
            faults = [*faults, rng.choice(kinds)]
        with ThreadPoolExecutor(len(brokers)) as pool:
            running = [pool.submit(hold_fault, fault, broker, brokers, rng.uniform(0.1, 8) * unit, random.Random(rng.random()))
                       for fault, broker in zip(faults, rng.sample(brokers, len(brokers)))]
        yield from (fault.result() for fault in running)
        for broker in brokers:
            broker.wait_until_served()


def record(brokers, seed, seconds, history):
    """Starts the brokers, runs clients and faults, and writes the history. Returns the errors in the brokers' logs."""
    with ExitStack() as processes:
        for broker in brokers:
            broker.start()
            processes.callback(lambda broker=broker: (broker.process.kill(), broker.process.wait()))
        for broker in brokers:
            broker.wait_until_served()
        addresses = ",".join(f"{broker.host.ip}:{PORT}" for broker in brokers)
        clients = subprocess.Popen([DRIVE, "--brokers", addresses, "--seed", str(seed), "--out", history, *brokers[0].DRIVE_OPTIONS],
                                   stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        processes.callback(clients.kill)
        began_ms = clients.stdout.readline()
        faults = list(inject(brokers, seconds, random.Random(seed))) if began_ms else []
        clients.communicate("\n".join(map(json.dumps, faults)))
        if clients.returncode != 0:
            raise BrokerFailed("the clients ended without a history")
        for broker in brokers:
            broker.expect_running()
    lines = [line for broker in brokers for line in broker.log_lines(int(began_ms) / 1000)]
    with open(history, "a") as out:
        out.writelines(json.dumps({"log": line}) + "\n" for line in lines)
    return [line for line in lines if line["level"] == "ERROR"]


def play_round(options, hosts, seed):
    """Returns whether the round passed. Of such a round only the page is kept, until the next one replaces it."""
    directory = options.out / f"seed-{seed}"
    shutil.rmtree(directory, ignore_errors=True)
    places = [(index, hosts, directory / f"broker-{index + 1}") for index in range(len(hosts))]
    brokers = [Kafka(*place, options.kafka) if options.kafka else Norn(*place) for place in places]
    history, page = directory / "history.jsonl", directory / "report.html"
    try:
        errors = record(brokers, seed, options.round_seconds, history)
    except BrokerFailed as failure:
        print(f"seed={seed} {failure}")
        return False
    for error in errors[:5]:
        print(f"{error['node']} logged an error that none of these faults explains: {error['message']}")
    if subprocess.run([SIM, "check-history", history, "--report", page]).returncode != 0 or errors:
        print(f"open {page}; the history and the brokers' data and logs are beside it")
        return False
    page.replace(options.out / page.name)
    shutil.rmtree(directory)
    return True


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--minutes", type=float, default=5, help="no further round begins after this time")
    parser.add_argument("--round-seconds", type=float, default=60, help="how long the faults of a round go on")
    parser.add_argument("--seed", type=int, default=1, help="of the first round")
    parser.add_argument("--kafka", metavar="LIBS", help="run Apache Kafka from the jars in this directory, and not Norn")
    parser.add_argument("--out", type=lambda path: Path(path).resolve(), default=ROOT / "target/chaos", help="for pages and failed rounds")
    options = parser.parse_args()
    for program in (BINARY, DRIVE, SIM):
        if not program.exists():
            raise SystemExit(f"{program} is missing: make chaos-real builds it")
    network.enter()
    sys.stdout.reconfigure(line_buffering=True)
    hosts = [network.Host(number) for number in (1, 2, 3)]
    end = time.monotonic() + options.minutes * 60
    passed = []
    while not passed or time.monotonic() < end:
        passed.append(play_round(options, hosts, options.seed + len(passed)))
    print(f"{sum(passed)} of {len(passed)} rounds passed" + (f"; the page of the last is {options.out / 'report.html'}" if any(passed) else ""))
    sys.exit(not all(passed))


if __name__ == "__main__":
    main()
