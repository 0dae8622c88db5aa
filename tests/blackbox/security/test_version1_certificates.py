"""Certificates of X.509 version 1, as Apache's examples for TLS have them."""

import ssl

import pytest
from broker import Broker
from certificates import EC_KEY, RSA_KEY, Authority, openssl, write_private
from commands import Commands
from mirrored import QUICK
from secured import NODE_SUBJECT
from secured_broker import SecuredBroker, SecuredCluster
from tls_clients import failed_start
from waiting import wait_for

ANY_HOST = {"ssl.endpoint.identification.algorithm": ""}
SEQUENCE, BIT_STRING = 0x30, 3


def encoded(tag, content):
    size = len(content)
    digits = size.to_bytes(1 if size < 256 else 2)
    return bytes([tag] if size < 128 else [tag, 0x80 + len(digits)]) + digits + content


def bounds(der):
    """Where the content of the first element begins and ends."""
    digits = der[1] - 0x80 if der[1] > 0x80 else 0
    return 2 + digits, 2 + digits + (int.from_bytes(der[2:2 + digits]) if digits else der[1])


def elements(sequence):
    rest = sequence[bounds(sequence)[0]:]
    while rest:
        end = bounds(rest)[1]
        yield rest[:end]
        rest = rest[end:]


def version_1(authority, name, **options):
    """Signs a certificate again without its version and its extensions, since a recent OpenSSL always writes them."""
    identity = authority.issue(name, **options)
    content, algorithm, _ = elements(ssl.PEM_cert_to_DER_cert(identity.certificate.read_text()))
    content = encoded(SEQUENCE, b"".join(list(elements(content))[1:-1]))
    signed, signature = authority.directory / "signed", authority.directory / "signature"
    signed.write_bytes(content)
    openssl("dgst", "-sha256", "-sign", authority.key, "-out", signature, signed)
    pem = ssl.DER_cert_to_PEM_cert(encoded(SEQUENCE, content + algorithm + encoded(BIT_STRING, b"\0" + signature.read_bytes())))
    assert "Version: 1 " in openssl("x509", "-text", "-noout", given=pem)
    assert "OK" in openssl("verify", "-no_check_time", "-CAfile", authority.certificate, given=pem)
    write_private(identity.certificate, pem)
    write_private(identity.keystore, identity.key.read_text() + pem)
    return identity


@pytest.mark.parametrize(("protocol", "algorithm"), [("TLSv1.2", RSA_KEY), ("TLSv1.3", EC_KEY)])
def test_a_node_its_clients_and_a_mirror_use_version_1_with_all_checks(tmp_path, protocol, algorithm):
    there = SecuredBroker(tmp_path / "source", "SSL", **QUICK, ssl__enabled__protocols=protocol)
    security = there.security
    version_1(security.ca, "node-1", algorithm=algorithm)
    admin = security.certified(version_1(security.ca, "admin"))
    config = admin.write(tmp_path / "old.properties", {"bootstrap.servers": there.bootstrap, **ANY_HOST})
    with there, Broker(tmp_path / "target", **QUICK, mirror__config__dir=tmp_path) as here:
        settings = admin.librdkafka() | {"ssl.endpoint.identification.algorithm": "none"}
        source, target = Commands(there.bootstrap, "--command-config", config, **settings), Commands(here.bootstrap)
        source.create("orders")
        source.write("orders", ["a"])
        target.done("mirror", "create", "old", "--topics", "orders", "--wait")
        assert target.values("orders") == ["a"]

        def refusal(login, more):
            return Commands(there.bootstrap, "--command-config", login.write(tmp_path / "client", more)).failed("topic", "list")

        other = Authority(tmp_path / "other")
        assert "set ssl.endpoint.identification.algorithm" in refusal(admin, {})
        assert "not from a trusted authority" in refusal(admin, ANY_HOST | {"ssl.truststore.location": str(other.certificate)})
        for identity in (version_1(other, "admin"), version_1(security.ca, "expired", subject="/CN=admin", days=-1)):
            assert "ssl.keystore.location" in refusal(security.certified(identity), ANY_HOST)


def test_nodes_accept_each_other_with_version_1(tmp_path):
    cluster = SecuredCluster(2, tmp_path)
    security = cluster.security
    for node in cluster.nodes:
        version_1(security.ca, f"node-{node.id}", subject=NODE_SUBJECT)
        node.settings |= ANY_HOST
    with cluster:
        commands = Commands(cluster.bootstrap, "--command-config", security.admin.write(tmp_path / "client", ANY_HOST))
        wait_for(lambda: commands.run("topic", "create", "orders", "--replication-factor", 2, "--if-not-exists").returncode == 0)
        commands.done("topic", "produce", "orders", input="a\n")


def test_the_key_must_match_a_certificate_of_version_1(tmp_path):
    node = SecuredBroker(tmp_path, "SSL")
    own = version_1(node.security.ca, "node-1")
    write_private(own.keystore, node.security.admin_identity.key.read_text() + own.certificate.read_text())
    assert "does not match" in failed_start(node)
