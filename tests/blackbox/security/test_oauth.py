"""OAUTHBEARER with tokens of a provider that the test runs."""

import socket
import struct
import subprocess
import time

import pytest
from broker import JAVA_JAR, norn
from certificates import Authority, write_private
from confluent_kafka import Producer
from kafka import KafkaProducer
from kafka.net.sasl.oauth import AbstractTokenProvider
from logins import Login, jaas
from oauth_node import MODULE, PACKAGE, node_of
from oauth_provider import AUDIENCE, Key, Provider, jwks
from profiles import AUTO_CREATE
from waiting import wait_for


@pytest.fixture(scope="module")
def keys(module_path):
    return {algorithm: Key(module_path, algorithm) for algorithm in ("RS256", "PS256", "ES256")}


@pytest.fixture
def provider(tmp_path, keys):
    authority = Authority(tmp_path / "provider")
    with Provider(authority.issue("provider"), list(keys.values())) as running:
        running.ca = authority.certificate
        yield running


def accepts(node, token):
    """Whether a login with `token` succeeds. A refusal is a challenge with an error in JSON."""
    with socket.create_connection(("127.0.0.1", node.port), 60) as connection, connection.makefile("rb") as reader:
        def call(key, version, body):
            request = struct.pack(">hhih", key, version, 1, -1) + body
            connection.sendall(struct.pack(">i", len(request)) + request)
            return reader.read(*struct.unpack(">i", reader.read(4)))[4:]

        assert call(17, 1, b"\0\x0bOAUTHBEARER")[:2] == b"\0\0"
        message = f"n,,\1auth=Bearer {token}\1\1".encode()
        response = call(36, 0, struct.pack(">i", len(message)) + message)
        return response[:2] == b"\0\0" and b"invalid_token" not in response


def health(node):
    return node.get("/healthz")[1]


def test_each_client_logs_in_with_a_token(tmp_path, provider, keys):
    with node_of(tmp_path, provider.url, "SASL_SSL", env={"SSL_CERT_FILE": str(provider.ca)}, **AUTO_CREATE) as node:
        node.wait_for_log("has 3 keys for OAUTHBEARER")
        ca, tokens = str(node.security.ca.certificate), {algorithm: key.token() for algorithm, key in keys.items()}

        for token, expected in ((tokens["RS256"], None), (keys["RS256"].token("bob"), "TOPIC_AUTHORIZATION_FAILED")):
            errors = []
            producer = Producer({"bootstrap.servers": node.bootstrap, "security.protocol": "SASL_SSL", "ssl.ca.location": ca, "log_level": 0,
                                 "sasl.mechanism": "OAUTHBEARER", "oauth_cb": lambda _, token=token: (token, time.time() + 3600)})
            producer.produce("tokens", b"librdkafka", on_delivery=lambda error, _, errors=errors: errors.append(error and error.name()))
            assert producer.flush(60) == 0 and errors == [expected]

        class Fixed(AbstractTokenProvider):
            def token(self):
                return tokens["PS256"]

        producer = KafkaProducer(bootstrap_servers=node.bootstrap, security_protocol="SASL_SSL", ssl_cafile=ca,
                                 sasl_mechanism="OAUTHBEARER", sasl_oauth_token_provider=Fixed())
        assert producer.send("tokens", b"kafka-python").get(60).offset == 1
        producer.close()

        url = write_private(tmp_path / "token", tokens["ES256"]).as_uri()
        config = Login(node.security.ca.certificate).write(tmp_path / "java.properties", {
            "bootstrap.servers": node.bootstrap, "security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER",
            "sasl.jaas.config": jaas(MODULE, {}), "sasl.oauthbearer.token.endpoint.url": url,
            "sasl.login.callback.handler.class": f"{PACKAGE}.OAuthBearerLoginCallbackHandler",
            # The default needs jose4j, on which the client does not depend.
            "sasl.oauthbearer.jwt.validator.class": f"{PACKAGE}.ClientJwtValidator"})
        java = ["java", "-Xmx256m", f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}", "-cp", f"{JAVA_JAR}:{JAVA_JAR.parent}/libs/*"]
        sent = subprocess.run([*java, "norn.Logins", "tokens", config], capture_output=True, text=True, timeout=180)
        assert sent.stdout == "java.properties ok\n", sent.stderr
        assert not [token for token in tokens.values() if token.rsplit(".")[-1] in node.log()]


def test_a_node_starts_during_an_outage_follows_a_rotation_and_keeps_its_keys(tmp_path, provider, keys):
    provider.is_down = True
    old, new = keys["RS256"], Key(tmp_path, "ES256", "new")
    with node_of(tmp_path, provider.url, options={"ssl.truststore.location": str(provider.ca), "ssl.truststore.type": "PEM"}) as node:
        wait_for(lambda: "no token is accepted: the answer has the status 503" in health(node))
        provider.is_down = False
        wait_for(lambda: accepts(node, old.token()))
        provider.keys = [new]
        wait_for(lambda: accepts(node, new.token()))
        wait_for(lambda: "OAUTHBEARER" not in health(node))

        provider.is_down = True
        assert not accepts(node, old.token())
        wait_for(lambda: "the last keys stay in use" in health(node))
        wait_for(lambda: 'norn_jwks_failing{listener="SASL_PLAINTEXT"} 1' in node.metrics_page())
        assert accepts(node, new.token())


def test_keys_of_a_provider_that_is_not_trusted_are_not_used(tmp_path, provider):
    with node_of(tmp_path, provider.url, env={"SSL_CERT_FILE": str(Authority(tmp_path / "other", "other").certificate)}) as node:
        wait_for(lambda: "not from a trusted authority" in health(node))
        assert "no token is accepted" in health(node)


def test_the_log_says_why_a_token_is_invalid(tmp_path, keys):
    key = keys["RS256"]
    with node_of(tmp_path, write_private(tmp_path / "jwks.json", jwks(keys.values())).as_uri()) as node:
        wait_for(lambda: accepts(node, key.token()))
        for token in (key.token(exp=int(time.time()) - 60), key.token(iss="other"), key.token(aud=["third"]), key.token(subject=""),
                      key.token(algorithm="PS256"), key.token(algorithm="none").rsplit(".", 1)[0] + "."):
            assert not accepts(node, token)
        node.wait_for_log("the token expired at")


@pytest.mark.parametrize("missing", ["jwks.endpoint.url", "expected.issuer", "expected.audience"])
def test_a_node_does_not_start_without_what_a_token_is_checked_against(tmp_path, missing):
    settings = node_of(tmp_path, "file:/keys.json").settings
    ended = norn("serve", *(f"--set={name}={value}" for name, value in settings.items() if not name.endswith(missing)))
    assert ended.returncode == 2 and f"sasl.oauthbearer.{missing}" in ended.stderr, ended.stderr


def test_each_algorithm_verifies_only_what_its_key_has_signed(tmp_path):
    keys = [Key(tmp_path, name) for name in ("RS384", "RS512", "PS384", "PS512", "ES384", "EdDSA", "Ed25519")]
    with node_of(tmp_path, write_private(tmp_path / "jwks", jwks(keys)).as_uri()) as node:
        for key in keys:
            token = key.token()
            changed = f"{key.token('bob').rpartition('.')[0]}.{token.rpartition('.')[2]}"
            assert accepts(node, token) and not accepts(node, changed), key.algorithm
        assert not accepts(node, keys[0].token(algorithm="RS512"))


def test_a_setting_names_the_claim_with_the_audience(tmp_path):
    key = Key(tmp_path, "ES256")
    node = node_of(tmp_path, write_private(tmp_path / "jwks", jwks([key])).as_uri())
    node.settings["sasl.oauthbearer.audience.claim.name"] = "client_id"
    with node:
        assert accepts(node, key.token(aud=None, client_id=AUDIENCE))
        assert not accepts(node, key.token(client_id="another")) and not accepts(node, key.token())
        node.wait_for_log("name another claim in sasl.oauthbearer.audience.claim.name")
