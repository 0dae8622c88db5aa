"""Requests as bytes, without a client library between the test and the broker."""

import socket
import struct

API_VERSIONS, PRODUCE, FETCH, METADATA = 18, 0, 1, 3


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


def head(key, version, correlation=7, client="c"):
    return struct.pack(">hhi", key, version, correlation) + text(client)


def sized(payload):
    return struct.pack(">i", len(payload)) + payload


def talk(broker, data, close_write=True, timeout=10):
    """Sends the bytes. Returns all received bytes and the local port."""
    with socket.create_connection(("127.0.0.1", broker.port), timeout) as s:
        port, got = s.getsockname()[1], b""
        try:
            s.sendall(data)
            if close_write:
                s.shutdown(socket.SHUT_WR)
            while part := s.recv(65536):
                got += part
        except ConnectionError:
            pass
        return got, port


def replies(got):
    out, at = [], 0
    while at < len(got):
        (size,) = struct.unpack_from(">i", got, at)
        assert len(got) >= at + 4 + size, "half a reply"
        out.append(got[at + 4 : at + 4 + size])
        at += 4 + size
    return out


def fetch_all(topic, correlation):
    body = struct.pack(">iiiibi", -1, 100, 1, 50 << 20, 0, 1) + text(topic) + struct.pack(">iiqi", 1, 0, 0, 50 << 20)
    return sized(head(FETCH, 4, correlation) + body)


def ask(port, request, version, response_type):
    request.API_VERSION = version
    request.with_header(1, "test")
    with socket.create_connection(("127.0.0.1", port), 30) as connection, connection.makefile("rb") as responses:
        connection.sendall(request.encode(header=True, framed=True))
        return response_type.decode(responses.read(int.from_bytes(responses.read(4), "big")), version=version, header=True)
