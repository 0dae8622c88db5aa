"""How a mirror logs in at its source: changed credentials, tokens, and logins that it lacks."""

import time
from types import SimpleNamespace

import pytest
from broker import Broker
from certificates import write_private
from commands import Commands
from logins import write_properties
from mirrored import QUICK, Mirror
from oauth_node import node_of
from oauth_provider import Key, jwks, token_endpoint
from secured_broker import SecuredBroker
from waiting import wait_for

CREATE = ["mirror", "create", "old", "--topics", "orders"]
PROVIDER = {"config.providers": "dir", "config.providers.dir.class": "org.apache.kafka.common.config.provider.DirectoryConfigProvider"}
TOKEN_URL = "sasl.oauthbearer.token.endpoint.url"


@pytest.fixture
def here(tmp_path):
    with Broker(tmp_path / "target", **QUICK, mirror__config__dir=tmp_path) as node:
        yield node


def with_orders(there, config):
    source = Commands(there.bootstrap, "--command-config", config)
    source.done("topic", "create", "orders")
    return source


def grant(source, principal):
    source.done("acl", "add", "--allow", principal, "--operation", "read", "--operation", "describe-configs", "--topic", "*")
    source.done("acl", "add", "--allow", principal, "--operation", "describe", "--group", "*")


def assert_copied(source, target, value):
    source.done("topic", "produce", "orders", input=f"{value}\n")
    wait_for(lambda: value in target.values("orders"))


@pytest.mark.parametrize("changed", ["file", "placeholder", "key store"])
def test_a_new_user_takes_over_although_no_login_fails(tmp_path, here, changed):
    with SecuredBroker(tmp_path / "source", "SSL" if changed == "key store" else "SASL_PLAINTEXT", **QUICK) as there:
        security = there.security
        source, target = with_orders(there, security.admin_config), Commands(here.bootstrap)

        def turn_to(user):
            principal = f"User:CN={user}" if changed == "key store" else f"User:{user}"
            grant(source, principal)
            if changed == "key store":
                properties = security.certified(security.ca.issue("mirror", subject=f"/CN={user}")).java()
            else:
                source.done("user", "set", user, "--password-stdin", input="secret")
                properties = security.login(user, "secret").librdkafka()
            if changed == "placeholder":
                write_private(tmp_path / "user", user)
                properties |= {**PROVIDER, "sasl.username": f"${{dir:{tmp_path}:user}}"}
            write_properties(tmp_path / "old.properties", {"bootstrap.servers": there.bootstrap, **properties})
            return principal

        first = turn_to("first")
        target.done(*CREATE, "--wait")
        assert_copied(source, target, "before")
        turn_to("second")
        source.done("acl", "remove", "--allow", first)
        # A fetch that was waiting at the source may still bring one record.
        for value in ("between", "after"):
            assert_copied(source, target, value)
        wait_for(Mirror("old", source, target).status, lambda status: not status["errors"])


def test_a_half_written_file_is_reported_and_stops_nothing(tmp_path, here):
    with SecuredBroker(tmp_path / "source", "SASL_PLAINTEXT", **QUICK) as there:
        source, target = with_orders(there, there.security.admin_config), Commands(here.bootstrap)
        file, address = tmp_path / "old.properties", f"bootstrap.servers={there.bootstrap}\n"
        whole = (f"{address}security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\n"
                 f"sasl.username=admin\nsasl.password={there.security.password}")
        file.write_text(whole)
        target.done(*CREATE, "--wait")
        assert_copied(source, target, "before")
        for part, cause in [("", "bootstrap.servers must be"), (address, "expects a login"), (whole[:-1], "password is wrong")]:
            file.write_text(part)
            wait_for(lambda: here.get("/healthz")[1], lambda health, cause=cause: "changed files" in health and cause in health)
            assert_copied(source, target, cause)
        wait_for(lambda: here.metric('norn_mirror_unusable_files{mirror="old"}') == 1)

        there.stop()
        wait_for(lambda: here.get("/healthz")[1], lambda health: "cannot copy" in health)
        there.start()
        assert_copied(source, target, "restarted")
        wait_for(Mirror("old", source, target).status, lambda status: not status["errors"])
        file.write_text(whole)
        wait_for(lambda: "changed files" not in here.get("/healthz")[1])


def test_a_denial_of_the_former_user_does_not_hide_why_the_new_one_is_unused(tmp_path, here):
    with SecuredBroker(tmp_path / "source", "SASL_PLAINTEXT", **QUICK) as there:
        source, target = with_orders(there, there.security.admin_config), Commands(here.bootstrap)
        file, address = tmp_path / "old.properties", {"bootstrap.servers": there.bootstrap}
        source.done("user", "set", "first", "--password-stdin", input="secret")
        grant(source, "User:first")
        there.security.login("first", "secret").write(file, address)
        target.done(*CREATE)
        Mirror("old", source, target).wait_for("orders", state="copying", lag=0)
        assert_copied(source, target, "before")

        there.security.login("second", "wrong").write(file, address)
        source.done("acl", "remove", "--allow", "User:first")
        wait_for(lambda: here.get("/healthz")[1], lambda health: "cannot copy" in health and "password is wrong" in health)


@pytest.fixture
def oauth(tmp_path):
    """A source, and a provider that counts its `fetches`. It sends `token`, or fails without one."""
    key = Key(tmp_path, "ES256")
    state = SimpleNamespace(key=key, token=key.token(), expires_in=3600, fetches=0)

    def respond(*_):
        state.fetches += 1
        return 200 if state.token else 503, {"access_token": state.token, "expires_in": state.expires_in}

    keys = write_private(tmp_path / "jwks.json", jwks([key])).as_uri()
    with node_of(tmp_path / "source", keys, **QUICK) as there, token_endpoint(respond) as url:
        there.wait_for_log("has 1 keys for OAUTHBEARER")
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER"}
        own = write_properties(tmp_path / "admin", login | {TOKEN_URL: write_private(tmp_path / "token", key.token()).as_uri()})
        state.source = with_orders(there, own)
        write_properties(tmp_path / "old.properties", login | {
            "bootstrap.servers": there.bootstrap, TOKEN_URL: url,
            "sasl.oauthbearer.client.id": "mirror", "sasl.oauthbearer.client.secret": "secret"})
        yield state


def test_one_token_serves_probes_rounds_and_copiers(oauth, here):
    target = Commands(here.bootstrap)
    target.done(*CREATE, "--wait")
    assert_copied(oauth.source, target, "before")
    # Other options start a new supervisor, with new connections.
    target.done(*CREATE, "--replace", "--groups", "other", "--wait")
    assert_copied(oauth.source, target, "after")
    assert oauth.fetches == 1


def test_a_token_is_replaced_before_it_expires(oauth, here):
    oauth.expires_in = 1
    target, began = Commands(here.bootstrap), time.monotonic()
    wait_for(lambda: target.done(*CREATE, "--dry-run") and oauth.fetches >= 2)
    assert time.monotonic() - began >= 0.9


@pytest.mark.parametrize("cause", ["does not accept the token", "503"])
def test_failed_logins_fetch_few_tokens_and_end_with_a_valid_one(oauth, here, cause):
    oauth.token = None if cause == "503" else oauth.key.token(aud="another")
    target, began = Commands(here.bootstrap), time.monotonic()
    for _ in range(5):
        assert cause in target.failed(*CREATE)
    assert oauth.fetches <= 1 + time.monotonic() - began
    oauth.token = oauth.key.token()
    wait_for(lambda: target.run(*CREATE).returncode == 0)


def test_the_iam_login_of_msk_is_refused_with_advice(tmp_path, here):
    for mechanism, handler in [("AWS_MSK_IAM", "IAMClientCallbackHandler"), ("OAUTHBEARER", "IAMOAuthBearerLoginCallbackHandler")]:
        write_properties(tmp_path / "old.properties", {
            "bootstrap.servers": here.bootstrap, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism,
            "sasl.client.callback.handler.class": f"software.amazon.msk.auth.iam.{handler}"})
        assert "enable SASL/SCRAM or mutual TLS" in Commands(here.bootstrap).failed(*CREATE)
