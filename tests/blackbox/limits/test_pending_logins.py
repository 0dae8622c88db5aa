"""Connections that never log in use bounded memory, and keep no valid client out."""

import contextlib
import resource
import socket
import struct

import pytest
from sasl_clients import TIMEOUT, Bare, login_error, total
from secured_broker import SecuredBroker
from waiting import wait_for

pytestmark = pytest.mark.usefixtures("without_stacks")

GROWTH_MAX = 100e6
SLOTS = 512
LARGEST_FRAME = 524288
# A ClientHello of 65,000 bytes in TLS records, of which the last is incomplete.
HELLO = b"\x01" + (65000).to_bytes(3, "big") + bytes(63996)
PARTIAL_HELLO = b"".join(b"\x16\x03\x01" + struct.pack(">H", 16000) + HELLO[at:at + 16000] for at in range(0, 64000, 16000))[:-1]
BEGINNINGS = {
    "silent": ("SASL_PLAINTEXT", b""),
    "partial-frame": ("SASL_PLAINTEXT", struct.pack(">ih", LARGEST_FRAME, 18) + bytes(LARGEST_FRAME - 3)),
    "silent-tls": ("SASL_SSL", b""),
    "partial-tls": ("SASL_SSL", PARTIAL_HELLO),
}
CASES = [(700, "partial-frame"), (700, "partial-tls"), *(pytest.param(5000, kind, marks=pytest.mark.full) for kind in BEGINNINGS)]


@pytest.mark.timed
@pytest.mark.parametrize(("count", "kind"), CASES)
def test_connections_without_a_login_use_bounded_memory_and_a_valid_client_connects(tmp_path, count, kind):
    protocol, beginning = BEGINNINGS[kind]
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with SecuredBroker(tmp_path, protocol, internal__login__timeout__ms=600_000) as node, contextlib.ExitStack() as sockets:
        assert login_error(node.bootstrap, node.security.admin) is None
        before = peak = node.rss()
        for number in range(count):
            connection = sockets.enter_context(socket.create_connection(("127.0.0.1", node.port), TIMEOUT))
            with contextlib.suppress(ConnectionError):
                connection.sendall(beginning)
            if number % 50 == 0:
                peak = max(peak, node.rss())
        assert login_error(node.bootstrap, node.security.admin) is None
        wait_for(lambda: total(node, "norn_login_disconnects_total", "displaced") >= count - SLOTS)
        assert total(node, "norn_pending_logins") <= SLOTS
        growth = max(peak, node.rss()) - before
        print(f"{count} connections, {kind}: the memory has grown by {growth / 1e6:.0f} MB")
        assert growth <= GROWTH_MAX


def test_a_connection_is_closed_if_it_does_not_log_in_in_time(tmp_path):
    with SecuredBroker(tmp_path, "SASL_PLAINTEXT", internal__login__timeout__ms=200) as node, Bare(node.port) as silent:
        assert silent.receive() is None
        wait_for(lambda: total(node, "norn_login_disconnects_total", "timeout") == 1)


def test_connections_without_a_login_give_way_at_the_limit_of_all_connections(tmp_path):
    settings = {"max__connections": 4, "internal__login__timeout__ms": 600_000}
    with SecuredBroker(tmp_path, "SASL_PLAINTEXT", **settings) as node, contextlib.ExitStack() as sockets:
        for _ in range(4):
            sockets.enter_context(Bare(node.port))
        wait_for(lambda: total(node, "norn_pending_logins") == 4)
        assert login_error(node.bootstrap, node.security.admin) is None
