"""Requests that wait bring no news once their token, session, user, certificate or ACL is gone."""

import contextlib
import ssl
import time

import pytest
from acl_rows import fetch
from acl_server import ALTER, GROUP, GROUP_DENIED, PASSWORD, READ, SETTINGS, TOPIC, Acl, Connection, Server, batch, codes
from certificates import EC_KEY, openssl, write_private
from cluster import free_port
from oauth_provider import AUDIENCE, ISSUER, Key, jwks
from sasl_clients import delete_user, set_password, total
from secured_broker import SecuredBroker
from share_session import Session
from waiting import wait_for

POLLS = 5
HOUR_MS = 3_600_000
# The life of tokens, sessions and certificates. A busy machine must get from a login to the requests within it.
LIFE_S = 4
RPC_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"


class Issuer:
    """Issues certificates that expire soon, and revokes certificates."""

    def __init__(self, ca, directory):
        self.ca, self.directory, self.list = ca, directory, directory / "crl.pem"
        (directory / "index").touch()
        (directory / "number").write_text("01\n")
        (directory / "ca.cnf").write_text(
            f"[ca]\ndefault_ca=own\n[own]\ndatabase={directory}/index\ncrlnumber={directory}/number\nnew_certs_dir={directory}\n"
            "rand_serial=yes\nunique_subject=no\ndefault_md=sha256\ndefault_crl_days=30\npolicy=names\nx509_extensions=leaf\n"
            "[names]\ncommonName=supplied\n[leaf]\nbasicConstraints=CA:FALSE\n")
        write_private(self.list, self.run("-gencrl"))

    def run(self, *arguments):
        return openssl("ca", "-batch", "-config", self.directory / "ca.cnf", "-cert", self.ca.certificate, "-keyfile", self.ca.key, *arguments)

    def issue(self, name, seconds):
        key = write_private(self.directory / "key", openssl("genpkey", *EC_KEY))
        request = write_private(self.directory / "request", openssl("req", "-new", "-key", key, "-subj", f"/CN={name}"))
        ends = time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + seconds))
        return write_private(self.directory / "store", key.read_text() + self.run("-notext", "-in", request, "-enddate", ends))

    def revoke(self, store):
        self.run("-revoke", store)
        write_private(self.list, self.run("-gencrl"))


@contextlib.contextmanager
def running(directory):
    """Besides SASL_PLAINTEXT, the node has the listeners BRIEF with short sessions and MUTUAL with certificates."""
    broker = SecuredBroker(directory, "SASL_PLAINTEXT", **SETTINGS)
    broker.key, broker.issuer = Key(directory, "ES256"), Issuer(broker.security.ca, directory)
    broker.ports = {"SASL_PLAINTEXT": broker.port, **{name: free_port() for name in ("BRIEF", "MUTUAL", "CONTROLLER")}}
    broker.settings |= broker.security.node_settings(1, broker.bootstrap, peers=True) | SETTINGS | {
        "listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in broker.ports.items()),
        "listener.security.protocol.map": "SASL_PLAINTEXT:SASL_PLAINTEXT,BRIEF:SASL_PLAINTEXT,MUTUAL:SSL,CONTROLLER:SSL",
        "controller.quorum.voters": f"1@127.0.0.1:{broker.ports['CONTROLLER']}",
        "super.users": "User:admin;User:reader;User:CN=reader",
        "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": write_private(directory / "jwks.json", jwks([broker.key])).as_uri(),
        "sasl.oauthbearer.expected.issuer": ISSUER,
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "listener.name.brief.connections.max.reauth.ms": LIFE_S * 1000,
        "listener.name.brief.plain.sasl.jaas.config": SETTINGS["listener.name.sasl_plaintext.plain.sasl.jaas.config"],
        "listener.name.mutual.ssl.client.auth": "required",
        "ssl.crl.location": broker.issuer.list,
        "internal.ssl.reload.interval.ms": 50,
    }
    with broker, Server(broker.port) as server:
        server.broker = broker
        yield server


@pytest.fixture
def server(tmp_path):
    with running(tmp_path / "pending") as started:
        yield started


def admin_of(server):
    return server.broker.admin(server.broker.security.login("admin", PASSWORD, "PLAIN"))


def with_token(server, seconds=LIFE_S):
    token = server.broker.key.token("reader", exp=int(time.time()) + seconds)
    client = Connection(server.port)
    assert not codes(client.ask("SaslHandshake", 1, mechanism="OAUTHBEARER"))
    assert client.ask("SaslAuthenticate", 1, auth_bytes=f"n,,\1auth=Bearer {token}\1\1".encode())["session_lifetime_ms"] > 0
    return client


def with_certificate(server, store, listener="MUTUAL"):
    context = ssl.create_default_context(cafile=server.broker.security.ca.certificate)
    context.load_cert_chain(store)
    client = Connection(server.broker.ports[listener])
    client.responses.close()
    client.socket = context.wrap_socket(client.socket, server_hostname="localhost")
    client.responses = client.socket.makefile("rb")
    return client


def append(server, name, value):
    data = [{"name": name, "partition_data": [{"index": 0, "records": batch(value)}]}]
    assert not codes(server.admin.ask("Produce", 9, acks=-1, timeout_ms=30_000, topic_data=data))


def begin_polls(client, name):
    """Sends long polls for the offset 1, behind one that shows that the client may read."""
    for offset in [0] + [1] * POLLS:
        client.send("Fetch", 12, **fetch(12, None, name, offset, max_wait_ms=HOUR_MS))
    assert b"early" in client.receive_frame()


def topic(server, name):
    server.topic(name)
    append(server, name, b"early")
    return name


def assert_no_late_record(server, client, name):
    append(server, name, b"late")
    assert not [frame for frame in (client.receive_frame() for _ in range(POLLS)) if b"late" in frame]


@pytest.mark.timed
def test_long_polls_end_with_their_token_and_with_their_session(server):
    name = topic(server, "expiry")
    with with_token(server) as bearer, Connection(server.broker.ports["BRIEF"], "admin") as brief:
        for client in (bearer, brief):
            begin_polls(client, name)
        time.sleep(LIFE_S)
        for client in (bearer, brief):
            assert_no_late_record(server, client, name)


def test_long_polls_end_with_their_user(server):
    name, admin = topic(server, "deletion"), admin_of(server)
    set_password(admin, "reader", PASSWORD)
    with Connection(server.port, "reader") as client:
        begin_polls(client, name)
        delete_user(admin, "reader")
        server.broker.wait_for_log("its user's credential was deleted")
        assert_no_late_record(server, client, name)


def test_a_share_fetch_ends_with_its_user(server):
    name, admin = topic(server, "shared"), admin_of(server)
    set_password(admin, "reader", PASSWORD)
    deleted = total(server.broker, "norn_login_disconnects_total", "user_deleted")
    with Session(server.port, name, name, "reader") as member:
        member.join().fetch()
        member.begin_fetch(wait_ms=HOUR_MS)
        delete_user(admin, "reader")
        wait_for(lambda: total(server.broker, "norn_login_disconnects_total", "user_deleted") > deleted)
        append(server, name, b"late")
        assert b"late" not in member.receive_frame()


@pytest.mark.parametrize("end", [pytest.param("expired", marks=pytest.mark.timed), "revoked"])
@pytest.mark.parametrize("listener", ["MUTUAL", "CONTROLLER"])
def test_a_connection_ends_with_its_certificate(server, listener, end):
    name, issuer = topic(server, f"{listener}-{end}"), server.broker.issuer
    reason = "certificate has expired" if end == "expired" else "certificate is revoked"
    lines = server.broker.log().count(reason)
    store = issuer.issue("reader" if listener == "MUTUAL" else "norn-node", LIFE_S if end == "expired" else 3600)
    with with_certificate(server, store, listener) as client:
        if listener == "MUTUAL":
            begin_polls(client, name)
        else:
            client.socket.sendall(RPC_PREFACE)
            # One byte has the verdict, and then HTTP/2 answers.
            assert len(client.responses.read(2)) == 2
        if end == "revoked":
            issuer.revoke(store)
        wait_for(lambda: server.broker.log().count(reason) > lines)
        client.socket.settimeout(LIFE_S)
        append(server, name, b"late")
        with contextlib.suppress(ConnectionError):
            assert b"late" not in client.responses.read()


def join(client, group):
    protocols = [{"name": "range", "metadata": b"secret"}]
    client.send("JoinGroup", 3, group_id=group, session_timeout_ms=600_000, rebalance_timeout_ms=600_000, member_id="",
                protocol_type="other", protocols=protocols)


def first_member(server, group):
    """Creates a group with one member, whose id is returned."""
    server.commit(group, topic(server, group))
    join(server.admin, group)
    return server.admin.receive("JoinGroup", 3)["member_id"]


def begin_rebalance(server, client, group):
    """Lets the client wait for the first member."""
    def state():
        return server.admin.ask("DescribeGroups", 0, groups=[group])["groups"][0]["group_state"]

    join(client, group)
    wait_for(lambda: state() == "PreparingRebalance")


def leave(server, group, member):
    assert not codes(server.admin.ask("LeaveGroup", 1, group_id=group, member_id=member))


@pytest.mark.timed
def test_a_join_ends_with_its_token_and_outlasts_a_session_that_only_needs_a_renewal(server):
    firsts = {group: first_member(server, group) for group in ("bearer", "brief")}
    with with_token(server) as bearer, Connection(server.broker.ports["BRIEF"], "admin") as brief:
        begin_rebalance(server, bearer, "bearer")
        begin_rebalance(server, brief, "brief")
        time.sleep(LIFE_S)
        for group, member in firsts.items():
            leave(server, group, member)
        assert bearer.receive("JoinGroup", 3) is None
        assert brief.receive("JoinGroup", 3)["error_code"] == 0


def test_a_join_is_denied_if_its_acl_has_gone_meanwhile(server):
    with server.new_user(Acl(READ, GROUP, "denied")) as client:
        first = first_member(server, "denied")
        begin_rebalance(server, client, "denied")
        server.revoke(client.user)
        leave(server, "denied", first)
        response = client.receive("JoinGroup", 3)
        assert (response["error_code"], response["members"]) == (GROUP_DENIED, [])


def test_long_polls_end_with_their_acl(server):
    name = topic(server, "acl")
    with server.new_user(Acl(READ, TOPIC, name)) as client:
        begin_polls(client, name)
        server.revoke(client.user)
        assert_no_late_record(server, client, name)


def begin_creation(client, user):
    credential = {"name": user, "mechanism": 1, "iterations": 4096, "salt": b"s" * 16, "salted_password": b"p" * 32}
    client.send("AlterUserScramCredentials", 0, deletions=[], upsertions=[credential])


def exists(server, user):
    return not codes(server.admin.ask("DescribeUserScramCredentials", 0, users=[{"name": user}]))


@pytest.mark.parametrize("is_revoked", [False, True], ids=["other-acl", "own-acl"])
def test_a_request_behind_a_long_poll_or_an_unread_response_needs_its_acl_when_its_turn_comes(server, is_revoked):
    name = topic(server, f"behind-{is_revoked}")
    server.grant("*", Acl(READ, TOPIC, name), Acl(READ, TOPIC, "long"))
    with server.new_user(Acl(ALTER)) as polling, Connection(server.port, polling.user) as slow, server.new_user(Acl(ALTER)) as other:
        polling.send("Fetch", 12, **fetch(12, None, name, 1, max_wait_ms=HOUR_MS))
        begin_creation(polling, "polling")
        server.block_responses(slow, "long")
        begin_creation(slow, "slow")
        server.revoke((polling if is_revoked else other).user)
        append(server, name, b"late")
        for client, user in ((polling, "polling"), (slow, "slow")):
            assert client.receive_frame()
            client.receive_frame()
            assert exists(server, user) != is_revoked


@pytest.mark.timed
def test_a_request_behind_unread_responses_needs_its_token_when_its_turn_comes(server):
    name = topic(server, "unread")
    server.commit(name, name)
    for _ in range(16):
        append(server, name, bytes(900_000))
    everything = fetch(12, None, name, max_bytes=1 << 24)
    everything["topics"][0]["partitions"][0]["partition_max_bytes"] = 1 << 24
    with with_token(server) as client:
        client.send("Fetch", 12, **everything)
        # The coordinator is asked for one group after the other, so this reply is not made together with the first.
        client.send("DescribeGroups", 0, groups=[f"{name}-{number}" for number in range(10)])
        begin_creation(client, name)
        time.sleep(LIFE_S + 0.5)
        assert not exists(server, name)
        assert b"early" in client.receive_frame()
        client.receive_frame()
        assert client.receive("AlterUserScramCredentials", 0) is None
        assert not exists(server, name)
