"""Stores as `openssl` and `keytool` write them, subjects as Java prints them, and secrets in settings."""

import socket
import ssl
import subprocess

import pytest
from broker import Broker, norn
from certificates import RSA_KEY, Authority, openssl
from cluster import free_port
from confluent_kafka import KafkaException
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from secured_broker import SecuredBroker

STORE_PASSWORD, KEY_PASSWORD = "St0re-secret", "K3y-secret"
API_VERSIONS = bytes.fromhex("0000000a" "0012" "0000" "00000001" "ffff")
PROVIDER = "org.apache.kafka.common.config.provider.{}ConfigProvider"


def keytool(*arguments, given=None):
    command = ["keytool", "-J-XX:TieredStopAtLevel=1", "-J-Xmx64m", *arguments]
    done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


class Stores:
    """Writes stores of one authority. Each method returns settings without a prefix."""

    def __init__(self, directory):
        self.directory, self.ca = directory, Authority(directory)
        self.rsa, self.ec, self.client = self.ca.issue("rsa", algorithm=RSA_KEY), self.ca.issue("ec"), self.ca.issue("client")

    def file(self, name, content):
        (self.directory / name).write_bytes(content.encode())
        return self.directory / name

    def pem(self, name, identity, *command):
        key = openssl(*command, "-in", identity.key, "-passout", f"pass:{KEY_PASSWORD}")
        path = self.file(f"{name}.store", identity.certificate.read_text() + key)
        return {"ssl.keystore.type": "PEM", "ssl.keystore.location": path, "ssl.key.password": KEY_PASSWORD}

    def pkcs12(self, name, *options, password=STORE_PASSWORD):
        keys, trust = self.directory / f"{name}.p12", self.directory / f"{name}-trust.p12"
        export = ("pkcs12", "-export", *options, "-passout", f"pass:{password}")
        openssl(*export, "-in", self.rsa.keystore, "-certfile", self.ca.certificate, "-out", keys)
        openssl(*export, "-nokeys", "-in", self.ca.certificate, "-out", trust)
        return {"ssl.keystore.location": keys, "ssl.keystore.password": password,
                "ssl.truststore.location": trust, "ssl.truststore.password": password}

    def of_openssl(self):
        exported = openssl("pkcs12", "-in", self.ec.pkcs12("secret"), "-passin", "pass:secret", "-nodes")
        return {
            "pkcs1": self.pem("pkcs1", self.rsa, "rsa", "-traditional"),
            "sec1": self.pem("sec1", self.ec, "ec"),
            "aes": self.pem("aes", self.ec, "pkcs8", "-topk8"),
            "des": self.pem("des", self.rsa, "pkcs8", "-topk8", "-v2", "des3"),
            "pbe": self.pem("pbe", self.rsa, "pkcs8", "-topk8", "-v1", "PBE-SHA1-3DES"),
            "edwards": {"ssl.keystore.location": self.ca.issue("edwards", algorithm=("-algorithm", "ED25519")).keystore},
            "windows": {"ssl.keystore.location": self.file("windows.pem", "\ufeff" + exported.replace("\n", "\r\n"))},
            "inline": {"ssl.keystore.type": "PEM", "ssl.keystore.key": self.ec.key.read_text().replace("\n", " "),
                       "ssl.keystore.certificate.chain": self.ec.certificate.read_text().replace("\n", " "),
                       "ssl.truststore.type": "PEM", "ssl.truststore.certificates": self.ca.certificate.read_text()},
            "modern": self.pkcs12("modern"),
            "legacy": self.pkcs12("legacy", "-legacy"),
            "parts": self.pkcs12("parts", "-nomac", "-certpbe", "NONE", password=KEY_PASSWORD)
            | {"ssl.keystore.password": STORE_PASSWORD, "ssl.key.password": KEY_PASSWORD},
            "open": self.pkcs12("open", password=""),
        }

    def of_keytool(self):
        """By the steps in Kafka's manual. Java writes a key on an elliptic curve without its public part."""
        jks, p12, trust_jks, trust_p12 = (self.directory / name for name in ("keys.jks", "keys.p12", "trust.jks", "trust.p12"))
        store = ("-keystore", jks, "-storetype", "JKS", "-storepass", STORE_PASSWORD, "-keypass", KEY_PASSWORD)
        authority = ("-importcert", "-noprompt", "-alias", "CARoot", "-file", self.ca.certificate)
        keytool("-genkeypair", *store, "-alias", "node", "-keyalg", "EC", "-dname", "CN=node")
        request = keytool("-certreq", *store, "-alias", "node", "-ext", "SAN=IP:127.0.0.1")
        signed = openssl("x509", "-req", "-CA", self.ca.certificate, "-CAkey", self.ca.key, "-copy_extensions", "copy", given=request)
        keytool(*authority, *store)
        keytool("-importcert", *store, "-alias", "node", given=signed)
        keytool("-importkeystore", "-srckeystore", jks, "-srcstorepass", STORE_PASSWORD, "-srcalias", "node", "-srckeypass", KEY_PASSWORD,
                "-destkeystore", p12, "-deststoretype", "PKCS12", "-deststorepass", STORE_PASSWORD)
        for path, kind in ((trust_jks, "JKS"), (trust_p12, "PKCS12")):
            keytool(*authority, "-keystore", path, "-storetype", kind, "-storepass", STORE_PASSWORD)
        return {
            "jks": {"ssl.keystore.location": jks, "ssl.keystore.password": STORE_PASSWORD, "ssl.key.password": KEY_PASSWORD,
                    "ssl.truststore.location": trust_jks},
            "java": {"ssl.keystore.location": p12, "ssl.keystore.password": STORE_PASSWORD,
                     "ssl.truststore.location": trust_p12, "ssl.truststore.password": STORE_PASSWORD},
        }


@pytest.fixture(scope="module")
def stores(module_path):
    stores = Stores(module_path)
    stores.kinds = stores.of_openssl() | stores.of_keytool()
    return stores


def test_each_kind_of_store_serves_a_listener_with_client_certificates(stores, tmp_path):
    node, ports = Broker(tmp_path), {name: free_port() for name in stores.kinds}
    node.settings["listeners"] += "".join(f",{name.upper()}://127.0.0.1:{port}" for name, port in ports.items())
    node.settings["listener.security.protocol.map"] = "PLAINTEXT:PLAINTEXT" + "".join(f",{name.upper()}:SSL" for name in ports)
    node.settings["ssl.client.auth"] = "required"
    for name, settings in stores.kinds.items():
        has_trust = any(setting.startswith("ssl.truststore") for setting in settings)
        settings = settings if has_trust else {**settings, "ssl.truststore.location": stores.ca.certificate}
        node.settings |= {f"listener.name.{name}.{setting}": value for setting, value in settings.items()}
    context = ssl.create_default_context(cafile=stores.ca.certificate)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(stores.client.keystore)
    with node:
        for name, port in ports.items():
            with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 30), server_hostname="127.0.0.1") as connection:
                connection.sendall(API_VERSIONS)
                assert len(connection.recv(4)) == 4, name
        assert STORE_PASSWORD not in node.log() and KEY_PASSWORD not in node.log()


@pytest.mark.parametrize(("kind", "changes", "cause"), [
    ("modern", {"ssl.keystore.password": "Wr0ng-secret"}, "wrong password for the store"),
    ("legacy", {"ssl.keystore.password": ""}, "needs a password"),
    ("parts", {"ssl.key.password": "Wr0ng-secret"}, "wrong password for its key"),
    ("aes", {"ssl.key.password": "Wr0ng-secret"}, "wrong password for its key"),
    ("pbe", {"ssl.key.password": "Wr0ng-secret"}, "wrong password for its key"),
    ("java", {"ssl.keystore.location": "trust.p12"}, "no private key"),
    ("jks", {"ssl.keystore.location": "trust.jks"}, "no private key"),
    ("java", {"ssl.keystore.location": "missing.p12"}, "No such file"),
])
def test_a_store_that_cannot_be_used_fails_the_start_with_its_file_and_the_cause(stores, tmp_path, kind, changes, cause):
    settings = stores.kinds[kind] | changes | {"listeners": "SSL://127.0.0.1:0", "http.port": -1, "log.dirs": tmp_path}
    path = settings["ssl.keystore.location"] = stores.directory / settings["ssl.keystore.location"]
    ended = norn("serve", *(f"--set={name}={value}" for name, value in settings.items()))
    assert ended.returncode != 0 and f"{path}: " in ended.stderr and cause in ended.stderr, ended.stderr
    assert "-secret" not in ended.stdout + ended.stderr


def test_principals_are_subjects_as_java_prints_them_unless_a_rule_maps_them(tmp_path):
    users = "User:1.2.840.113549.1.9.1=#1603614062,CN=Jörg \\+ Co,O=A\\, B,C=DE;User:duke"
    rules = "RULE:^CN=(.*?),OU=Services$/$1/L, RULE:^CN=.*,OU=Guests$/guest/, DEFAULT"
    with SecuredBroker(tmp_path, "SSL", super__users=users, ssl__principal__mapping__rules=rules) as node:
        def create(topic, subject):
            admin = node.admin(node.security.certified(node.security.ca.issue(topic, subject=subject)))
            admin.create_topics([NewTopic(topic)])[topic].result(60)

        create("printed", "/C=DE/O=A, B/CN=Jörg \\+ Co/emailAddress=a@b")
        create("mapped", "/OU=Services/CN=Duke")
        with pytest.raises(KafkaException, match="AUTHORIZATION_FAILED"):
            create("denied", "/OU=Guests/CN=duke")


def test_providers_supply_secrets_that_nothing_shows(tmp_path):
    node = SecuredBroker(tmp_path, "SSL", env={"NORN_STORE_SECRET": STORE_PASSWORD})
    (tmp_path / "secrets.properties").write_text(f"key={KEY_PASSWORD}\n")
    (tmp_path / "location").write_text(f"{node.security.node_identity(1).pkcs12(STORE_PASSWORD)}\n")
    classes = {"file": "File", "dir": "Directory", "env": "EnvVar"}
    node.settings |= {f"config.providers.{name}.class": PROVIDER.format(kind) for name, kind in classes.items()}
    node.settings |= {"config.providers": ",".join(classes), "ssl.keystore.location": f"${{dir:{tmp_path}:location}}",
                      "listener.name.ssl.ssl.keystore.password": "${env:NORN_STORE_SECRET}",
                      "ssl.key.password": f"${{file:{tmp_path}/secrets.properties:key}}"}
    with node:
        admin, resource = node.admin(), ConfigResource("broker", "1")
        described = admin.describe_configs([resource])[resource].result(60)
        assert described["ssl.keystore.location"].value.endswith(".p12")
        assert described["ssl.key.password"].is_sensitive and described["ssl.key.password"].value is None
        shown = [str(one.value) for entry in described.values() for one in (entry, *entry.synonyms.values())]
        for name in ("ssl.key.password", "listener.name.ssl.ssl.keystore.password", "delegation.token.secret.key"):
            entry = ConfigEntry(name, "N3w-secret", incremental_operation=AlterConfigOpType.SET)
            (change,) = admin.incremental_alter_configs([ConfigResource("broker", "1", incremental_configs=[entry])]).values()
            with pytest.raises(KafkaException, match=name) as refused:
                change.result(60)
            shown.append(str(refused.value))
        assert node.stop() == 0
    stored = b"".join(path.read_bytes() for path in (tmp_path / "data").rglob("*") if path.is_file() and "metadata" in str(path))
    assert stored and b"-secret" not in stored
    assert "-secret" not in "".join(shown) + node.log()


def test_a_key_whose_lines_are_not_continued_is_not_printed(stores, tmp_path):
    key = stores.ec.key.read_text()
    ended = norn("serve", "--config", stores.file("server.properties", f"log.dirs={tmp_path}\nssl.keystore.key={key}"))
    assert ended.returncode == 2 and "server.properties:3: this line follows ssl.keystore.key" in ended.stderr
    assert not [line for line in key.splitlines()[1:-2] if line[:20] in ended.stderr]
