"""Real `norn serve` processes for one test: started on free ports, stopped or killed by pid, restarted on their data."""

import atexit
import contextlib
import os
import pathlib
import re
import signal
import socket
import subprocess
import urllib.error
import urllib.request

import waiting
from cluster import free_port
from confluent_kafka.admin import AdminClient
from profiles import TESTS
from waiting import TIMEOUT_S, wait_for

ROOT = pathlib.Path(__file__).resolve().parents[3]
NORN = pathlib.Path(os.environ.get("NORN_TEST_BINARY", ROOT / "target/release/norn"))
IS_OPTIMISED = NORN.parent.name != "debug"
KCAT = "kcat"
JAVA_JAR = ROOT / "tests/java/target/norn-java-tests.jar"
# Full sizes, which take too long for `make test`.
FULL = os.environ.get("NORN_TEST_FULL") == "1"


def norn(*args, env=None, timeout=TIMEOUT_S, input=None):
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


def partitions_of(admin, topic):
    """A topic's partitions by index. The client may ask any node, and one of them may not know the topic yet."""
    return wait_for(lambda: admin.list_topics(topic, 60).topics[topic].partitions)


def wait_until_healthy(bootstrap, timeout=TIMEOUT_S):
    """Waits until `norn cluster health` finds nothing wrong."""
    wait_for(lambda: norn("cluster", "health", "-b", bootstrap), lambda health: health.returncode == 0, timeout=timeout)


class Broker:
    """`settings` are Kafka property names with dots written as in `server.properties`. They override the `profile`."""

    def __init__(self, directory, env=None, profile=TESTS, **settings):
        self.directory = pathlib.Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.port = free_port()
        self.http = free_port()
        self.env = env or {}
        self.profile = profile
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
    def id(self):
        return int(self.settings.get("node.id", 1))

    @property
    def data(self):
        """The default data directory."""
        return self.directory / "data"

    @property
    def http_address(self):
        return f"127.0.0.1:{self.http}"

    @property
    def bootstrap(self):
        return f"127.0.0.1:{self.port}"

    def flags(self):
        """All settings, as arguments of `norn serve`."""
        return [f"--set={key}={value}" for key, value in (self.profile | self.settings).items()]

    def launch(self):
        """Starts the process without waiting until it responds."""
        if self.starts:
            waiting.logs.pop(self.log_path, None)
        self.starts += 1
        self.log_path = self.directory / f"broker-{self.starts}.log"
        waiting.logs[self.log_path] = self.alive
        args = [str(self.binary or NORN), "serve", *self.flags()]
        with open(self.log_path, "wb") as log:
            self.process = subprocess.Popen(args, stdout=log, stderr=log, env={**os.environ, **self.env})
        atexit.register(self.process.kill)  # of a test that failed half-way
        return self.process

    def start(self):
        self.launch()
        return self.wait_until_ready()

    def wait_until_ready(self):
        """Waits until a launched node serves clients, /readyz and /metrics."""

        def printed_addresses():
            assert self.alive(), f"the broker ended at start with {self.process.returncode}:\n{self.log()}"
            return dict(re.findall(r"^(kafka|controller|http) (\S+)\n", self.log(), re.MULTILINE))

        # The settings may come from files or variables, and may switch the HTTP port off.
        if address := wait_for(printed_addresses).get("http"):
            wait_for(lambda: self.get_at(address, "/readyz"), lambda response: response[0] == 200)
            # A secured node serves its metrics only at 127.0.0.1.
            wait_for(lambda: self.get_at(address, "/metrics"), lambda response: response[0] in (200, 403))
        return self

    def get_at(self, address, path):
        return get(address, path)

    def get(self, path):
        """The status and the text of one of this node's pages."""
        return self.get_at(self.http_address, path)

    def metrics_page(self):
        return self.get("/metrics")[1]

    def metric(self, series):
        """The value of the series with this name and these labels."""
        found = re.search(rf"^{re.escape(series)} (\S+)$", self.metrics_page(), re.MULTILINE)
        assert found, f"node {self.id} has no metric {series}"
        return float(found[1])

    def answers(self, within=30):
        """Whether the broker responds to ApiVersions v0."""
        try:
            with socket.create_connection(("127.0.0.1", self.port), within) as s:
                s.sendall(bytes.fromhex("0000000a" "0012" "0000" "00000001" "ffff"))
                return len(s.recv(4)) == 4
        except OSError:
            return False

    def stop(self, timeout=TIMEOUT_S):
        """Sends SIGTERM. Returns the exit status."""
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout)

    def kill(self):
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(TIMEOUT_S)

    def has_tails(self):
        """Whether the broker defers its segment writes."""
        return "unwritten tails" in pathlib.Path(self.settings["log.dirs"], ".lock").read_text()

    def alive(self):
        return self.process is not None and self.process.poll() is None

    def log(self):
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    def logs(self):
        """The logs of all starts."""
        paths = [self.directory / f"broker-{start}.log" for start in range(1, self.starts + 1)]
        return "".join(path.read_text(errors="replace") for path in paths)

    def wait_for_log(self, text):
        """Waits until the log has this text. The broker writes its log beside its work, so a line may follow an answer."""
        wait_for(lambda: text in self.log())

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
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self).start()
            on_failure.pop_all()
        return self

    def __exit__(self, *_):
        if self.alive():
            self.kill()
        assert "panicked" not in self.logs(), self.logs()


def start(*nodes):
    """Starts nodes together, since none of them may be ready without the others."""
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait_until_ready()


@contextlib.contextmanager
def running(*nodes):
    with contextlib.ExitStack() as stack:
        for node in nodes:
            stack.push(node)
        start(*nodes)
        yield


class Cluster:
    """Brokers that are the voters of one cluster. `peers` are their addresses for each other."""

    def __init__(self, count, directory, **settings):
        self.peers = [f"127.0.0.1:{free_port()}" for _ in range(count)]
        self.voters = ",".join(f"{node_id}@{peer}" for node_id, peer in enumerate(self.peers, 1))
        settings = {"controller.quorum.voters": self.voters, **settings}
        self.nodes = [Broker(directory / str(node_id), node__id=node_id, **settings) for node_id in range(1, count + 1)]

    @property
    def bootstrap(self):
        return ",".join(node.bootstrap for node in self.nodes)

    def start(self):
        start(*self.nodes)

    def running(self):
        return [node for node in self.nodes if node.alive()]

    def kill(self):
        for node in self.running():
            node.kill()

    def logs(self):
        return "".join(node.logs() for node in self.nodes)

    def __enter__(self):
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self).start()
            on_failure.pop_all()
        return self

    def __exit__(self, *_):
        self.kill()
        assert "panicked" not in self.logs(), self.logs()
