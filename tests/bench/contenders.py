"""The clusters that `beside_kafka.py` compares: Norn's and Apache Kafka's, started from the same settings."""

import argparse
import contextlib
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from broker import BINARY, ROOT, Broker
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

START_SECONDS = 120
# In the value of a setting, this text stands for the id of each node.
NODE_ID = "{node}"
# The options of Kafka's own start script.
JAVA = ["java", "-Xms1g", "-Xmx1g", "-server", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]


@dataclass
class Contender:
    """A running cluster. Node `n` is `processes[n - 1]`."""

    name: str
    bootstrap: str
    processes: list[subprocess.Popen[bytes]]
    admin: AdminClient
    # The command of each node, by the file with its settings.
    commands: dict[Path, list[str]]

    def kill(self, node: int) -> None:
        self.processes[node - 1].kill()
        self.processes[node - 1].wait()

    def start(self, node: int) -> None:
        """Starts a node that was killed, without waiting for it."""
        self.processes[node - 1] = launch(*list(self.commands.items())[node - 1])

    def cpu_s(self) -> float:
        return sum(Broker(self.bootstrap, process.pid).usage().cpu_s for process in self.processes)

    def peak_mb(self) -> float:
        """The most memory that any of the nodes has held."""
        return max(Broker(self.bootstrap, process.pid).usage().peak_mb for process in self.processes)


@contextlib.contextmanager
def norn(
    flush_mode: str, nodes: int, directory: Path, settings: dict[str, str] | None = None, binary: Path = BINARY
) -> Iterator[Contender]:
    bootstrap, files = write_settings(nodes, directory, {"flush.mode": flush_mode, "http.port": "-1", **(settings or {})})
    with running(f"Norn, {flush_mode}", bootstrap, {file: [str(binary), "serve", "--config", str(file)] for file in files}) as cluster:
        yield cluster


@contextlib.contextmanager
def kafka(libs: Path, nodes: int, directory: Path, settings: dict[str, str] | None = None) -> Iterator[Contender]:
    bootstrap, files = write_settings(nodes, directory, settings or {})
    java = [*JAVA, "-cp", str(libs / "*")]
    for file in files:
        formatter = [*java, "kafka.tools.StorageTool", "format", "-t", "bm9ybmJlbmNobm9ybmJlbg", "-c", str(file)]
        subprocess.run(formatter, check=True, stdout=subprocess.DEVNULL)
    with running("Kafka", bootstrap, {file: [*java, "kafka.Kafka", str(file)] for file in files}) as cluster:
        yield cluster


@contextlib.contextmanager
def floor(partitions: int, directory: Path) -> Iterator[Contender]:
    """Three nodes of floor.c, which accept only the flood of Everyday.java."""
    directory.mkdir(parents=True)
    program, source = directory / "floor", Path(__file__).with_name("floor.c")
    if subprocess.call(["cc", "-std=c23", "-O2", "-Wall", "-Wextra", "-pthread", "-o", program, source, "-llz4"]) != 0:
        raise SystemExit(f"{source} did not compile: it needs a C23 compiler and liblz4-dev")
    ports = [str(port) for port in free_ports(3)]
    commands = {}
    for node in range(len(ports)):
        data = directory / str(node)
        data.mkdir()
        commands[data] = [str(program), str(node), str(data), str(partitions), *ports]
    with running("floor", ",".join(f"127.0.0.1:{port}" for port in ports), commands) as cluster:
        yield cluster


def parser(description: str) -> argparse.ArgumentParser:
    """The options of `in_turn`."""
    options = argparse.ArgumentParser(description=description)
    options.add_argument("--kafka", type=Path, required=True, metavar="LIBS", help="the directory with Apache Kafka's jars")
    options.add_argument("--norn", type=Path, default=BINARY, metavar="PROGRAM")
    options.add_argument("--only", choices=["kafka", "norn"], help="leave the other out")
    options.add_argument("--data", type=Path, default=ROOT / "target/bench", help="where the brokers keep their data")
    return options


def in_turn(options: argparse.Namespace, nodes: int, settings: dict[str, str], measure: Callable[[Contender], list[str]]) -> None:
    """Prints a row of figures for Kafka, then for Norn with `flush.mode=sync`. Each has the machine to itself."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    options.data.mkdir(parents=True, exist_ok=True)
    for name in [options.only] if options.only else ["kafka", "norn"]:
        with tempfile.TemporaryDirectory(dir=options.data) as folder:
            directory = Path(folder) / name
            if name == "kafka":
                starting = kafka(options.kafka, nodes, directory, settings)
            else:
                starting = norn("sync", nodes, directory, settings, options.norn)
            with starting as cluster:
                print(f"| {cluster.name} | {' | '.join(measure(cluster))} |", flush=True)


def write_settings(nodes: int, directory: Path, own: dict[str, str]) -> tuple[str, list[Path]]:
    """Returns the clients' addresses, and a file for each node. `listeners` in `own` are added to the usual ones."""
    directory.mkdir(parents=True)
    ports = free_ports(2 * nodes)
    clients, peers = ([f"127.0.0.1:{port}" for port in half] for half in (ports[:nodes], ports[nodes:]))
    files = []
    for node, (client, peer) in enumerate(zip(clients, peers, strict=True), 1):
        settings = {
            "process.roles": "broker,controller",
            "node.id": node,
            "controller.quorum.voters": ",".join(f"{voter}@{address}" for voter, address in enumerate(peers, 1)),
            "controller.listener.names": "CONTROLLER",
            "log.dirs": directory / str(node),
            "min.insync.replicas": min(nodes, 2),
            "offsets.topic.replication.factor": nodes,
            # Otherwise Kafka keeps the files of deleted topics for a minute, and writes them to the disk during other runs.
            "log.segment.delete.delay.ms": 0,
            **{name: str(value).replace(NODE_ID, str(node)) for name, value in own.items()},
            "listeners": ",".join(filter(None, [f"PLAINTEXT://{client},CONTROLLER://{peer}", own.get("listeners")])),
        }
        files.append(directory / f"{node}.properties")
        files[-1].write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return ",".join(clients), files


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as probes:
        return [probes.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextlib.contextmanager
def running(name: str, bootstrap: str, commands: dict[Path, list[str]]) -> Iterator[Contender]:
    """Starts the nodes, each with its log beside its settings, and kills them in the end."""
    processes: list[subprocess.Popen[bytes]] = []
    try:
        for file, command in commands.items():
            processes.append(launch(file, command))
        admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
        deadline = time.monotonic() + START_SECONDS
        while brokers_of(admin) < len(commands):
            if time.monotonic() > deadline or any(process.poll() is not None for process in processes):
                raise SystemExit(f"{name} did not start:\n" + "".join(file.with_suffix(".log").read_text() for file in commands))
            time.sleep(0.2)
        yield Contender(name, bootstrap, processes, admin, commands)
    finally:
        for process in processes:
            process.kill()
            process.wait()


def launch(settings: Path, command: list[str]) -> subprocess.Popen[bytes]:
    with open(settings.with_suffix(".log"), "a") as log:
        return subprocess.Popen(command, stdout=log, stderr=log)


def brokers_of(admin: AdminClient) -> int:
    try:
        return len(admin.list_topics(timeout=2).brokers)
    except KafkaException:
        return 0
