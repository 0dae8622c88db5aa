"""A client of the control port of `norn dev`."""

import http.client
import json
import os
import subprocess
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, TypedDict, Unpack
from urllib.parse import urlsplit

from .errors import NornError

# The control port closes each connection after 610 s.
REQUEST_TIMEOUT_S = 615
COMMAND_TIMEOUT_S = 120
# Names the TLS and SASL settings of another cluster. `norn dev` has neither.
CLIENT_FILE_VARIABLE = "NORN_COMMAND_CONFIG"

FaultKind = Literal[
    "lose-response",
    "move-leader",
    "move-coordinator",
    "restart-node",
    "kill-node",
    "kill-leader",
    "freeze-node",
    "expire-member",
    "expire-after-commit",
    "rebalance",
    "fail-transaction",
    "slow-responses",
    "throttle",
    "too-few-replicas",
    "crash",
    "crash-after-request",
]
FaultState = Literal["armed", "striking", "struck", "healed", "failed", "cancelled"]
FindingKind = Literal["duplicated", "lost", "open-transaction", "partial-transaction", "reordered", "skipped", "unwritten"]


class FaultOptions(TypedDict, total=False):
    """When a fault is injected, and for how long. `norn dev fault --help` explains each field."""

    request: Literal["Produce", "Fetch", "OffsetCommit", "EndTxn", "Heartbeat"]
    after: int
    node: int
    client: str
    group: str
    producers: Literal["not-idempotent", "acks-one"]
    sudden: bool
    duration_ms: int
    delay_ms: int


@dataclass(frozen=True)
class Report:
    """The findings and doubts are the JSON objects of `norn dev --json`."""

    findings: list[dict[str, Any]]
    doubts: list[dict[str, Any]]
    incomplete: list[str]
    # Whether the report is complete, and has checked at least one record, group or transaction.
    covered: bool
    text: str


@dataclass(frozen=True)
class Fault:
    """A snapshot of one fault. Its methods return newer snapshots."""

    cluster: Cluster = field(repr=False)
    id: int
    kind: FaultKind
    state: FaultState
    effect: str | None
    error: str | None

    def wait(self, timeout_s: int = 30) -> Fault:
        """Waits until the fault has struck. Raises `NornError` if it does not."""
        return self._await("GET", "struck", timeout_s, expected=("struck", "healed"))

    def wait_healed(self, timeout_s: int = 60) -> Fault:
        """Waits until the fault has struck and healed. Raises `NornError` if it does not."""
        return self._await("GET", "healed", timeout_s, expected=("healed",))

    def cancel(self, timeout_s: int = 120) -> Fault:
        """Disarms the fault or ends it early, and waits until it is over."""
        return self._await("DELETE", "healed", timeout_s, expected=("healed", "failed", "cancelled"))

    def _await(self, method: str, until: FaultState, timeout_s: int, expected: tuple[FaultState, ...]) -> Fault:
        fault = _fault(self.cluster, self.cluster.request(method, f"/faults/{self.id}?wait={timeout_s}&until={until}"))
        if fault.state not in expected:
            reason = fault.error or f"its state is {fault.state} after a wait of up to {timeout_s} s"
            raise NornError(f"fault {self.id} ({self.kind}) has not {until}: {reason}")
        return fault


def _fault(cluster: Cluster, body: dict[str, Any]) -> Fault:
    return Fault(cluster, body["id"], body["fault"], body["state"], body["effect"], body["error"])


class Cluster:
    """A running `norn dev`. Each method that is named after a fault arms that fault, and returns without waiting for it."""

    def __init__(self, url: str, binary: Callable[[], Path], output: Callable[[], str] = str) -> None:
        """`url` is the control port. `binary` finds the program for `create_topic`, and `output` returns the cluster's log."""
        self.url = url
        self.output = output
        self._binary = binary
        self.bootstrap_servers: str = self.request("GET", "/cluster")["bootstrap_servers"]

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Sends one request to the control port, and returns the JSON of its response."""
        # Unlike urllib, http.client ignores the proxy variables.
        try:
            with closing(http.client.HTTPConnection(urlsplit(self.url).netloc, timeout=REQUEST_TIMEOUT_S)) as connection:
                connection.request(method, path, None if body is None else json.dumps(body))
                response = connection.getresponse()
                answer = json.load(response)
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise NornError(f"norn dev does not respond at {self.url}: {error}\n{self.output()}".rstrip()) from None
        if response.status != http.HTTPStatus.OK:
            raise NornError(answer["error"])
        return answer

    def create_topic(
        self, name: str, partitions: int = 1, *, replication_factor: int | None = None, config: Mapping[str, str | float | bool] | None = None
    ) -> str:
        """Creates a topic, by default with up to three replicas, and returns its name. `config` has topic settings, such as `cleanup.policy`."""
        flags = [f"--partitions={partitions}"]
        if replication_factor is not None:
            flags.append(f"--replication-factor={replication_factor}")
        for key, value in (config or {}).items():
            text = str(value).lower() if isinstance(value, bool) else value
            flags.append(f"--config={key}={text}")

        command = [str(self._binary()), "topic", "create", "-b", self.bootstrap_servers, *flags, "--", name]
        environment = {variable: value for variable, value in os.environ.items() if variable != CLIENT_FILE_VARIABLE}
        done = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S)
        if done.returncode != 0:
            raise NornError(done.stderr.strip())
        return name

    def checkpoint(self) -> int:
        """Marks the present moment for `report`."""
        return int(self.request("GET", "/checkpoint")["checkpoint"])

    def report(self, since: int = 0) -> Report:
        """Checks the requests that clients have sent since a checkpoint. Waits up to 30 s for active faults to heal."""
        body = self.request("GET", f"/report?since={since}")
        return Report(body["findings"], body["doubts"], body["incomplete"], body["covered"], body["text"])

    def faults(self) -> list[Fault]:
        """All faults of the cluster, including those of its seed."""
        return [_fault(self, body) for body in self.request("GET", "/faults")]

    def inject(self, kind: FaultKind, **options: Unpack[FaultOptions]) -> Fault:
        """Arms a fault of any kind."""
        return _fault(self, self.request("POST", "/faults", {"fault": kind, **options}))

    def lose_response(self, **options: Unpack[FaultOptions]) -> Fault:
        """A request takes effect, but its connection closes before the response."""
        return self.inject("lose-response", **options)

    def move_leader(self, **options: Unpack[FaultOptions]) -> Fault:
        """Partitions get other leaders."""
        return self.inject("move-leader", **options)

    def move_coordinator(self, **options: Unpack[FaultOptions]) -> Fault:
        """Groups and transactions get other coordinators."""
        return self.inject("move-coordinator", **options)

    def restart_node(self, **options: Unpack[FaultOptions]) -> Fault:
        """A node stops cleanly, and starts again."""
        return self.inject("restart-node", **options)

    def kill_node(self, **options: Unpack[FaultOptions]) -> Fault:
        """A node is killed, and starts again."""
        return self.inject("kill-node", **options)

    def kill_leader(self, **options: Unpack[FaultOptions]) -> Fault:
        """A leader is killed with records that it has not replicated."""
        return self.inject("kill-leader", **options)

    def freeze_node(self, **options: Unpack[FaultOptions]) -> Fault:
        """A node is paused, and its connections stay open."""
        return self.inject("freeze-node", **options)

    def expire_member(self, **options: Unpack[FaultOptions]) -> Fault:
        """A member of a group loses its session."""
        return self.inject("expire-member", **options)

    def expire_after_commit(self, **options: Unpack[FaultOptions]) -> Fault:
        """A commit takes effect, but its response is lost and its member expires."""
        return self.inject("expire-after-commit", **options)

    def rebalance(self, **options: Unpack[FaultOptions]) -> Fault:
        """Another member joins a group, and leaves again."""
        return self.inject("rebalance", **options)

    def fail_transaction(self, **options: Unpack[FaultOptions]) -> Fault:
        """A transaction's records are rejected until it is aborted."""
        return self.inject("fail-transaction", **options)

    def slow_responses(self, **options: Unpack[FaultOptions]) -> Fault:
        """Responses are delayed."""
        return self.inject("slow-responses", **options)

    def throttle(self, **options: Unpack[FaultOptions]) -> Fault:
        """Producers and consumers are throttled, as by a quota."""
        return self.inject("throttle", **options)

    def too_few_replicas(self, **options: Unpack[FaultOptions]) -> Fault:
        """Records with acks=all get NOT_ENOUGH_REPLICAS."""
        return self.inject("too-few-replicas", **options)

    def crash(self, **options: Unpack[FaultOptions]) -> Fault:
        """The application of `--app` is killed, and its request is dropped."""
        return self.inject("crash", **options)

    def crash_after_request(self, **options: Unpack[FaultOptions]) -> Fault:
        """A request takes effect, and the application of `--app` is killed before the response."""
        return self.inject("crash-after-request", **options)
