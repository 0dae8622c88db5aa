"""A node whose clients log in with OAUTHBEARER."""

from logins import jaas
from oauth_provider import AUDIENCE, ISSUER
from secured_broker import SecuredBroker

PACKAGE = "org.apache.kafka.common.security.oauthbearer"
MODULE = f"{PACKAGE}.OAuthBearerLoginModule"


def node_of(directory, url, protocol="SASL_PLAINTEXT", options=None, env=None, **settings):
    """A node with the settings that Kafka's manual gives. Only alice may do anything."""
    node = SecuredBroker(directory, protocol, env=env, super__users="User:alice", sasl__enabled__mechanisms="OAUTHBEARER", **settings)
    prefix = f"listener.name.{protocol.lower()}.oauthbearer"
    node.settings = {name: value for name, value in node.settings.items() if not name.startswith("sasl.bootstrap")} | {
        f"{prefix}.sasl.jaas.config": jaas(MODULE, options or {}),
        f"{prefix}.sasl.server.callback.handler.class": f"{PACKAGE}.OAuthBearerValidatorCallbackHandler",
        f"{prefix}.sasl.login.callback.handler.class": f"{PACKAGE}.OAuthBearerLoginCallbackHandler",
        f"{prefix}.sasl.oauthbearer.jwks.endpoint.url": url,
        "sasl.oauthbearer.expected.issuer": ISSUER, "sasl.oauthbearer.expected.audience": f"other,{AUDIENCE}",
        "connection.failed.authentication.delay.ms": 0,
    }
    return node
