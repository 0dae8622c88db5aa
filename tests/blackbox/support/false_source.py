"""A source that misbehaves: a relay on loopback in front of a real broker, which can replace the responses to a mirror or another client."""

import socket
import socketserver
import struct
import threading
from contextlib import suppress

from group_wire import varint

FETCH, METADATA = 1, 3


def framed(body):
    return struct.pack(">i", len(body)) + body


def fetch_response(topic_id, records, end):
    """The header's tagged fields and the body of Fetch 13, for partition 0."""
    partition = struct.pack(">ihqqqbi", 0, 0, end, end, 0, 0, -1) + varint(len(records) + 1) + records
    return bytes(11) + b"\2" + topic_id + b"\2" + partition + bytes(3)


class FalseSource(socketserver.ThreadingTCPServer):
    """`lies` has a function for some API keys. It gets a response's correlation id and its rest, and returns the bytes to send."""

    daemon_threads = True

    def __init__(self, broker_port, client_id=b"norn-mirror"):
        super().__init__(("127.0.0.1", 0), Relay)
        self.broker_port, self.client_id, self.lies = broker_port, client_id, {}
        self.address = f"127.0.0.1:{self.server_address[1]}"

    def __enter__(self):
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Relay(socketserver.StreamRequestHandler):
    def handle(self):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.broker_port), 60) as broker:
            responses = broker.makefile("rb")
            while request := self.rfile.read(int.from_bytes(self.rfile.read(4), "big")):
                broker.sendall(framed(request))
                if not (response := responses.read(int.from_bytes(responses.read(4), "big"))):
                    return
                lie = request[10:].startswith(self.server.client_id) and self.server.lies.get(int.from_bytes(request[:2], "big"))
                self.wfile.write(lie(response[:4], response[4:]) if lie else framed(response))
