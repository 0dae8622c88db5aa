"""`--command-config`, and the commands for users, ACLs and quotas."""

import base64
import json
import os
import pty
import re
import shlex
import signal
import subprocess
import sys
import termios
from dataclasses import replace
from subprocess import PIPE

import pytest
from broker import NORN, ROOT, free_port, norn, partitions_of
from certificates import Authority, openssl, write_private
from commands import Commands, lines, numbers, wait_for_lines
from confluent_kafka import Producer
from confluent_kafka.admin import AclBindingFilter, AclOperation, AclPermissionType, ResourcePatternType, ResourceType
from logins import Login, jaas, write_properties
from oauth_provider import AUDIENCE, ISSUER, Key, jwks, token_endpoint
from profiles import AUTO_CREATE
from secured_broker import SecuredBroker
from waiting import wait_for

OAUTH = "org.apache.kafka.common.security.oauthbearer"
SESSION_MS = 3000


@pytest.fixture
def node(tmp_path):
    """A node with a listener for each protocol, whose sessions are short on that for SASL_PLAINTEXT."""
    directory = tmp_path / "node"
    node = SecuredBroker(directory, **AUTO_CREATE)
    node.key = Key(directory, "ES256")
    node.addresses = {"SASL_SSL": node.bootstrap} | {name: f"127.0.0.1:{free_port()}" for name in ("SSL", "SASL_PLAINTEXT", "PLAINTEXT")}
    node.settings |= {
        "listeners": ",".join(f"{name}://{address}" for name, address in node.addresses.items()),
        "listener.name.ssl.ssl.client.auth": "required",
        "listener.name.sasl_plaintext.connections.max.reauth.ms": SESSION_MS,
        "listener.name.sasl_plaintext.sasl.enabled.mechanisms": "SCRAM-SHA-256,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": f"file:{write_private(directory / 'jwks', jwks([node.key]))}",
        "sasl.oauthbearer.expected.issuer": ISSUER, "sasl.oauthbearer.expected.audience": AUDIENCE,
        "connection.failed.authentication.delay.ms": 0,
    }
    with node:
        yield node


@pytest.fixture
def cli(node):
    return Commands(node.bootstrap, "--command-config", node.security.admin_config, **node.security.admin.librdkafka())


@pytest.fixture
def attempt(node, tmp_path):
    """Runs a command that only super users may, with these properties, at a listener."""
    def run(listener, properties):
        return norn("user", "list", "-b", node.addresses[listener], "--command-config", write_properties(tmp_path / "client", properties))

    return run


def as_user(node, cli, name, listener="SASL_SSL"):
    cli.done("user", "set", name, "--password-stdin", input="secret\n")
    login = node.security.login(name, "secret") if listener == "SASL_SSL" else Login(user=name, password="secret")
    return Commands(node.addresses[listener], "--command-config", login.write(node.directory / name), **login.librdkafka())


def can_log_in(node, login):
    """Whether librdkafka logs in."""
    errors = []
    admin = Commands(node.bootstrap, error_cb=errors.append, **login.librdkafka()).admin
    future = admin.describe_cluster(request_timeout=60)
    wait_for(lambda: admin.poll(0.01) is None or errors or future.done())
    return not errors and future.exception() is None


def stored_acls(cli, principal):
    asked = AclBindingFilter(ResourceType.ANY, None, ResourcePatternType.ANY, principal, None, AclOperation.ANY, AclPermissionType.ANY)
    acls = cli.admin.describe_acls(asked).result(60)
    return sorted(f"{a.permission_type.name} {a.operation.name} {a.restype.name} {a.resource_pattern_type.name} {a.name} {a.host}"
                  for a in acls)


def test_each_mechanism_and_store_works_with_the_names_of_java_and_librdkafka(node, attempt, tmp_path):
    security, identity = node.security, node.security.admin_identity
    certified = security.certified(identity)
    cases = [("SSL", certified.java()), ("SSL", certified.librdkafka())]
    for login in (replace(security.admin, mechanism=mechanism) for mechanism in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")):
        cases += [("SASL_SSL", login.java()), ("SASL_SSL", login.librdkafka())]
    trust_store = tmp_path / "trust.jks"
    subprocess.run(["keytool", "-J-XX:TieredStopAtLevel=1", "-importcert", "-noprompt", "-file", security.ca.certificate, "-keystore",
                    trust_store, "-storetype", "JKS", "-storepass", "changeit"], check=True, capture_output=True, timeout=120)
    encrypted = openssl("pkcs8", "-topk8", "-in", identity.key, "-passout", "stdin", given="of the key\n")
    cases += [
        ("SSL", {"security.protocol": "ssl", "ssl.truststore.location": str(trust_store), "ssl.truststore.password": "changeit",
                 "ssl.keystore.location": str(identity.pkcs12("of the store")), "ssl.keystore.password": "of the store", "acks": "all"}),
        ("SSL", {"security.protocol": "SSL", "ssl.truststore.certificates": security.ca.certificate.read_text().replace("\n", " "),
                 "ssl.keystore.key": encrypted, "ssl.key.password": "of the key", "ssl.enabled.protocols": "TLSv1.2,TLSv1.1",
                 "ssl.keystore.certificate.chain": identity.certificate.read_text()}),
        ("SASL_SSL", security.admin.librdkafka() | {
            "config.providers": "dir", "config.providers.dir.class": "org.apache.kafka.common.config.provider.DirectoryConfigProvider",
            "sasl.password": f"${{dir:{security.directory}:admin.password}}"}),
    ]
    for listener, properties in cases:
        result = attempt(listener, properties)
        assert (result.returncode, result.stderr) == (0, "") and "admin" in result.stdout, properties


def test_each_mistake_in_the_properties_is_explained(node, attempt, tmp_path):
    security, admin, other = node.security, node.security.admin, Authority(tmp_path, "other")
    for listener, properties, advice in [
        ("SASL_SSL", {}, "security.protocol=SSL or SASL_SSL"),
        ("SASL_PLAINTEXT", {}, "expects a login"),
        ("SASL_SSL", Login(admin.ca).java(), "expects a login"),
        ("PLAINTEXT", admin.java(), "TLS"),
        ("PLAINTEXT", replace(admin, ca=None).java(), "has no SASL"),
        ("PLAINTEXT", {"sasl.mechanism": "PLAIN"}, "no effect with security.protocol=PLAINTEXT: sasl.mechanism"),
        ("SASL_SSL", replace(admin, ca=other.certificate).java(), "ssl.truststore.location"),
        ("SSL", Login(admin.ca).java(), "ssl.keystore.location"),
        ("SSL", security.certified(other.issue("admin")).java(), "ssl.keystore.location"),
        ("SASL_SSL", replace(admin, password="hunter2").java(), "password is wrong"),
        ("SASL_SSL", replace(admin, password="hunter2", mechanism="PLAIN").java(), "password is wrong"),
        ("SASL_PLAINTEXT", replace(admin, ca=None, mechanism="PLAIN").java(), "SCRAM-SHA-256"),
        ("SASL_SSL", admin.java() | {"sasl.mechanism": "GSSAPI"}, "sasl.mechanism must be"),
        ("SASL_SSL", admin.java() | {"sasl.jaas.config": 'Module required username="a" password="hunter2"'}, "lacks a ;"),
        ("SASL_SSL", admin.java() | {"sasl.client.callback.handler.class": "com.example.Handler"}, "no Java classes"),
        ("SASL_SSL", admin.java() | {"ssl.truststore.location": str(tmp_path / "missing")}, str(tmp_path / "missing")),
        ("SSL", Login(admin.ca).java() | {"ssl.keystore.location": str(security.admin_identity.pkcs12("right")),
                                          "ssl.keystore.password": "hunter2"}, "password"),
    ]:
        result = attempt(listener, properties)
        assert result.returncode == 1 and advice in result.stderr, (listener, properties, result.stderr)
        assert "hunter2" not in result.stderr and security.password not in result.stderr


def test_a_token_comes_from_a_provider_or_a_file(node, attempt, tmp_path):
    def respond(headers, body):
        login = f"Basic {base64.b64encode(b'tool:right').decode()}"
        if (headers["Authorization"], body) != (login, b"grant_type=client_credentials&scope=a%20b"):
            return 401, {}
        return 200, {"access_token": node.key.token("admin")}

    def with_url(url, **properties):
        base = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.token.endpoint.url": url}
        return attempt("SASL_PLAINTEXT", base | properties)

    def of_java(secret):
        return {"sasl.login.callback.handler.class": f"{OAUTH}.OAuthBearerLoginCallbackHandler",
                "sasl.jaas.config": jaas(f"{OAUTH}.OAuthBearerLoginModule", {"clientId": "tool", "clientSecret": secret, "scope": "a b"})}

    of_librdkafka = {f"sasl.oauthbearer.{name}": value
                     for name, value in {"method": "oidc", "client.id": "tool", "client.secret": "right", "scope": "a b"}.items()}
    with token_endpoint(respond) as url:
        results = [with_url(f"{url}/token", **properties) for properties in (of_java("right"), of_librdkafka, of_java("wrong"))]
    assert [(result.returncode, result.stderr) for result in results[:2]] == [(0, "")] * 2
    assert "401" in results[2].stderr and "secret" in results[2].stderr
    assert with_url(f"file:{write_private(tmp_path / 'token', node.key.token('admin') + chr(10))}").returncode == 0
    token = node.key.token("admin", aud="another")
    refused = with_url(f"file:{write_private(tmp_path / 'token', token)}").stderr
    assert "does not accept the token" in refused and token not in refused


def test_a_provider_gets_the_audience_and_its_reason_is_shown_without_the_secret(node, attempt):
    def respond(_, body):
        if not body.endswith(b"&audience=urn%3Anorn"):
            return 403, {"error": "access_denied", "error_description": "No audience\nfor hunter2" + "." * 5000}
        return 200, {"access_token": node.key.token("admin")}

    with token_endpoint(respond) as url:
        base = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER", "sasl.oauthbearer.client.id": "tool",
                "sasl.oauthbearer.client.secret": "hunter2", "sasl.oauthbearer.token.endpoint.url": url}
        option = {"sasl.jaas.config": jaas(f"{OAUTH}.OAuthBearerLoginModule", {"audience": "urn:norn"})}
        refused, *accepted = (attempt("SASL_PLAINTEXT", base | more) for more in ({}, option, {"sasl.oauthbearer.audience": "urn:norn"}))
    assert [(result.returncode, result.stderr) for result in accepted] == [(0, "")] * 2
    assert "403 Forbidden: access_denied: No audience for (hidden)" in refused.stderr and len(refused.stderr) < 1000


def test_each_denial_names_a_grant_that_ends_it(node, cli):
    user = as_user(node, cli, "newcomer")
    for topic in ("a", "b", "c"):
        cli.create(f"guarded-{topic}")
    for command, expected in [
        ("topic produce guarded-a --transactional-id t", ["write --topic guarded-a", "write --transactional-id t"]),
        ("topic consume guarded-a -e -g 'the group'", ["read --group 'the group'", "read --topic guarded-a"]),
        ("topic produce guarded-new", ["write --topic guarded-new", "create --topic guarded-new"]),
        ("topic describe guarded-b", ["describe --topic guarded-b", "describe-configs --topic guarded-b"]),
        ("topic config guarded-b retention.ms=1000000", ["alter-configs --topic guarded-b"]),
        ("topic add-partitions guarded-b --total 2", ["alter --topic guarded-b"]),
        ("topic trim guarded-a --before end", ["delete --topic guarded-a"]),
        ("topic delete guarded-c", ["delete --topic guarded-c"]),
        ("topic create guarded-d", ["create --topic guarded-d"]),
        ("group reset-offsets other --topic guarded-a --to end", ["read --group other"]),
        ("group delete other", ["delete --group other"]),
        ("quota list", ["describe-configs --cluster"]),
        ("quota set --user nobody request_percentage=5", ["alter-configs --cluster"]),
    ]:
        granted = []
        while (result := user.run(*shlex.split(command), input="line")).returncode != 0:
            advice = re.search(r"norn acl add --allow PRINCIPAL --operation (.*)", result.stderr)
            assert advice and advice[1] not in granted, (command, result.stderr)
            granted.append(advice[1])
            cli.done("acl", "add", "--allow", "newcomer", "--operation", *shlex.split(advice[1]))
        assert sorted(granted) == sorted(expected), command
    for command in ("cluster health", "cluster describe", "node list", "acl list", "user list", "acl check x -o read -t y"):
        assert "--operation describe --cluster" in user.failed(*command.split()), command
    for command in ("cluster upgrade", "acl add --allow x -o read -t y", "acl remove --allow x", "user delete admin"):
        assert "--operation alter --cluster" in user.failed(*command.split()), command


def test_a_user_is_created_changed_and_deleted(node, cli, tmp_path):
    name, login = "a,b=c", node.security.login
    assert "created" in cli.done("user", "set", name, "--password-stdin", input="first é\n")
    assert can_log_in(node, login(name, "first é", "SCRAM-SHA-512"))
    assert node.norn("topic", "list", config=login(name, "first é").write(tmp_path / "client")).returncode == 0
    file = write_private(tmp_path / "password", "second")
    changed = cli.run("user", "set", name, "--password-file", file, "--mechanism", "scram-sha-256", "--iterations", 5000)
    assert "changed" in changed.stdout and "still works with SCRAM-SHA-512" in changed.stderr
    assert can_log_in(node, login(name, "second")) and not can_log_in(node, login(name, "first é"))
    assert [(row["mechanism"], row["iterations"]) for row in cli.json("user", "list") if row["user"] == name] == [
        ("SCRAM-SHA-256", 5000), ("SCRAM-SHA-512", 4096)]
    assert "one line" in cli.failed("user", "set", name, "--password-stdin", input="\n")
    cli.done("user", "delete", name)
    assert name not in cli.admin.describe_user_scram_credentials().result(60)
    assert "does not exist" in cli.failed("user", "delete", name)
    cli.done("user", "delete", name, "--if-exists")


def test_a_user_without_a_name_fails_the_change_and_its_dry_run(cli):
    for flags in ([], ["--dry-run"]):
        assert "empty" in cli.failed("user", "set", "", "--password-stdin", *flags, input="secret\n")


@pytest.mark.parametrize(("typed", "outcome"),
                         [([b"typed\n"] * 2, "created"), ([b"typed\n", b"other\n"], "differ"), ([b"\x04"], "entered"), ([b"\x03"], "")])
def test_a_password_is_asked_for_without_an_echo(node, cli, typed, outcome):
    ours, theirs = pty.openpty()
    # A shell's background job inherits an ignored SIGINT.
    command = ["setsid", "--wait", "--ctty", "env", "--default-signal=INT", NORN, "user", "set", "typist", *cli.flags]
    with subprocess.Popen(command, stdin=theirs, stdout=PIPE, stderr=subprocess.STDOUT, text=True) as process:
        shown = bytearray()
        os.set_blocking(ours, False)

        def read_terminal():
            assert process.poll() is None, shown
            shown.extend(os.read(ours, 1000))
            return shown

        for prompts, line in enumerate(typed, 1):
            wait_for(read_terminal, lambda text: text.count(b": ") >= prompts, ignoring=(BlockingIOError,))
            wait_for(lambda: termios.tcgetattr(ours)[3], lambda modes: not modes & termios.ECHO)
            os.write(ours, line)
        assert outcome in process.communicate(timeout=60)[0]
    assert outcome or process.returncode == -signal.SIGINT
    assert b"typed" not in shown and termios.tcgetattr(ours)[3] & termios.ECHO
    assert outcome != "created" or can_log_in(node, node.security.login("typist", "typed"))
    os.close(ours)
    os.close(theirs)


def test_acls_are_added_listed_checked_and_removed(node, cli):
    user = as_user(node, cli, "shop")
    producer = ("--allow", "shop", "--producer", "--topic", "shop.", "--transactional-id", "shop.", "--prefixed")
    assert "would add 5 ACLs" in cli.done("acl", "add", *producer, "--dry-run") and stored_acls(cli, "User:shop") == []
    cli.done("acl", "add", *producer)
    cli.done("acl", "add", "--allow", "User:shop", "--consumer", "--topic", "shop.a", "--group", "reader")
    cli.done("acl", "add", "--deny", "shop", "--host", "10.0.0.7", "--operation", "write,read", "--topic", "*")
    rest = ["ALLOW DESCRIBE TOPIC LITERAL shop.a *", "ALLOW READ GROUP LITERAL reader *", "ALLOW READ TOPIC LITERAL shop.a *",
            "DENY READ TOPIC LITERAL * 10.0.0.7", "DENY WRITE TOPIC LITERAL * 10.0.0.7"]
    assert set(stored_acls(cli, "User:shop")) - set(rest) == {
        *(f"ALLOW {operation} TOPIC PREFIXED shop. *" for operation in ("WRITE", "DESCRIBE", "CREATE")),
        *(f"ALLOW {operation} TRANSACTIONAL_ID PREFIXED shop. *" for operation in ("WRITE", "DESCRIBE"))}
    user.write("shop.a", ["allowed"])
    assert user.values("shop.a") == ["allowed"]
    for words in (("topic", "delete", "shop.a"), ("topic", "trim", "shop.a", "--before", "end"), ("acl", "add", *producer)):
        assert "not authorized" in user.failed(*words, "--dry-run")
    assert {(acl["pattern"], acl["name"]) for acl in cli.json("acl", "list", "--principal", "shop", "--topic", "shop.b")} == {
        ("PREFIXED", "shop."), ("LITERAL", "*")}
    check = ("acl", "check", "shop", "--operation", "write", "--topic", "shop.b")
    assert re.match(r"allowed: .*shop\.", cli.done(*check))
    denied = cli.run(*check, "--host", "10.0.0.7", "--json")
    assert (denied.returncode, json.loads(denied.stdout)["allowed"], denied.stderr) == (1, False, "") and "10.0.0.7" in denied.stdout
    assert "would remove 5 ACLs" in cli.done("acl", "remove", *producer, "--dry-run")
    assert "removed 5 ACLs" in cli.done("acl", "remove", *producer) and stored_acls(cli, "User:shop") == rest
    assert "no ACL matches" in cli.failed("acl", "remove", *producer)
    cli.done("acl", "remove", "--allow", "shop")
    assert stored_acls(cli, "User:shop") == rest[3:]
    for words, advice in [("-o read", "--topic"), ("-t a", "--operation"), ("-o write -g a", "READ"), ("-o read -t a*", "--prefixed"),
                          ("--consumer -t a", "--group"), ("-o read -t a --host example.com", "IP address")]:
        assert advice in cli.failed("acl", "add", "--allow", "shop", *words.split()), words


def test_quotas_are_set_listed_and_deleted(node, cli):
    cli.done("quota", "set", "--user", "metered", "producer_byte_rate=2000", "request_percentage=12.5")
    cli.done("quota", "set", "--user", "metered", "--default-client-id", "consumer_byte_rate=3000")
    cli.done("quota", "set", "--ip", "10.0.0.7", "connection_creation_rate=5")
    listed = cli.json("quota", "list", "--user", "metered")
    assert [tuple(row[field] for field in ("user", "clientId", "quota", "rate")) for row in listed] == [
        ("metered", "<default>", "consumer_byte_rate", 3000), ("metered", None, "producer_byte_rate", 2000),
        ("metered", None, "request_percentage", 12.5)]
    cli.create("metered")
    cli.done("acl", "add", "--allow", "metered", "--producer", "--topic", "metered")
    as_user(node, cli, "metered")
    throttled = []
    producer = Producer(node.librdkafka(node.security.login("metered", "secret")), throttle_cb=throttled.append)
    producer.produce("metered", b"x" * 100_000)
    wait_for(lambda: producer.poll(0.01) and any(event.throttle_time > 10 for event in throttled))
    assert "bytes_per_day" in cli.failed("quota", "set", "--user", "metered", "bytes_per_day=1")
    assert "--user" in cli.failed("quota", "set", "producer_byte_rate=1")
    cli.done("quota", "delete", "--user", "metered", "request_percentage")
    assert "request_percentage" in cli.failed("quota", "delete", "--user", "metered", "request_percentage")
    cli.done("quota", "delete", "--user", "metered")
    assert [row["quota"] for row in cli.json("quota", "list", "--user", "metered")] == ["consumer_byte_rate"]
    assert "10.0.0.7" in cli.done("quota", "list")


def test_long_commands_outlast_their_sessions_and_their_quotas(node, cli, tmp_path):
    user, out = as_user(node, cli, "slow", "SASL_PLAINTEXT"), tmp_path / "out"
    cli.create("slow")
    cli.done("acl", "add", "--allow", "slow", "--producer", "--consumer", "--topic", "slow", "--group", "slow")
    cli.done("quota", "set", "--user", "slow", "producer_byte_rate=50000", "consumer_byte_rate=100000")
    values = [number.rjust(1000, "0") for number in numbers(200)]
    with out.open("w") as file, user.running("topic", "consume", "slow", "-g", "slow", "-n", 201, stdout=file) as consumer:
        with user.running("topic", "produce", "slow", stdin=PIPE, stdout=PIPE) as producer:
            print(lines(values), end="", file=producer.stdin, flush=True)
            wait_for_lines(out, 200)
            # The debt of the first records delays this one until the sessions have expired.
            assert producer.communicate("last\n", timeout=120)[0] == "produced 201 records to topic slow\n"
        assert consumer.wait(120) == 0
    assert out.read_text().split() == cli.values("slow") == [*values, "last"]
    assert cli.committed("slow", "slow") == [201]


def test_changes_of_topics_wait_for_their_quota(node, cli):
    user = as_user(node, cli, "builder")
    cli.done("acl", "add", "--allow", "builder", "--operation", "all", "--topic", "built-", "--prefixed")
    cli.done("quota", "set", "--user", "builder", "controller_mutation_rate=2")
    user.done("topic", "create", "built-a", "--partitions", 24)
    user.done("topic", "create", "built-b")
    user.done("topic", "add-partitions", "built-b", "--total", 2)
    assert len(partitions_of(cli.admin, "built-b")) == 2


def test_the_secured_cluster_prints_settings_that_work(tmp_path):
    out = tmp_path / "out"
    command = [sys.executable, ROOT / "tests/cluster/secured.py", "--data", tmp_path]
    with out.open("w") as file, subprocess.Popen(command, stdout=file, env={**os.environ, "NORN_TEST_BINARY": str(NORN)}) as cluster:
        try:
            wait_for(lambda: "Ctrl-C" in out.read_text() or cluster.poll() is not None)
            text = out.read_text()
            assert (tmp_path / "keys/admin.password").read_text() not in text
            assert all(path.stat().st_mode & 0o077 == 0 for path in [tmp_path / "keys", *tmp_path.glob("*/server.properties")])
            env = {"NORN_COMMAND_CONFIG": re.search(r"--command-config (\S+)", text)[1]}
            wait_for(lambda: norn("cluster", "health", env=env).stdout == "healthy: 3 brokers, 0 partitions, all replicas in sync\n")
            assert norn("node", "list", env=env).stdout.count("voter") == 3
            assert "3 brokers" in subprocess.check_output(re.search(r"kcat .*", text)[0].split(), text=True, timeout=60)
            https = re.search(r"(https://\S+)/metrics", text)[1]
            assert norn("debug", "waits", https, "--idle", env=env).stdout.count("idle") > 3
            assert norn("debug", "waits", https).returncode == 1
            assert norn("topic", "list", "-b", re.search(r"bootstrap.servers=(\S+)", text)[1]).returncode == 1
        finally:
            cluster.send_signal(signal.SIGINT)
        assert cluster.wait(120) == 0
