"""Secured nodes for tests."""

from pathlib import Path

from broker import Broker, Cluster, norn
from confluent_kafka.admin import AdminClient
from secured import Security
from urllib.error import HTTPError


def with_tokens(directory):
    """The settings for OAUTHBEARER, whose metrics exist only if it is enabled. Its keys are missing, which delays no start."""
    return {
        "sasl.enabled.mechanisms": "SCRAM-SHA-256,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": (directory / "jwks.json").as_uri(),
        "sasl.oauthbearer.expected.issuer": "issuer",
        "sasl.oauthbearer.expected.audience": "norn",
    }


class SecuredBroker(Broker):
    """A `Broker` with the settings of a `Security`, whose keys are in DIRECTORY/keys. `settings` override them."""

    def __init__(self, directory, protocol="SASL_SSL", *, authorizer=True, plain_users=None, https=False, env=None, **settings):
        super().__init__(directory, env)
        self.has_https = https
        self.security = Security(Path(directory) / "keys", protocol, authorizer=authorizer, plain_users=plain_users)
        self.settings |= self.security.node_settings(1, self.bootstrap, http=https)
        self.settings |= {name.replace("__", "."): str(value) for name, value in settings.items()}

    def get_at(self, address, path):
        if not self.has_https:
            return super().get_at(address, path)
        try:
            return 200, self.security.https_get(address, path)
        except HTTPError as error:
            return error.code, error.read().decode()

    def librdkafka(self, login=None):
        """The settings of a confluent-kafka client, by default the super user's."""
        return {"bootstrap.servers": self.bootstrap, "log_level": 0, **(login or self.security.admin).librdkafka()}

    def admin(self, login=None):
        return AdminClient(self.librdkafka(login))

    def norn(self, *arguments, config=None, **options):
        """Runs a command of the binary against this node, as the super user unless `config` names another file."""
        return norn(*arguments, "-b", self.bootstrap, "--command-config", config or self.security.admin_config, **options)


class SecuredCluster(Cluster):
    """A `Cluster` with the settings of a `Security`, also between its nodes. Its HTTP ports have no TLS."""

    def __init__(self, count, directory, security=None):
        super().__init__(count, directory)
        self.security = security or Security(directory / "keys")
        for node in self.nodes:
            node.settings |= self.security.node_settings(node.id, node.bootstrap, peers=True)
