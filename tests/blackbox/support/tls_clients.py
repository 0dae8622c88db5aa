"""Bare TLS connections to a node."""

import socket
import ssl
import subprocess

import pytest

API_VERSIONS = bytes.fromhex("0000000a" "0012" "0000" "00000001" "ffff")
# How HTTP/2 begins. A node that admits the caller at its port for other nodes answers with its settings.
RPC_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"
QUICK_RELOAD = {"internal.ssl.reload.interval.ms": "50"}


def connect(port, ca, identity=None, version=None):
    context = ssl.create_default_context(cafile=ca.certificate)
    if identity:
        context.load_cert_chain(identity.keystore)
    if version:
        context.minimum_version = context.maximum_version = version
    return context.wrap_socket(socket.create_connection(("127.0.0.1", port), 30), server_hostname="localhost")


def answer(connection, request, length=4):
    """The first bytes of the answer; fewer if the node closes the connection."""
    with connection:
        try:
            connection.sendall(request)
            return connection.makefile("rb").read(length)
        except (ssl.SSLError, ConnectionError):
            return b""


def is_served(port, ca, identity=None, version=None):
    try:
        return len(answer(connect(port, ca, identity, version), API_VERSIONS)) == 4
    except (ssl.SSLError, ConnectionError):
        return False


def failed_start(node):
    try:
        assert node.launch().wait(60) != 0
    except subprocess.TimeoutExpired:
        node.kill()
        pytest.fail("the node runs")
    return node.log()
