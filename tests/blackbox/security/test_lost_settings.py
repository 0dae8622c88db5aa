"""A setting that asks for protection is honoured or prevents the start, and no message about a mistake has a secret."""

import pytest
from broker import Broker, norn
from certificates import write_private
from cluster import free_port
from confluent_kafka.admin import AdminClient, ConfigResource
from logins import PLAIN_MODULE, jaas
from oauth_node import node_of
from secured import AUTHORIZER

SECRET = "Hunter2x"
USERS = jaas(PLAIN_MODULE, {"user_admin": SECRET})


def refusal(node):
    """The log of a start that must fail for its settings."""
    with pytest.raises(AssertionError, match="ended at start with 2"), node:
        pass
    assert SECRET not in node.log()
    return node.log()


def test_unread_variables_that_ask_for_protection_prevent_the_start_until_the_advice_is_followed(tmp_path):
    node = Broker(tmp_path)
    asked = {"LISTENERS": f"SASL_PLAINTEXT://{node.bootstrap}", "SASL_ENABLED_MECHANISMS": "PLAIN", "AUTHORIZER_CLASS_NAME": AUTHORIZER,
             "LISTENER_NAME_SASL__PLAINTEXT_PLAIN_SASL_JAAS_CONFIG": USERS}
    node.env = {f"kafka_{name}": value for name, value in asked.items()}
    log = refusal(node)
    advised = {f"NORN_{name.replace('__', '_')}": value for name, value in asked.items()}
    assert all(f"set {name}" in log for name in advised) and "remove --set listeners" in log, log
    del node.settings["listeners"]
    node.env |= advised
    with node:
        assert "SASL" in norn("topic", "list", "-b", node.bootstrap).stderr


@pytest.mark.parametrize("prefix", ["KAFKA_", "KAFKA_CFG_"])
def test_a_secured_listener_of_kafkas_variables_is_not_overridden_by_an_open_one(tmp_path, prefix):
    node = Broker(tmp_path)
    asked = {"LISTENERS": f"SASL_PLAINTEXT://{node.bootstrap}", "SASL_ENABLED_MECHANISMS": "PLAIN",
             "LISTENER_NAME_SASL__PLAINTEXT_PLAIN_SASL_JAAS_CONFIG": USERS}
    node.env = {prefix + name: value for name, value in asked.items()}
    assert "remove --set listeners" in refusal(node)
    del node.settings["listeners"]
    with node:
        assert "SASL" in norn("topic", "list", "-b", node.bootstrap).stderr


def test_other_variables_are_named_without_their_values(tmp_path):
    named = {"KAFKA_HEAP_OPTS": "-Xmx1G", "KAFKA_JMX_PORT": "9101", "KAFKA_ZOOKEEPER_PASSWORD": SECRET,
             "KAFKA_OPTS": f"-Djavax.net.ssl.trustStorePassword={SECRET}"}
    of_services = {"KAFKA_PORT": "tcp://127.0.0.1:9092", "KAFKA_SERVICE_HOST": "127.0.0.1", "KAFKA_SSL_SERVICE_PORT": "9093"}
    with Broker(tmp_path, named | of_services) as node:
        node.wait_for_log("takes no settings from")
        assert [name for name in named | of_services if name in node.log()] == list(named)
        assert SECRET not in node.log()


@pytest.mark.parametrize("lines", [
    f"broker.rack=a\\\n  listener.name.plaintext.plain.sasl.jaas.config : {USERS}",
    f"config.providers=file\\\nssl.key.password={SECRET}",
], ids=["valid", "providers"])
def test_a_line_that_is_joined_to_another_is_refused_and_not_quoted(tmp_path, lines):
    node = Broker(tmp_path, {"NORN_CONFIG": str(write_private(tmp_path / "server.properties", lines))})
    log = refusal(node)
    assert "server.properties:1" in log and "remove the backslash" in log, log


@pytest.mark.parametrize(("lines", "advice"), [
    (f"client.id=a\\\nsasl.jaas.config={USERS}", "remove the backslash"),
    ("client.id=a\n\ufeffsecurity.protocol=SSL", "byte order mark"),
    ("Security.Protocol=SSL", "lower case"),
], ids=["secret", "mark", "case"])
def test_a_command_refuses_properties_that_have_lost_a_line(tmp_path, lines, advice):
    config = write_private(tmp_path / "client.properties", lines)
    ended = norn("topic", "list", "-b", f"127.0.0.1:{free_port()}", "--command-config", config)
    assert ended.returncode != 0 and advice in ended.stderr and SECRET not in ended.stderr, ended.stderr


def test_a_description_hides_a_url_with_a_query(tmp_path):
    name, resource = "sasl.oauthbearer.jwks.endpoint.url", ConfigResource("broker", "1")
    with Broker(tmp_path, **{name: f"https://127.0.0.1:1/keys?key={SECRET}"}) as node:
        admin = AdminClient({"bootstrap.servers": node.bootstrap})
        entry = admin.describe_configs([resource])[resource].result(60)[name]
        assert entry.is_sensitive and entry.value is None


@pytest.mark.parametrize("arguments", [
    ["--set", "ssl.key.password", SECRET],
    ["--set", "ssl.key.password=", SECRET],
    ["--set", "ssl.key.password=two", SECRET],
    ["--set", "node.id=1", f"sasl.jaas.config={USERS}"],
], ids=["no-separator", "blank", "unquoted", "no-flag"])
def test_a_stray_argument_beside_a_secret_is_not_quoted(arguments):
    ended = norn("serve", *arguments)
    assert ended.returncode == 2 and "unexpected argument" in ended.stderr and SECRET not in ended.stderr, ended.stderr


@pytest.mark.parametrize(("url", "options", "advice"), [
    ("https://127.0.0.1:1/keys", {"ssl.enabled.protocols": "TLSv1.3"}, "remove the option ssl.enabled.protocols"),
    ("https://127.0.0.1:1/keys", {"ssl.cipher.suites": "TLS_AES_256_GCM_SHA384"}, "remove the option ssl.cipher.suites"),
    ("http://127.0.0.1:1/keys", {"ssl.truststore.location": "trusted.p12"}, "an https: URL"),
], ids=["protocols", "suites", "plaintext"])
def test_options_for_the_provider_of_tokens_that_would_have_no_effect_prevent_the_start(tmp_path, url, options, advice):
    assert advice in refusal(node_of(tmp_path, url, options=options | {"clientSecret": SECRET}))
