#!/usr/bin/env python3
"""What security costs on one node: TLS beside a warm Apache Kafka, and 10,000 ACLs beside no authorizer. See BENCHMARKS.md.

kcat writes and reads 1 KiB records in one partition. The brokers take turns, after two rounds of warm-up. A third of the ACLs are for
the client's own topics, a third for similar prefixes, and a third for other names.
"""

import argparse
import contextlib
import dataclasses
import signal
import socket
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

import beside_kafka
import contenders
from beside_kafka import STALLED_S, Figures, throughput, topic_of
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, ResourcePatternType, ResourceType
from contenders import Contender
from machine import print_machine

ACLS = 10_000
AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}


def main() -> None:
    parser = contenders.parser(__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("what", choices=["tls", "acls"], help="the feature whose cost is measured")
    options = parser.parse_args()
    print_machine(options.data)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.data) as name, contextlib.ExitStack() as stack:
        (tls if options.what == "tls" else acls)(options, Path(name), stack)


def tls(options: argparse.Namespace, directory: Path, stack: contextlib.ExitStack) -> None:
    pem = directory / "node.pem"
    request = "openssl req -x509 -newkey rsa:2048 -nodes -keyout - -subj /CN=node -addext subjectAltName=IP:127.0.0.1"
    pem.write_bytes(subprocess.run([*request.split(), "-addext", "basicConstraints=CA:FALSE"], check=True, capture_output=True).stdout)
    starts = {
        "kafka": lambda settings: contenders.kafka(options.kafka, 1, directory / "kafka", settings),
        "async": lambda settings: contenders.norn("async", 1, directory / "async", settings, options.norn),
        "sync": lambda settings: contenders.norn("sync", 1, directory / "sync", settings, options.norn),
    }
    clusters = []
    for name, start in starts.items():
        if options.only in (None, "kafka" if name == "kafka" else "norn"):
            with socket.create_server(("127.0.0.1", 0)) as probe:
                address = f"127.0.0.1:{probe.getsockname()[1]}"
            settings = {"listeners": f"SSL://{address}", "ssl.keystore.type": "PEM", "ssl.keystore.location": str(pem)}
            settings["listener.security.protocol.map"] = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL"
            clusters.append(dataclasses.replace(stack.enter_context(start(settings)), bootstrap=address))
    records = beside_kafka.write_records(directory / "records", 1024, 512)
    client = ["security.protocol=ssl", f"ssl.ca.location={pem}", "ssl.endpoint.identification.algorithm=none"]
    compare(clusters, options.rounds, lambda cluster, topic: throughput(cluster, topic, 1024, records, client))


def acls(options: argparse.Namespace, directory: Path, stack: contextlib.ExitStack) -> None:
    without = stack.enter_context(contenders.norn("async", 1, directory / "without", {}, options.norn))
    guarded = stack.enter_context(contenders.norn("async", 1, directory / "guarded", AUTHORIZER, options.norn))
    without.name, guarded.name = "no authorizer", f"{ACLS:,} ACLs"
    for first in range(0, ACLS, 1000):
        for created in guarded.admin.create_acls([acl(number) for number in range(first, first + 1000)]).values():
            created.result(STALLED_S)
    large, small = (beside_kafka.write_records(directory / str(size), size, mb) for size, mb in ((1024, 128), (100, 2)))

    def measure(cluster: Contender, topic: str) -> Figures:
        yield from throughput(cluster, topic, 1024, large)
        # Each request is authorized, so that small ones show the cost best.
        with topic_of(cluster) as other:
            _, mb_per_s = next(throughput(cluster, other, 100, small, ["batch.num.messages=1"]))
        yield "Produce requests with one record, a second", mb_per_s * beside_kafka.MB / 100

    compare([without, guarded], options.rounds, measure)


def acl(number: int) -> AclBinding:
    """The client's grant is the last. A third of the others are for the same topics, a third for near prefixes, a third for other names."""
    user = "ANONYMOUS" if number == ACLS - 1 else f"user-{number}"
    name = ["bench-", f"bench-{number:x}-", f"topic-{number}"][number % 3]
    pattern = ResourcePatternType.LITERAL if name.startswith("topic") else ResourcePatternType.PREFIXED
    return AclBinding(ResourceType.TOPIC, name, pattern, f"User:{user}", "*", AclOperation.ALL, AclPermissionType.ALLOW)


def compare(clusters: list[Contender], rounds: int, measure: Callable[[Contender, str], Figures]) -> None:
    """Prints a table of the rounds after the warm-up. The order of the clusters alternates."""
    rows: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for number in range(-beside_kafka.WARM_UP_ROUNDS, rounds):
        for cluster in clusters[:: -1 if number % 2 else 1]:
            with topic_of(cluster) as topic:
                for row, figure in measure(cluster, topic):
                    if number >= 0:
                        rows[row][cluster.name].append(figure)
    beside_kafka.print_table(clusters, rows)


if __name__ == "__main__":
    main()
