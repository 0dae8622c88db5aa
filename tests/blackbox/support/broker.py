"""A real `norn serve` process for one test: started on free ports, stopped or killed by pid, restarted on its data."""

import atexit
import contextlib
import os
import pathlib
import re
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request

from cluster import free_port
from confluent_kafka.admin import AdminClient

ROOT = pathlib.Path(__file__).resolve().parents[3]
NORN = pathlib.Path(os.environ.get("NORN_TEST_BINARY", ROOT / "target/release/norn"))
IS_OPTIMISED = NORN.parent.name != "debug"
KCAT = "kcat"
JAVA_JAR = ROOT / "tests/java/target/norn-java-tests.jar"
# Full sizes, which take too long for `make test`.
FULL = os.environ.get("NORN_TEST_FULL") == "1"


def norn(*args, env=None, timeout=30, input=None):
    """Runs a command of the binary to its end."""
    return subprocess.run([NORN, *args], input=input, capture_output=True, text=True, timeout=timeout, env={**os.environ, **(env or {})})


def get(address, path, timeout=30):
    """The status and the text of an HTTP answer, also of an error."""
    try:
        with urllib.request.urlopen(f"http://{address}{path}", timeout=timeout) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def freeze(process):
    """Returns once all threads have stopped. On a busy machine, some still run for a while after the signal."""
    process.send_signal(signal.SIGSTOP)
    os.waitpid(process.pid, os.WUNTRACED)


def admin_of(address):
    return AdminClient({"bootstrap.servers": address, "log_level": 0})


def wait_until_healthy(bootstrap, timeout=60):
    """Waits until `norn cluster health` finds nothing wrong."""
    deadline = time.monotonic() + timeout
    while (health := norn("cluster", "health", "-b", bootstrap)).returncode != 0:
        assert time.monotonic() < deadline, health.stderr
        time.sleep(0.1)


class Broker:
    """`settings` are Kafka property names with dots written as in `server.properties`."""

    def __init__(self, directory, env=None, **settings):
        self.directory = pathlib.Path(directory)
        self.directory.mkdir(exist_ok=True)
        self.port = free_port()
        self.http = free_port()
        self.env = env or {}
        self.settings = {
            "listeners": f"PLAINTEXT://127.0.0.1:{self.port}",
            "http.port": str(self.http),
            "log.dirs": str(self.directory / "data"),
            "group.initial.rebalance.delay.ms": "0",
            **{k.replace("__", "."): str(v) for k, v in settings.items()},
        }
        self.binary = None
        self.process = None
        self.starts = 0

    @property
    def bootstrap(self):
        return f"127.0.0.1:{self.port}"

    def launch(self):
        """Starts the process without waiting until it responds."""
        self.starts += 1
        self.log_path = self.directory / f"broker-{self.starts}.log"
        args = [str(self.binary or NORN), "serve"]
        for key, value in self.settings.items():
            args += ["--set", f"{key}={value}"]
        with open(self.log_path, "wb") as log:
            self.process = subprocess.Popen(args, stdout=log, stderr=log, env={**os.environ, **self.env})
        atexit.register(self.process.kill)  # of a test that failed half-way
        return self.process

    def start(self, timeout=30):
        self.launch()
        return self.wait_until_answered(timeout)

    def wait_until_answered(self, timeout=30):
        """Waits until a launched broker responds."""
        began = time.monotonic()
        while time.monotonic() - began < timeout:
            if self.process.poll() is not None:
                raise AssertionError(f"the broker ended at start with {self.process.returncode}:\n{self.log()}")
            if self.answers():
                self.started_in = time.monotonic() - began
                return self
            time.sleep(0.01)
        raise AssertionError(f"the broker did not answer within {timeout} s:\n{self.log()}")

    def answers(self, within=2):
        """Whether the broker responds to ApiVersions v0."""
        try:
            with socket.create_connection(("127.0.0.1", self.port), 1) as s:
                s.settimeout(within)
                s.sendall(bytes.fromhex("0000000a" "0012" "0000" "00000001" "ffff"))
                return len(s.recv(4)) == 4
        except OSError:
            return False

    def stop(self, timeout=20):
        """Sends SIGTERM. Returns the exit status."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout)

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(10)

    def alive(self):
        return self.process is not None and self.process.poll() is None

    def log(self):
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def wait_for_log(self, text, timeout=30):
        """Waits until the log has this text. The broker writes its log beside its work, so a line may follow an answer."""
        deadline = time.monotonic() + timeout
        while text not in self.log():
            assert time.monotonic() < deadline, f"{text!r} is not in the log:\n{self.log()}"
            time.sleep(0.02)

    def rss(self):
        """Resident memory in bytes."""
        text = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s+(\d+) kB", text).group(1)) * 1024

    def open_segments(self, topic):
        """The number of this topic's segment files that the process has open, with those that are removed."""
        names = []
        for link in pathlib.Path(f"/proc/{self.process.pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                names.append(os.readlink(link))
        return sum(bool(re.search(rf"/{re.escape(topic)}-\d[^/]*/[^/]*\.log", name)) for name in names)

    def __enter__(self):
        return self.start()

    def __exit__(self, *_):
        if self.alive():
            self.kill()
