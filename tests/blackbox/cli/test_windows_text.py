"""Files and streams as Windows saves them: with a byte order mark, with CRLF, and in UTF-16."""

import subprocess

import pytest
from broker import NORN, Broker, norn
from certificates import Authority
from commands import Commands
from logins import PLAIN_MODULE, Login, jaas
from oauth_provider import AUDIENCE, ISSUER, Key, jwks
from profiles import AUTO_CREATE
from secured_broker import SecuredBroker


def saved(text, encoding="utf-8"):
    return ("\ufeff" + text.replace("\n", "\r\n")).encode(encoding)


def run(*arguments, given):
    return subprocess.run([NORN, *arguments], input=given, capture_output=True, timeout=120)


@pytest.fixture
def cli(tmp_path):
    with Broker(tmp_path / "node", **AUTO_CREATE) as broker:
        yield Commands(broker.bootstrap)


RECORDS = {
    "text": (saved("alice:7\nbob:\n"), ["-K", ":", "--tombstones"], [(b"alice", b"7"), (b"bob", None)]),
    "json": (saved('{"key":"alice","value":"7\\r"}\n\n{"key":"bob","value":null}\n'), ["--json"], [(b"alice", b"7\r"), (b"bob", None)]),
    "blank-lines": (saved("a\t1\n\t\n \n\n"), ["-K", "\t"], [(b"a", b"1"), (b"", b"")]),
    "several-files": (saved("a\rb\n") + saved("c\n") + saved(""), [], [(None, b"a\rb"), (None, b"c")]),
    "raw": (saved("alice:7\nbob:\n"), ["-K", ":", "--tombstones", "--raw"], [(b"\xef\xbb\xbfalice", b"7\r"), (b"bob", b"\r")]),
    "binary": (b"\xff\xfe\0\n\r", ["--raw"], [(None, b"\xff\xfe\0"), (None, b"\r")]),
}


@pytest.mark.parametrize("topic", RECORDS)
def test_records_lose_marks_and_carriage_returns_unless_they_are_raw(cli, topic):
    given, flags, records = RECORDS[topic]
    ended = run("topic", "produce", topic, *flags, *cli.flags, given=given)
    assert ended.returncode == 0, ended.stderr
    assert [(message.key(), message.value()) for message in cli.read(topic)] == records


def test_records_in_utf_16_are_refused_with_advice(cli):
    ended = run("topic", "produce", "wide", *cli.flags, given=saved("a\nb\n", "utf-16-le"))
    assert ended.returncode == 1 and b"iconv -f UTF-16" in ended.stderr and cli.read("wide") == []


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le"])
def test_each_file_of_a_secured_node_and_its_commands_is_read(tmp_path, encoding):
    def file(name, text):
        (tmp_path / name).write_bytes(saved(text.rstrip() + "\n", encoding))
        return tmp_path / name

    def properties(name, settings):
        return file(name, "".join(f"{name}=\\\n  {value}\n" for name, value in settings.items()))

    node, authority, key = SecuredBroker(tmp_path), Authority(tmp_path / "own"), Key(tmp_path, "ES256")
    identity, ca = authority.issue("node"), file("ca", authority.certificate.read_text())
    password = file("password", "sécret")
    node.settings, node.env = {}, {"NORN_CONFIG": properties("server.properties", {
        "listeners": f"SASL_SSL://{node.bootstrap}", "http.port": -1, "log.dirs": tmp_path / "data",
        "ssl.keystore.location": file("store", identity.keystore.read_text()), "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "config.providers": "dir", "config.providers.dir.class": "org.apache.kafka.common.config.provider.DirectoryConfigProvider",
        "sasl.bootstrap.user": "first", "sasl.bootstrap.password": f"${{dir:{tmp_path}:password}}",
        "sasl.jaas.file": file("jaas", f"KafkaServer {{\n// users\n{jaas(PLAIN_MODULE, {'user_listed': 'sécret'})}\n}};"),
        "sasl.oauthbearer.jwks.endpoint.url": file("jwks", jwks([key])).as_uri(),
        "sasl.oauthbearer.expected.issuer": ISSUER, "sasl.oauthbearer.expected.audience": AUDIENCE,
    })}

    def flags(user):
        return "-b", node.bootstrap, "--command-config", properties("client", Login(ca, None, user, "sécret", "PLAIN").java())

    with node:
        for user, source in (("filed", ["--password-file", password]), ("piped", ["--password-stdin"])):
            ended = run("user", "set", user, *source, *flags("first"), given=password.read_bytes())
            assert ended.returncode == 0, ended.stderr
        assert [norn("topic", "list", *flags(user)).stderr for user in ("listed", "filed", "piped")] == [""] * 3
        with_token = properties("client", {
            "security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER",
            "sasl.oauthbearer.token.endpoint.url": file("token", key.token()).as_uri(),
            "ssl.key.location": file("key", identity.key.read_text()),
            "ssl.certificate.location": file("certificate", identity.certificate.read_text()),
        })
        ended = norn("topic", "list", "-b", node.bootstrap, "--command-config", with_token, env={"SSL_CERT_FILE": ca})
        assert ended.returncode == 0, ended.stderr
