"""Every port has the same bounds on connections that send nothing, stop halfway, or fail to log in."""

import contextlib
import select
import signal
import socket
import ssl
import struct
import time

import pytest
from broker import Broker, admin_of, freeze, get
from certificates import write_private
from cluster import free_port
from confluent_kafka.admin import NewTopic
from descriptors import limit
from oauth_provider import AUDIENCE, ISSUER, Key, jwks
from raw_requests import sized
from sasl_clients import AUTHENTICATE, HANDSHAKE, TIMEOUT, Bare, string, total
from secured_broker import SecuredBroker
from tls_clients import RPC_PREFACE
from waiting import wait_for

FOR_EVER = {"internal__login__timeout__ms": 600_000}
# The port, and what each connection sends to it.
BEGINNINGS = {
    "client-silent": ("PLAINTEXT", b""),
    "client-half": ("PLAINTEXT", struct.pack(">ih", 100, 3)),
    "client-half-large": ("PLAINTEXT", struct.pack(">ih", 100_000, 3)),
    "node-silent": ("CONTROLLER", b""),
    "node-half": ("CONTROLLER", b"RA"),
    "node-purpose": ("CONTROLLER", b"REPL"),
    "node-half-frame": ("CONTROLLER", b"REPL" + struct.pack(">ih", 100_000, 0)),
    "node-no-call": ("CONTROLLER", RPC_PREFACE),
    "http-silent": ("HTTP", b""),
    "http-half": ("HTTP", b"GET /healthz HTTP/1.1\r\n"),
}
KEPT_ALIVE = ("HTTP", b"GET /metrics HTTP/1.1\r\nhost: norn\r\n\r\n")


def node_of(directory, **settings):
    node, peer_port = Broker(directory, **settings), free_port()
    node.ports = {"PLAINTEXT": node.port, "CONTROLLER": peer_port, "HTTP": node.http}
    node.settings |= {"listeners": f"PLAINTEXT://{node.bootstrap},CONTROLLER://127.0.0.1:{peer_port}",
                      "controller.listener.names": "CONTROLLER", "controller.quorum.voters": f"1@127.0.0.1:{peer_port}"}
    return node


def begin(sockets, port, beginning):
    connection = sockets.enter_context(socket.create_connection(("127.0.0.1", port), TIMEOUT))
    with contextlib.suppress(ConnectionError):
        connection.sendall(beginning)
    return connection


def read_to_end(connection):
    with contextlib.suppress(ConnectionError):
        while connection.recv(1 << 16):
            pass


@pytest.mark.parametrize(("port", "beginning"), [*BEGINNINGS.values(), KEPT_ALIVE], ids=[*BEGINNINGS, "http-kept-alive"])
def test_a_crowd_on_one_port_leaves_descriptors_for_a_client_and_a_health_check(tmp_path, port, beginning):
    with node_of(tmp_path, **FOR_EVER) as node, contextlib.ExitStack() as sockets:
        limit(node, 256)
        for _ in range(300):
            begin(sockets, node.ports[port], beginning)
        time.sleep(1)
        assert node.answers(TIMEOUT)
        assert node.get("/healthz")[0] == 200


def test_a_first_request_has_a_deadline_unless_a_client_has_not_begun_it(tmp_path):
    with node_of(tmp_path, internal__login__timeout__ms=1000) as node, contextlib.ExitStack() as sockets, Bare(node.port) as client:
        assert client.is_served()
        silent = sockets.enter_context(Bare(node.port))
        late = [beginning for name, beginning in BEGINNINGS.items() if name != "client-silent"]
        for connection in [begin(sockets, node.ports[port], beginning) for port, beginning in late]:
            read_to_end(connection)
        assert client.is_served()
        wait_for(lambda: total(node, "norn_login_disconnects_total", "timeout") == 2)

        # The request arrives in two parts, both after the deadline of a login.
        api_versions = Bare.request(18, 0, b"")
        silent.socket.sendall(struct.pack(">i", len(api_versions)))
        time.sleep(0.05)
        silent.socket.sendall(api_versions)
        assert silent.receive() is not None


def test_a_silent_client_is_closed_when_it_is_idle(tmp_path):
    with node_of(tmp_path, connections__max__idle__ms=1000, internal__login__timeout__ms=200) as node:
        began = time.monotonic()
        with Bare(node.port) as silent:
            assert silent.receive() is None
        assert time.monotonic() - began >= 1


def test_each_port_closes_a_silent_connection_for_a_new_one(tmp_path):
    with node_of(tmp_path, internal__login__connections__max=4, **FOR_EVER) as node, contextlib.ExitStack() as sockets:
        crowds = [[begin(sockets, port, b"") for _ in range(5)] for port in node.ports.values()]
        for crowd in crowds:
            assert [closed.recv(1) for closed in select.select(crowd, [], [], TIMEOUT)[0]] == [b""]


def test_a_client_whose_request_the_node_has_not_read_yet_keeps_its_slot(tmp_path):
    slots, api_versions = 32, Bare.request(18, 0, b"")
    with node_of(tmp_path, internal__login__connections__max=slots, **FOR_EVER) as node, contextlib.ExitStack() as sockets:
        first = [sockets.enter_context(Bare(node.port)) for _ in range(slots)]
        wait_for(lambda: total(node, "norn_pending_logins") == slots)
        freeze(node.process)
        later = [sockets.enter_context(Bare(node.port)) for _ in range(slots)]
        for client in later + first:
            client.send(api_versions)
        # The grace period ends while the node does not run.
        time.sleep(0.6)
        node.process.send_signal(signal.SIGCONT)
        assert all(client.receive() for client in first + later)


@pytest.mark.timed
def test_a_tls_handshake_that_the_node_answers_late_keeps_its_slot(tmp_path):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with SecuredBroker(tmp_path, "SASL_SSL", internal__login__connections__max=1, **FOR_EVER) as node, contextlib.ExitStack() as sockets:
        client = sockets.enter_context(context.wrap_socket(begin(sockets, node.port, b""), do_handshake_on_connect=False))
        wait_for(lambda: total(node, "norn_pending_logins") == 1)
        freeze(node.process)
        begin(sockets, node.port, b"")
        client.setblocking(False)
        with pytest.raises(ssl.SSLWantReadError):
            client.do_handshake()
        time.sleep(0.6)
        node.process.send_signal(signal.SIGCONT)

        # The client is busy too.
        time.sleep(0.8)
        client.settimeout(TIMEOUT)
        client.do_handshake()
        client.sendall(sized(Bare.request(18, 0, b"")))
        assert client.recv(1)


def test_a_peer_that_sends_byte_by_byte_loses_its_slot(tmp_path):
    with node_of(tmp_path, internal__login__connections__max=1, **FOR_EVER) as node, contextlib.ExitStack() as sockets:
        slow = begin(sockets, node.port, struct.pack(">ih", 8000, 3))
        begin(sockets, node.port, b"")
        with pytest.raises(ConnectionError):
            for _ in range(TIMEOUT * 10):
                slow.sendall(b"\0")
                time.sleep(0.1)


def test_idle_connections_with_old_responses_give_way_to_a_scrape_with_a_larger_one(tmp_path):
    with node_of(tmp_path) as node, contextlib.ExitStack() as sockets:
        address = f"127.0.0.1:{node.http}"
        admin = admin_of(node.bootstrap)

        def grow(topics):
            for created in admin.create_topics([NewTopic(f"t{number}", 1) for number in topics]).values():
                created.result(TIMEOUT)

        grow(range(20))
        # Together they take all of the port's 16 MiB.
        for _ in range((16 << 20) // len(get(address, "/metrics")[1]) + 1):
            with contextlib.suppress(ConnectionError):
                begin(sockets, node.http, KEPT_ALIVE[1]).recv(1)
        grow(range(20, 60))
        time.sleep(1)
        assert get(address, "/metrics")[0] == 200


def login(mechanism, message):
    requests = [Bare.request(HANDSHAKE, 1, string(mechanism)), Bare.request(AUTHENTICATE, 1, struct.pack(">i", len(message)) + message)]
    return b"".join(struct.pack(">i", len(request)) + request for request in requests)


@pytest.mark.parametrize("mistake", ["unknown key", "invalid token", "wrong password", "malformed"])
def test_logins_that_fail_give_way_to_a_valid_one(tmp_path, mistake):
    """No failure is answered within the test, and the provider never has the key."""
    key, slots, crowd = Key(tmp_path, "ES256"), 4, 20
    settings = {
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": write_private(tmp_path / "jwks.json", jwks([key])).as_uri(),
        "sasl.oauthbearer.expected.issuer": ISSUER,
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "connection.failed.authentication.delay.ms": 600_000,
        "internal.login.connections.max": slots,
    }
    token = Key(tmp_path, "ES256", "unknown").token() if mistake == "unknown key" else key.token(iss="other")
    beginning = {"wrong password": login("PLAIN", b"\0admin\0wrong"), "malformed": login("SCRAM-SHA-256", b"?")}.get(
        mistake, login("OAUTHBEARER", f"n,,\1auth=Bearer {token}\1\1".encode()))
    with SecuredBroker(tmp_path, "SASL_PLAINTEXT", **settings) as node, contextlib.ExitStack() as sockets:
        for _ in range(crowd):
            begin(sockets, node.port, beginning)
        with Bare(node.port) as valid:
            assert valid.log_in("admin", node.security.password) == 0
        wait_for(lambda: total(node, "norn_login_disconnects_total", "displaced") > crowd - slots)
        if mistake == "unknown key":
            # Keys are fetched every 2 s, and most logins have given way before that.
            assert total(node, "kafka_server_socketservermetrics_failed_authentication_total") < crowd - slots
