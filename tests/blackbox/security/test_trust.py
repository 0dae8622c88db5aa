"""Authorities, revocation lists, names and the scopes of settings are matched exactly."""

import os

import pytest
from broker import Broker
from certificates import Authority, openssl, write_private
from cluster import free_port
from logins import PLAIN_MODULE, Login, jaas
from oauth_node import MODULE, node_of
from oauth_provider import Key, Provider, jwks
from sasl_clients import Bare
from secured_broker import SecuredBroker
from tls_clients import QUICK_RELOAD, connect, failed_start, is_served


def issue_with(leaf, name, directory):
    """A certificate that the key of another one with CA:FALSE has signed."""
    signer = Authority(directory)
    signer.key, signer.certificate = leaf.key, leaf.certificate
    return signer.issue(name)


def revocations(authority, *revoked):
    """A revocation list in PEM."""
    directory = authority.directory
    serials = [openssl("x509", "-in", one.certificate, "-noout", "-serial").strip().removeprefix("serial=") for one in revoked]
    write_private(directory / "index", "".join(f"R\t491231000000Z\t200101000000Z\t{serial}\tunknown\t/CN=a\n" for serial in serials))
    write_private(directory / "number", f"{len(revoked):02}\n")
    config = write_private(directory / "ca.cnf", f"[own]\ndatabase={directory}/index\ncrlnumber={directory}/number\n")
    return openssl("ca", "-gencrl", "-config", config, "-name", "own", "-md", "sha256", "-crldays", "1",
                   "-cert", authority.certificate, "-keyfile", authority.key)


def bundle(path, *holders):
    return write_private(path, "".join(holder.certificate.read_text() for holder in holders))


def test_a_clients_certificate_in_the_trust_store_vouches_for_nobody(tmp_path):
    node, app = SecuredBroker(tmp_path, "SSL"), Authority(tmp_path / "other", "other").issue("app")
    ca = node.security.ca
    node.settings["ssl.truststore.location"] = bundle(tmp_path / "trusted.pem", ca, app)
    with node:
        assert is_served(node.port, ca, app)
        assert not is_served(node.port, ca, issue_with(app, "admin", tmp_path / "forged"))


def test_a_command_trusts_no_node_that_a_listed_certificate_has_signed(tmp_path):
    node, app = SecuredBroker(tmp_path, "SSL"), Authority(tmp_path / "other", "other").issue("app")
    forged = issue_with(app, "node", tmp_path / "forged")
    node.settings["ssl.keystore.location"] = forged.keystore
    with node:
        def list_topics(trusted):
            config = Login(trusted.certificate, node.security.admin_identity).write(tmp_path / "client.properties")
            return node.norn("topic", "list", config=config)

        assert list_topics(forged).returncode == 0
        assert "not from a trusted authority" in list_topics(app).stderr


def test_all_revocation_lists_count_each_for_its_own_authority(tmp_path):
    node, namesake = SecuredBroker(tmp_path, "SSL"), Authority(tmp_path / "namesake")
    ca = node.security.ca
    good, early, late = (ca.issue(name) for name in ("good", "early", "late"))
    other, gone = namesake.issue("other"), namesake.issue("gone")
    lists = revocations(ca, early) + revocations(namesake, gone) + revocations(ca, early, late)
    node.settings |= {"ssl.truststore.location": bundle(tmp_path / "trusted.pem", ca, namesake),
                      "ssl.crl.location": write_private(tmp_path / "lists.pem", lists)}
    with node:
        assert [one.name for one in (good, early, late, other, gone) if is_served(node.port, ca, one)] == ["good", "other"]


def test_a_connection_ends_when_its_authority_in_the_trust_store_is_revoked(tmp_path):
    node, issuer = SecuredBroker(tmp_path, "SSL"), Authority(tmp_path / "issuer", "issuer")
    ca, lists = node.security.ca, tmp_path / "lists.pem"
    write_private(issuer.certificate, openssl("x509", "-in", issuer.certificate, "-CA", ca.certificate, "-CAkey", ca.key, "-set_serial", "77"))
    node.settings |= QUICK_RELOAD | {"ssl.truststore.location": bundle(tmp_path / "trusted.pem", ca, issuer),
                                     "ssl.crl.location": write_private(lists, revocations(ca))}
    app = issuer.issue("app")
    with node, connect(node.port, ca, app) as connection:
        assert is_served(node.port, ca, app)
        write_private(lists, revocations(ca, issuer))
        assert connection.recv(1) == b""
        node.wait_for_log("is revoked")


@pytest.mark.parametrize("cause", ["not from a trusted authority", "is revoked"])
def test_the_provider_of_tokens_is_trusted_by_the_same_rules(tmp_path, cause):
    authority = Authority(tmp_path / "provider")
    identity = authority.issue("provider")
    if cause == "is revoked":
        lists = write_private(tmp_path / "lists.pem", revocations(authority, identity))
        options = {"ssl.truststore.location": str(authority.certificate), "ssl.crl.location": str(lists)}
    else:
        options, identity = {"ssl.truststore.location": str(identity.certificate)}, issue_with(identity, "forged", tmp_path / "forged")
    with Provider(identity, [Key(tmp_path, "ES256")]) as provider, node_of(tmp_path, provider.url, options=options) as node:
        node.wait_for_log("keys for OAUTHBEARER")
        node.wait_for_log(cause)


def test_a_subject_with_a_blank_is_another_user(tmp_path):
    key = Key(tmp_path, "ES256")
    with node_of(tmp_path, write_private(tmp_path / "jwks.json", jwks([key])).as_uri()) as node:
        node.wait_for_log("has 1 keys for OAUTHBEARER")

        def create_as(subject):
            config = Login().write(tmp_path / "client.properties", {
                "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "sasl.jaas.config": jaas(MODULE, {}),
                "sasl.oauthbearer.token.endpoint.url": write_private(tmp_path / "token", key.token(subject)).as_uri()})
            return node.norn("topic", "create", os.urandom(4).hex(), config=config)

        assert create_as("alice").returncode == 0
        for subject in ("alice ", "alice\u00a0", "\u3000alice"):
            assert "authoriz" in create_as(subject).stderr.lower(), ascii(subject)


def test_a_mechanism_of_one_listener_is_not_the_name_of_another(tmp_path):
    node, second = Broker(tmp_path), free_port()
    users = write_private(tmp_path / "jaas.conf", f"KafkaServer {{ {jaas(PLAIN_MODULE, {'user_app': 'a'})} }};")
    node.settings |= {"listeners": f"SECURE://{node.bootstrap},SECURE_PLAIN://127.0.0.1:{second}",
                      "listener.security.protocol.map": "SECURE:SASL_PLAINTEXT,SECURE_PLAIN:SASL_PLAINTEXT",
                      "sasl.enabled.mechanisms": "PLAIN", "sasl.jaas.file": users,
                      "listener.name.secure.plain.sasl.jaas.config": jaas(PLAIN_MODULE, {"user_admin": "a"})}

    def admits(port, user):
        with Bare(port) as connection:
            return connection.log_in(user, "a") == 0

    with node:
        assert [admits(port, user) for port in (node.port, second) for user in ("admin", "app")] == [True, False, False, True]
    node.env = {"NORN_LISTENER_NAME_SECURE_PLAIN_SASL_JAAS_CONFIG": node.settings.pop("listener.name.secure.plain.sasl.jaas.config")}
    assert "fits both listener SECURE and listener SECURE_PLAIN" in failed_start(node)


def test_a_node_whose_certificate_has_no_subject_is_told_to_reissue_it(tmp_path):
    node = SecuredBroker(tmp_path, "SSL", controller__quorum__voters=f"1@127.0.0.1:{free_port()},2@127.0.0.1:{free_port()}")
    node.settings |= {"listener.security.protocol.map": "SSL:SSL,CONTROLLER:SSL",
                      "ssl.keystore.location": node.security.ca.issue("nameless", subject="/").keystore}
    log = failed_start(node)
    assert "reissue the certificate" in log and "add User:" not in log, log
