"""How a client reaches a secured listener, in the settings of each kind of client."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from certificates import Identity, write_private

PLAIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"


def jaas(module: str, options: Mapping[str, str]) -> str:
    """A value for `sasl.jaas.config`."""
    quoted = {name: value.replace("\\", "\\\\").replace('"', '\\"') for name, value in options.items()}
    return " ".join([module, "required", *(f'{name}="{value}"' for name, value in quoted.items())]) + ";"


def write_properties(path: Path, settings: Mapping[str, str]) -> Path:
    """Writes a Java properties file that only its owner can read."""
    escaped = {name: value.replace("\\", "\\\\").replace("\n", "\\n") for name, value in settings.items()}
    return write_private(path, "".join(f"{name}={value}\n" for name, value in escaped.items()))


@dataclass(frozen=True)
class Login:
    """With `ca` the client uses TLS, with `identity` also a certificate of its own, and with `user` SASL."""

    ca: Path | None = None
    identity: Identity | None = None
    user: str | None = None
    password: str = ""
    mechanism: str = "SCRAM-SHA-256"

    @property
    def protocol(self) -> str:
        return ("SASL_" if self.user else "") + ("SSL" if self.ca else "PLAINTEXT")

    def librdkafka(self) -> dict[str, Any]:
        """For confluent-kafka, and for a file that `kcat -F` reads."""
        settings = {"security.protocol": self.protocol}
        if self.ca:
            settings["ssl.ca.location"] = str(self.ca)
        if self.identity:
            settings |= {"ssl.certificate.location": str(self.identity.certificate), "ssl.key.location": str(self.identity.key)}
        if self.user:
            settings |= {"sasl.mechanism": self.mechanism, "sasl.username": self.user, "sasl.password": self.password}
        return settings

    def kafka_python(self) -> dict[str, Any]:
        """Keyword arguments for kafka-python's clients."""
        settings = {"security_protocol": self.protocol}
        if self.ca:
            settings["ssl_cafile"] = str(self.ca)
        if self.identity:
            settings |= {"ssl_certfile": str(self.identity.certificate), "ssl_keyfile": str(self.identity.key)}
        if self.user:
            settings |= {"sasl_mechanism": self.mechanism, "sasl_plain_username": self.user, "sasl_plain_password": self.password}
        return settings

    def java(self) -> dict[str, str]:
        """For Java's clients, Kafka's tools and `norn --command-config`."""
        settings = {"security.protocol": self.protocol}
        if self.ca:
            settings |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": str(self.ca)}
        if self.identity:
            settings |= {"ssl.keystore.type": "PEM", "ssl.keystore.location": str(self.identity.keystore)}
        if self.user:
            module = PLAIN_MODULE if self.mechanism == "PLAIN" else SCRAM_MODULE
            config = jaas(module, {"username": self.user, "password": self.password})
            settings |= {"sasl.mechanism": self.mechanism, "sasl.jaas.config": config}
        return settings

    def write(self, path: Path, more: Mapping[str, str] | None = None) -> Path:
        """Writes the settings of `java` and `more` as a file for `--command-config`."""
        return write_properties(path, {**self.java(), **(more or {})})
