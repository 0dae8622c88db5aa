#!/usr/bin/env python3
"""Three brokers on this machine with TLS on all ports, logins and ACLs. Their keys and passwords are generated."""

import argparse
import secrets
import signal
import ssl
import time
import urllib.request
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from certificates import Authority, Identity, write_private
from cluster import BINARY, ROOT, START_SECONDS, Cluster, Node
from logins import PLAIN_MODULE, Login, jaas, write_properties

ADMIN = "admin"
MECHANISMS = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
# The certificates of all nodes have one subject, so that each admits the others as peers.
NODE_SUBJECT = "/CN=norn-node"


class Security:
    """The CA and the first user of a cluster, kept in `directory`, and the settings that go with them.

    `protocol` is that of the client listener. The super user is `admin`: the first SCRAM user, or with SSL the certificate CN=admin.
    """

    def __init__(self, directory: Path, protocol: str = "SASL_SSL", *, authorizer: bool = True,
                 plain_users: Mapping[str, str] | None = None) -> None:
        self.directory, self.protocol, self.authorizer = directory.resolve(), protocol, authorizer
        self.plain_users = dict(plain_users or {})
        self.ca = Authority(self.directory)
        password = self.directory / "admin.password"
        if not password.exists():
            write_private(password, secrets.token_hex(16))
        self.password = password.read_text()
        self.admin_identity = self.ca.issue(ADMIN)
        self.admin = self.login(ADMIN, self.password) if self.has_sasl else self.certified(self.admin_identity)
        self.admin_config = self.admin.write(self.directory / "admin.properties")

    @property
    def has_sasl(self) -> bool:
        return self.protocol.startswith("SASL_")

    @property
    def has_tls(self) -> bool:
        return self.protocol.endswith("SSL")

    def login(self, user: str, password: str, mechanism: str = "SCRAM-SHA-256") -> Login:
        return Login(self.ca.certificate if self.has_tls else None, None, user, password, mechanism)

    def certified(self, identity: Identity) -> Login:
        """A client that is known by its certificate."""
        return Login(self.ca.certificate, identity) if self.has_tls else Login()

    def node_identity(self, node_id: int) -> Identity:
        """Issues a new certificate for a node, in place of its last one."""
        return self.ca.issue(f"node-{node_id}", subject=NODE_SUBJECT)

    def node_settings(self, node_id: int, address: str, *, peers: bool = False, http: bool = False) -> dict[str, str]:
        """The settings of a node whose client listener is at `address`. `peers` and `http` secure those ports too."""
        keystore, ca = str(self.node_identity(node_id).keystore), str(self.ca.certificate)
        stores = {"ssl.keystore.type": "PEM", "ssl.keystore.location": keystore,
                  "ssl.truststore.type": "PEM", "ssl.truststore.location": ca}
        settings = {"listeners": f"{self.protocol}://{address}", "inter.broker.listener.name": self.protocol}
        if self.has_tls or peers:
            settings |= stores
        if self.protocol == "SSL":
            settings["ssl.client.auth"] = "required"
        if self.has_sasl:
            settings |= {"sasl.enabled.mechanisms": ",".join(MECHANISMS),
                         "sasl.bootstrap.user": ADMIN, "sasl.bootstrap.password": self.password}
        if self.plain_users:
            users = {f"user_{name}": password for name, password in self.plain_users.items()}
            settings[f"listener.name.{self.protocol.lower()}.plain.sasl.jaas.config"] = jaas(PLAIN_MODULE, users)
        if self.authorizer:
            settings |= {"authorizer.class.name": AUTHORIZER, "super.users": f"User:{ADMIN};{self.admin_identity.principal}"}
        if peers:
            settings |= {"controller.listener.names": "CONTROLLER", "peer.principals": f"User:{NODE_SUBJECT[1:]}",
                         "listener.security.protocol.map": f"{self.protocol}:{self.protocol},CONTROLLER:SSL"}
        if http:
            settings |= {f"http.{name}": value for name, value in stores.items()} | {"http.ssl.client.auth": "required"}
        return settings

    def https_get(self, address: str, path: str, *, anonymous: bool = False) -> str:
        """The text at a node's secured HTTP port, read with the admin's certificate."""
        context = ssl.create_default_context(cafile=self.ca.certificate)
        if not anonymous:
            context.load_cert_chain(self.admin_identity.keystore)
        with urllib.request.urlopen(f"https://{address}{path}", timeout=START_SECONDS, context=context) as response:
            return response.read().decode()


class SecuredNode(Node):
    """Its `properties` are written to a file at each start, since other users can read a command line."""

    def __init__(self, node_id: int, voters: str, data: Path, security: Security) -> None:
        super().__init__(node_id, voters, data)
        self.security = security
        self.settings = []
        self.properties = security.node_settings(node_id, self.address, peers=True, http=True)

    def start(self) -> None:
        self.data.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.arguments = ["--config", str(write_properties(self.data / "server.properties", self.properties))]
        super().start()

    def metrics_page(self) -> str:
        return self.security.https_get(str(self.http), "/metrics")


class SecuredCluster(Cluster):
    """All nodes, with their keys in DATA/keys."""

    def __init__(self, count: int, data: Path) -> None:
        super().__init__(count, data)
        self.security = Security(data / "keys")
        self.nodes: list[Any] = [SecuredNode(node.id, self.voters, data, self.security) for node in self.nodes]


def print_settings(cluster: SecuredCluster) -> None:
    """Writes the admin's settings for both families of clients, and says how to use them."""
    security, bootstrap = cluster.security, {"bootstrap.servers": cluster.bootstrap}
    # The certificate is for the HTTP ports.
    java = replace(security.admin, identity=security.admin_identity).write(security.admin_config, bootstrap)
    librdkafka = write_properties(security.directory / "admin.librdkafka", {**bootstrap, **security.admin.librdkafka()})
    print(f"The settings of the super user {ADMIN}, for Java clients, Kafka's tools and norn, are in {java}:")
    print("".join(f"  {line}\n" for line in java.read_text().replace(security.password, "...").splitlines()), end="")
    print(f"Its password is in that file, and in {security.directory / 'admin.password'}. For example:")
    print(f"  {BINARY} topic list --command-config {java}")
    print(f"  kcat -F {librdkafka} -L")
    print(f"  curl --cacert {security.ca.certificate} --cert {security.admin_identity.keystore} https://{cluster.nodes[0].http}/metrics")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--data", type=Path, default=ROOT / "norn-cluster/secured", help="where the nodes keep their keys, data and logs")
    options = parser.parse_args()
    if not BINARY.exists():
        raise SystemExit(f"{BINARY} is missing: make build")
    # In the background of a script, Python ignores SIGINT.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    began = time.monotonic()
    cluster = SecuredCluster(options.nodes, options.data)
    try:
        cluster.start()
        print(f"{options.nodes} secured nodes are ready after {time.monotonic() - began:.1f} s, with their data and logs in {options.data}")
        for node in cluster.nodes:
            print(f"  node {node.id}  {node.address}  pid {node.process.pid}")
        print(f"bootstrap.servers={cluster.bootstrap}")
        print_settings(cluster)
        print("Ctrl-C stops them all; kill -9 of one process shows a failover.", flush=True)
        signal.pause()
    except KeyboardInterrupt:
        print("\nstopping")
    finally:
        cluster.__exit__()


if __name__ == "__main__":
    main()
