"""The broker processes of `chaos.py`: Norn's, whose disks can lose power, and Apache Kafka's."""

import json
import os
import socket
import subprocess
import sys
import time
from datetime import datetime
from pathlib import Path

from cluster import BINARY, ROOT

sys.path.append(str(ROOT / "tests/powerloss"))
from crash import Disk, build_recorder, recording  # noqa: E402

PORT, QUORUM_PORT = 9092, 9093
START_SECONDS = 120
THREADS = "num.network.threads=4"
API_VERSIONS = bytes.fromhex("0000000a" "0012" "0000" "00000001" "ffff")


class BrokerFailed(Exception):
    """A broker ended on its own, or does not start or stop."""


class Broker:
    """One node of a cluster, with its data and its log in `directory`."""

    DRIVE_OPTIONS = []

    def __init__(self, index, hosts, directory):
        self.index, self.host, self.directory = index, hosts[index], directory
        self.data, self.log = directory / "data", directory / "log"
        self.data.mkdir(parents=True)
        self.process = None
        settings = {
            "process.roles": "broker,controller", "node.id": index + 1, "log.dirs": self.data,
            "controller.quorum.voters": ",".join(f"{node}@{host.ip}:{QUORUM_PORT}" for node, host in enumerate(hosts, 1)),
            "listeners": f"PLAINTEXT://{self.host.ip}:{PORT},CONTROLLER://{self.host.ip}:{QUORUM_PORT}",
            "controller.listener.names": "CONTROLLER",
            "default.replication.factor": 3, "min.insync.replicas": 2, "offsets.topic.num.partitions": 4,
            "group.min.session.timeout.ms": 1000, "group.initial.rebalance.delay.ms": 0,
            # Short enough for a fault of some seconds to change leaders and ISRs.
            "broker.session.timeout.ms": 3000, "broker.heartbeat.interval.ms": 500, "replica.lag.time.max.ms": 3000,
            "log.retention.check.interval.ms": 5000, "log.cleaner.backoff.ms": 1000,
        }
        self.config = directory / "server.properties"
        self.config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))

    def launch(self, command, env):
        with open(self.log, "a") as log:
            self.process = subprocess.Popen([*self.host.inside, *command], stdout=log, stderr=log, env={**os.environ, **env})

    def expect_running(self):
        if self.process.poll() is not None:
            raise BrokerFailed(f"broker {self.index + 1} ended on its own with status {self.process.returncode}: see {self.log}")

    def end(self, signal):
        self.expect_running()
        self.process.send_signal(signal)
        try:
            status = self.process.wait(START_SECONDS)
        except subprocess.TimeoutExpired:
            raise BrokerFailed(f"broker {self.index + 1} does not stop: see {self.log}") from None
        # Java ends with 128 plus the signal's number.
        if status not in (0, -signal, 128 + signal):
            raise BrokerFailed(f"broker {self.index + 1} stopped with status {status}: see {self.log}")

    def wait_until_served(self):
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            self.expect_running()
            try:
                with socket.create_connection((self.host.ip, PORT), 1) as connection:
                    connection.sendall(API_VERSIONS)
                    if connection.recv(1):
                        return
            except OSError:
                time.sleep(0.05)
        raise BrokerFailed(f"broker {self.index + 1} does not serve after {START_SECONDS} s: see {self.log}")

    def log_lines(self, began):
        """The lines of the log in the format of a history that began at this Unix time."""
        return []


class Norn(Broker):
    def __init__(self, index, hosts, directory):
        super().__init__(index, hosts, directory)
        self._recorder, self._records = build_recorder(directory), directory / "records"

    def start(self):
        # The recorder may miss the last change of a killed process, so what the next one finds counts as durable.
        self._disk = Disk(self.data)
        self._records.unlink(missing_ok=True)
        # The page of a run draws leaders, ISRs and high watermarks from these lines.
        env = {"NORN_LOG": "info,norn_broker::partition=debug", **recording(self._recorder, self.data, self._records)}
        self.launch([BINARY, "serve", "--config", self.config, "--log-format", "json", f"--set={THREADS}"], env)

    def lose_unsynced(self, rng):
        """Leaves the files of an ended process as a loss of power may."""
        if self._records.exists():
            self._disk.play(self._records.read_bytes())
        self._disk.lose_power(rng)

    def log_lines(self, began):
        for text in self.log.read_text(errors="replace").splitlines():
            try:
                fields = json.loads(text)
            except ValueError:
                continue  # The addresses on standard output, or a line that a kill has torn.
            at = max(0, datetime.fromisoformat(fields.pop("timestamp").replace("Z", "+00:00")).timestamp() - began)
            line = {name: fields.pop(name, "") for name in ("level", "target", "message")}
            yield {**line, "node": f"broker-{self.index + 1}", "at": {"secs": int(at), "nanos": int(at % 1 * 1e9)},
                   "fields": {name: str(value) for name, value in fields.items()}}


class Kafka(Broker):
    """Apache Kafka, from the directory with its jars. It promises nothing about a loss of power."""

    DRIVE_OPTIONS = ["--kafka"]

    def __init__(self, index, hosts, directory, libs):
        super().__init__(index, hosts, directory)
        self._java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-Dlog4j2.level=INFO", "-cp", Path(libs) / "*"]
        subprocess.run([*self._java, "kafka.tools.StorageTool", "format", "-t", "bm9ybmNoYW9zbm9ybmNoYQ", "-c", self.config],
                       check=True, stdout=subprocess.DEVNULL)

    def start(self):
        self.launch([*self._java, "kafka.Kafka", self.config], {})
