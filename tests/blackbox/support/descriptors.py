"""Ways to use up a broker's file descriptors."""

import contextlib
import resource
import socket

SEGMENT = 1 << 20


def limit(broker, descriptors):
    """Sets the limit like `ulimit -n` before the start."""
    _, hard = resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(broker.process.pid, resource.RLIMIT_NOFILE, (min(descriptors, hard), hard))


def idle_client(port):
    """A connection that has sent ApiVersions, and so does not give way to others."""
    connection = socket.create_connection(("127.0.0.1", port), 5)
    with contextlib.suppress(ConnectionError):
        connection.sendall(bytes.fromhex("0000000a" "0012" "0000" "00000001" "ffff"))
    return connection
