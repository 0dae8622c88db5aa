"""A single secured node for tests."""

import re
from pathlib import Path

from broker import Broker, norn
from confluent_kafka.admin import AdminClient
from secured import Security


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
        self.security = Security(Path(directory) / "keys", protocol, authorizer=authorizer, plain_users=plain_users)
        self.settings |= self.security.node_settings(1, self.bootstrap, http=https)
        self.settings |= {name.replace("__", "."): str(value) for name, value in settings.items()}

    def answers(self, within=2):
        """Whether the node has printed its address, which works with each protocol and leaves no failed handshake in its log."""
        return re.search(r"^kafka \S+$", self.log(), re.MULTILINE) is not None

    def librdkafka(self, login=None):
        """The settings of a confluent-kafka client, by default the super user's."""
        return {"bootstrap.servers": self.bootstrap, "log_level": 0, **(login or self.security.admin).librdkafka()}

    def admin(self, login=None):
        return AdminClient(self.librdkafka(login))

    def norn(self, *arguments, config=None, **options):
        """Runs a command of the binary against this node, as the super user unless `config` names another file."""
        return norn(*arguments, "-b", self.bootstrap, "--command-config", config or self.security.admin_config, **options)
