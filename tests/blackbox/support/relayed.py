"""A cluster whose nodes reach each other through relays on loopback, which a test can make slow or silent."""

import os
import pathlib
import queue
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from broker import Cluster
from cluster import free_port

REPLICATION = b"REPL"


def in_background(work: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


class RelayedCluster(Cluster):
    """Three voters. `is_silent` and `delay` get the two nodes of a connection, and its first bytes, which name its purpose."""

    def __init__(self, data: pathlib.Path, **settings: object) -> None:
        super().__init__(3, data, **settings)
        self.is_silent: Callable[[set[int], bytes], bool] = lambda nodes, purpose: False
        self.delay: Callable[[set[int], bytes], float] = lambda nodes, purpose: 0
        self.relays: list[socket.socket] = []
        for node, relay_address in zip(self.nodes, self.peers):
            port = free_port()
            node.settings |= {
                "listeners": f"PLAINTEXT://{node.bootstrap},CONTROLLER://127.0.0.1:{port}",
                "advertised.listeners": f"PLAINTEXT://{node.bootstrap},CONTROLLER://{relay_address}",
                "controller.listener.names": "CONTROLLER",
            }
            self.relays.append(socket.create_server(("127.0.0.1", int(relay_address.partition(":")[2]))))
            in_background(self.accept_all, self.relays[-1], node.id, port)

    def __exit__(self, *_: object) -> None:
        self.kill()
        # The threads of silent connections would poll for ever.
        self.is_silent = lambda nodes, purpose: False
        for relay in self.relays:
            relay.shutdown(socket.SHUT_RDWR)
            relay.close()
        super().__exit__()

    def accept_all(self, relay: socket.socket, node: int, port: int) -> None:
        with suppress(OSError):
            while True:
                in_background(self.serve, relay.accept()[0], node, port)

    def serve(self, caller: socket.socket, node: int, port: int) -> None:
        with suppress(OSError), caller, socket.create_connection(("127.0.0.1", port)) as callee:
            purpose = caller.recv(len(REPLICATION), socket.MSG_PEEK | socket.MSG_WAITALL)
            nodes = {self.owner_of(caller), node}
            in_background(self.carry, callee, caller, nodes, purpose)
            self.carry(caller, callee, nodes, purpose)

    def owner_of(self, accepted: socket.socket) -> int:
        """The node that has opened this connection; 0 if it has closed it again."""
        ports = [accepted.getpeername()[1], accepted.getsockname()[1]]
        rows = map(str.split, pathlib.Path("/proc/net/tcp").read_text().splitlines()[1:])
        names = {f"socket:[{row[9]}]" for row in rows if [int(end[-4:], 16) for end in row[1:3]] == ports}
        for node in self.nodes:
            for descriptor in pathlib.Path(f"/proc/{node.process.pid}/fd").glob("*") if node.process else ():
                with suppress(OSError):
                    if os.readlink(descriptor) in names:
                        return int(node.id)
        return 0

    def carry(self, source: socket.socket, sink: socket.socket, nodes: set[int], purpose: bytes) -> None:
        """Passes one direction to its end. A delay adds latency, and does not limit the throughput."""
        chunks: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

        def receive() -> None:
            with suppress(OSError):
                while chunk := source.recv(1 << 16):
                    chunks.put((time.monotonic() + self.delay(nodes, purpose), chunk))
            chunks.put((0, b""))

        in_background(receive)
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                due, chunk = chunks.get()
                while time.monotonic() < due or self.is_silent(nodes, purpose):
                    time.sleep(0.01)
                if not chunk:
                    break
                sink.sendall(chunk)
            sink.shutdown(socket.SHUT_RDWR)
