"""The HTTP port with TLS."""

import socket
import ssl
import urllib.error
import urllib.request

import pytest
from broker import get, norn
from certificates import Authority, write_private
from secured_broker import SecuredBroker
from waiting import wait_for


@pytest.fixture
def node(tmp_path):
    with SecuredBroker(tmp_path, "PLAINTEXT", authorizer=False, https=True, internal__ssl__reload__interval__ms=100) as running:
        running.address = f"127.0.0.1:{running.http}"
        running.wait_for_log(f"https://{running.address}")
        yield running


def test_metrics_need_a_trusted_certificate_and_health_checks_need_none(node, tmp_path):
    security = node.security
    assert "norn_tls_certificate_expiry_timestamp_seconds{listener=\"http\"}" in security.https_get(node.address, "/metrics")
    assert "idle" in security.https_get(node.address, "/debug/waits")
    assert security.https_get(node.address, "/healthz", anonymous=True) == "ok\n"
    assert security.https_get(node.address, "/readyz", anonymous=True) == "ready\n"
    assert security.https_get(node.address, "/stoppablez?ignore=permanent", anonymous=True) == "stoppable\n"
    for path in ("/", "/metrics", "/debug/waits"):
        with pytest.raises(urllib.error.HTTPError, match="403"):
            security.https_get(node.address, path, anonymous=True)

    context = ssl.create_default_context(cafile=security.ca.certificate)
    context.load_cert_chain(Authority(tmp_path / "other", "other").issue("stranger").keystore)
    with pytest.raises(OSError) as refused:
        urllib.request.urlopen(f"https://{node.address}/metrics", context=context, timeout=30)
    assert not isinstance(refused.value, urllib.error.HTTPError)


def test_clients_that_send_no_handshake_do_not_delay_a_health_check(node):
    silent = [socket.create_connection(("127.0.0.1", node.http), 30) for _ in range(150)]
    assert node.security.https_get(node.address, "/readyz", anonymous=True) == "ready\n"
    for connection in silent:
        connection.close()
    with pytest.raises(Exception, match=r"(?i)status|closed|reset|\x15"):
        get(node.address, "/metrics")


def test_a_new_certificate_is_served_without_a_restart_and_an_invalid_one_is_reported(node):
    def served():
        return ssl.get_server_certificate(("127.0.0.1", node.http), timeout=30)

    identity = node.security.node_identity(1)
    wait_for(lambda: served() == identity.certificate.read_text())
    write_private(identity.keystore, identity.key.read_text())
    wait_for(lambda: "a key but no certificate" in node.security.https_get(node.address, "/healthz"))
    assert served() == identity.certificate.read_text()


@pytest.mark.parametrize(("settings", "error"), [
    (["http.ssl.client.auth=required"], "http.ssl.keystore.location"),
    (["http.ssl.keystore.location={keys}", "http.ssl.client.auth=required"], "http.ssl.truststore.location"),
    (["http.ssl.keystore.location={expired}"], "expired.pem: "),
])
def test_settings_that_would_not_protect_the_port_fail_the_start(tmp_path, settings, error):
    authority = Authority(tmp_path / "keys")
    stores = {"keys": authority.issue("node").keystore, "expired": authority.issue("expired", days=-1).keystore}
    settings = [*settings, "listeners=PLAINTEXT://127.0.0.1:0", "http.port=0", f"log.dirs={tmp_path}/data"]
    ended = norn("serve", *(f"--set={setting.format(**stores)}" for setting in settings))
    assert ended.returncode != 0 and error in ended.stderr, ended.stderr
