"""A broker behind a relay on loopback that answers some requests itself, as an old Kafka or another product would."""

import socket
import socketserver
import struct
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from io import BufferedIOBase
from typing import Any

from acl_server import MESSAGES, built
from broker import Broker

# From a decoded request to the fields of its response. With None, the broker answers.
Fields = Callable[[Any], dict[str, Any] | None]
# The name of the API and its function, by API key.
Answers = dict[int, tuple[str, Fields]]

DESCRIBE_CONFIGS = 32
SET_ON_TOPIC, DEFAULT = 1, 5


def read_frame(stream: BufferedIOBase) -> bytes:
    size = stream.read(4)
    body = stream.read(int.from_bytes(size, "big"))
    if not body or len(body) < int.from_bytes(size, "big"):
        raise ConnectionError("closed")
    return size + body


def own_response(request: bytes, answers: Answers) -> bytes | None:
    key, version, correlation = struct.unpack(">hhi", request[4:12])
    if not (answer := answers.get(key)):
        return None
    api, fields_for = answer
    fields = fields_for(MESSAGES[f"{api}Request"].decode(request[4:], version=version, header=True))
    if fields is None:
        return None
    response = built(MESSAGES[f"{api}Response"], fields, version=version)
    response.with_header(correlation)
    return bytes(response.encode(header=True, framed=True))


@contextmanager
def disguised(node: Broker, answers: Answers) -> Iterator[str]:
    """Runs a node that is not started yet behind a relay, and yields the relay's address. A test may change `answers` meanwhile."""

    class Relay(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection(("127.0.0.1", node.port), 90) as broker, broker.makefile("rb") as responses:
                while True:
                    request = read_frame(self.rfile)
                    if (response := own_response(request, answers)) is None:
                        broker.sendall(request)
                        response = read_frame(responses)
                    self.wfile.write(response)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{server.server_address[1]}"
        node.settings["advertised.listeners"] = f"PLAINTEXT://{address}"
        try:
            with node:
                yield address
        finally:
            server.shutdown()


def described(settings: Mapping[str, str], own: Collection[str] = ()) -> Answers:
    """For `disguised`: each topic has these settings. It sets those in `own` itself, and inherits the others."""

    def entry(name: str) -> dict[str, Any]:
        source = SET_ON_TOPIC if name in own else DEFAULT
        return {"name": name, "value": settings[name], "config_source": source, "synonyms": [], "documentation": None}

    def fields(request: Any) -> dict[str, Any]:
        results = []
        for resource in request.resources:
            configs = [entry(name) for name in resource.configuration_keys or list(settings) if name in settings]
            results.append({"error_code": 0, "error_message": None, "resource_type": resource.resource_type,
                            "resource_name": resource.resource_name, "configs": configs})
        return {"results": results}

    return {DESCRIBE_CONFIGS: ("DescribeConfigs", fields)}
