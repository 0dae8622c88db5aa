"""The algorithms of keys and signatures that Java's defaults admit. Extensions and chains are tested in `env/tls/path_tests.rs`."""

import os
import socket
import ssl
from types import SimpleNamespace

import pytest
from broker import Broker, norn
from bucket import Bucket
from certificates import openssl, write_private
from cluster import free_port
from tiered import TieredCluster
from tls_clients import API_VERSIONS, answer

TLS12, TLS13 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
P256 = ("ec", "-pkeyopt", "ec_paramgen_curve:P-256")
KEYS = {
    "p521": ("ec", "-pkeyopt", "ec_paramgen_curve:P-521"),
    "ed25519": ("ed25519",),
    "ed448": ("ed448",),
    "rsa1024": ("rsa:1024",),
    "pss": ("rsa-pss", "-pkeyopt", "rsa_keygen_bits:1024", "-pkeyopt", "rsa_pss_keygen_md:sha384", "-pkeyopt", "rsa_pss_keygen_saltlen:48",
            "-pkeyopt", "rsa_pss_keygen_mgf1_md:sha384"),
}


def make(directory, name, key, issuer=None, *options, host="127.0.0.1"):
    """Each certificate has CA:TRUE, as by default with `openssl req -x509`. Its file also has the key and the issuers."""
    path = directory / f"{name}.pem"
    text = openssl("req", "-x509", "-config", os.devnull, "-noenc", "-newkey", *key, "-keyout", "-", "-subj", f"/CN={name}",
                   "-addext", "basicConstraints=critical,CA:TRUE", "-addext", f"subjectAltName=IP:{host}",
                   *(("-CA", issuer) if issuer else ()), *options)
    return write_private(path, text + (certificates(issuer) if issuer else ""))


def certificates(path):
    text = path.read_text()
    return text[text.index("-----BEGIN CERTIFICATE"):]


def context(side, own, trusted, version):
    made = ssl.SSLContext(side)
    made.set_ciphers("ALL:@SECLEVEL=0")
    made.minimum_version = made.maximum_version = version
    made.load_cert_chain(own)
    made.load_verify_locations(trusted)
    return made


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A node with a listener for each kind of key. Each certificate is from an intermediate CA with the same kind."""
    directory = tmp_path_factory.mktemp("kinds")
    root = make(directory, "root", P256)
    holders = {kind: make(directory, kind, key, make(directory, f"{kind}-ca", key, root)) for kind, key in KEYS.items()}
    ports = {kind: free_port() for kind in KEYS}
    trusted = write_private(directory / "trusted.pem", certificates(root))
    node = Broker(directory)
    node.settings |= {
        "listeners": ",".join([f"PLAINTEXT://{node.bootstrap}", *(f"{kind.upper()}://127.0.0.1:{port}" for kind, port in ports.items())]),
        "listener.security.protocol.map": ",".join(["PLAINTEXT:PLAINTEXT", *(f"{kind.upper()}:SSL" for kind in KEYS)]),
        "ssl.truststore.location": trusted,
        "ssl.client.auth": "required",
        **{f"listener.name.{kind}.ssl.keystore.location": holder for kind, holder in holders.items()},
    }
    with node:
        yield SimpleNamespace(directory=directory, root=root, trusted=trusted, holders=holders, ports=ports, node=node)


def is_served(site, own, listener="ed25519", version=TLS13):
    client = context(ssl.PROTOCOL_TLS_CLIENT, own, site.trusted, version)
    with socket.create_connection(("127.0.0.1", site.ports[listener]), 30) as plain:
        return len(answer(client.wrap_socket(plain, server_hostname="127.0.0.1"), API_VERSIONS)) == 4


@pytest.mark.parametrize(("kind", "version"), [(kind, version) for kind in KEYS for version in (TLS12, TLS13) if (kind, version) != ("pss", TLS12)])
def test_a_node_and_its_clients_may_have_the_key(site, kind, version):
    # Some builds of OpenSSL do not offer Ed448, and Python cannot enable it.
    if kind != "ed448":
        assert is_served(site, site.holders[kind], kind, version)

    config = write_private(site.directory / "client.properties", f"""
        security.protocol=SSL
        ssl.enabled.protocols={version.name.replace("_", ".")}
        ssl.keystore.location={site.holders[kind]}
        ssl.truststore.location={site.trusted}
    """)
    ended = norn("topic", "list", "-b", f"127.0.0.1:{site.ports[kind]}", "--command-config", config)
    assert ended.returncode == 0, ended.stderr


@pytest.mark.parametrize("options", [("-sha224",), ("-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:max")])
def test_a_certificate_may_have_the_signature(site, options):
    assert is_served(site, make(site.directory, "signed", P256, site.holders["rsa1024"], *options))


@pytest.mark.parametrize(("issuer_key", "options", "cause"), [
    (P256, ("-sha1",), 'that of "weak" is ecdsa-with-SHA1'),
    (("rsa:1024",), ("-md5",), 'that of "weak" is md5WithRSAEncryption'),
    (("rsa:1024",), ("-sha1", "-sigopt", "rsa_padding_mode:pss"), 'that of "weak" is rsassaPss'),
    (("rsa:1016",), (), 'that of "issuer" is RSA with 1016 bits'),
    (("ec", "-pkeyopt", "ec_paramgen_curve:P-192"), (), 'that of "issuer" is ECDSA on prime192v1'),
])
def test_a_broken_algorithm_is_refused_with_its_cause(site, issuer_key, options, cause):
    weak = make(site.directory, "weak", P256, make(site.directory, "issuer", issuer_key, site.root), *options)
    assert not is_served(site, weak)
    site.node.wait_for_log(cause)


def test_an_object_store_is_verified_by_the_same_rules(site, tmp_path):
    tls = context(ssl.PROTOCOL_TLS_SERVER, make(tmp_path, "foreign", P256), site.trusted, TLS12)
    create = ("topic", "create", "t", "--config", "remote.storage.enable=true")
    with Bucket(tls) as bucket, TieredCluster(1, tmp_path, bucket, **{"rsm.config.ssl.ca.location": site.trusted}) as cluster:
        for own, cause in [
            (make(tmp_path, "weak", P256, site.root, "-sha1"), "SHA-1"),
            (make(tmp_path, "foreign", P256), "unknown authority"),
            (make(tmp_path, "other", P256, site.root, host="127.0.0.2"), "host of rsm.config.endpoint"),
        ]:
            tls.load_cert_chain(own)
            assert cause in cluster.cli.failed(*create)

        tls.load_cert_chain(site.holders["p521"])
        cluster.cli.done(*create)
        cluster.upload("t", "tiered")
