"""A secured node opens no other port by default, and the settings of one broker do not open its cluster."""

import html

import pytest
from acl_rows import OF_BROKER, topic
from acl_server import OPEN_PEER_PORT, PASSWORD, READ, SETTINGS, TOPIC_DENIED, Connection, Server, codes
from broker import Broker, get, norn, running
from certificates import Authority, write_private
from cluster import free_port
from logins import Login
from voters import BOOTSTRAP_SERVERS, VOTERS, founders, node
from waiting import TIMEOUT_S, wait_for

AUTHORIZER_SETTING, ALLOW_EVERYONE = "authorizer.class.name", "allow.everyone.if.no.acl.found"
PROTOCOL_MAP = "listener.security.protocol.map"
CAP = "internal.feature.level.max"


def secure(broker, **settings):
    broker.settings |= {**SETTINGS, **OPEN_PEER_PORT, "listeners": f"SASL_PLAINTEXT://{broker.bootstrap}", "super.users": "User:admin"}
    broker.settings |= settings
    return broker


def refusal(broker):
    """The log of a start that must fail."""
    try:
        assert broker.launch().wait(TIMEOUT_S) != 0
    finally:
        broker.kill()
    return broker.log()


def restart(broker):
    assert broker.stop() == 0
    broker.start()


def is_allowed(broker, user, name="without-acls"):
    with Connection(broker.port, user) as connection:
        return TOPIC_DENIED not in codes(connection.ask("Metadata", 12, topics=[{"name": name}], allow_auto_topic_creation=False))


@pytest.mark.parametrize("roles", ["broker,controller", "controller"])
def test_a_plaintext_peer_port_needs_the_line_that_the_refusal_names(tmp_path, roles):
    (one, two), _ = founders(tmp_path, 2)
    secure(one)
    secure(two, **{"process.roles": roles})
    del two.settings[PROTOCOL_MAP]
    if roles == "controller":
        del two.settings["listeners"]
    advised = refusal(two).partition(f"set {PROTOCOL_MAP}=")[2].split()[0]
    assert two.process.returncode == 2 and advised.endswith(",CONTROLLER:PLAINTEXT")
    two.settings[PROTOCOL_MAP] = advised
    with running(one, two):
        assert is_allowed(one, "admin")


def test_the_default_protocol_map_does_not_open_a_peer_listener_named_plaintext(tmp_path):
    (one, two), peers = founders(tmp_path, 2)
    secure(one)
    secure(two, **{"controller.listener.names": "PLAINTEXT"})
    two.settings["listeners"] += f",PLAINTEXT://{peers[1]}"
    del two.settings[PROTOCOL_MAP]
    two.settings[PROTOCOL_MAP] = refusal(two).partition(f"set {PROTOCOL_MAP}=")[2].split()[0]
    with running(one, two):
        assert is_allowed(two, "admin")


@pytest.mark.parametrize("level", [8, 9])
def test_the_http_port_of_a_dedicated_controller_follows_its_brokers(tmp_path, level):
    peer = f"127.0.0.2:{free_port()}"
    shared = {VOTERS: f"1@{peer}", CAP: level}
    controller = node(tmp_path, 1, {**shared, "process.roles": "controller", "listeners": f"CONTROLLER://{peer}"})
    broker = node(tmp_path, 2, {**shared, "process.roles": "broker"})
    remote = f"127.0.0.2:{controller.http}"
    with running(controller, broker):
        assert get(remote, "/metrics")[0] == 200
        secure(broker)
        restart(broker)
        wait_for(lambda: get(remote, "/metrics")[0] == 403)
        status, text = get(remote, "/")
        assert status == 403 and "http.ssl.client.auth=none" in text
        assert get(remote, "/readyz") == (200, "ready\n")

        broker.kill()
        restart(controller)
        assert get(remote, "/metrics")[0] == 403
        controller.settings["http.ssl.client.auth"] = "none"
        restart(controller)
        assert get(remote, "/metrics")[0] == 200


def test_the_status_page_shows_a_secured_broker_on_a_controller_but_not_on_an_open_broker(tmp_path):
    peer = f"127.0.0.1:{free_port()}"
    controller = node(tmp_path, 1, {VOTERS: f"1@{peer}", "process.roles": "controller", "listeners": f"CONTROLLER://{peer}"})
    open_broker, secured = (node(tmp_path, number, {VOTERS: f"1@{peer}", "process.roles": "broker"}) for number in (2, 3))

    def shows_disk(viewed, broker):
        return f"{broker.id}/data" in html.unescape(viewed.get("/")[1])

    with running(controller, open_broker), secure(secured):
        wait_for(lambda: shows_disk(controller, open_broker) and shows_disk(controller, secured))
        wait_for(lambda: "node 3 is hidden" in open_broker.get("/")[1])
        assert shows_disk(open_broker, open_broker) and not shows_disk(open_broker, secured)
        open_broker.settings["http.ssl.client.auth"] = "none"
        restart(open_broker)
        wait_for(lambda: shows_disk(open_broker, secured))


def test_the_http_port_gives_names_only_to_localhost_until_it_is_opened(tmp_path):
    broker = secure(Broker(tmp_path), **{"log.dir.min.free.bytes": 1 << 60})
    remote = f"127.0.0.2:{broker.http}"
    broker.settings |= {"listeners": f"SASL_PLAINTEXT://0.0.0.0:{broker.port}", "advertised.listeners": broker.settings["listeners"]}
    with broker, Server(broker.port) as server:
        server.topic("payroll")
        wait_for(lambda: "payroll" in broker.get("/stoppablez")[1] and "free space" in broker.get("/healthz")[1])
        assert "payroll" in broker.get("/metrics")[1]

        for path in ("/", "/metrics", "/debug/waits"):
            status, text = get(remote, path)
            assert status == 403 and "http.ssl.client.auth=none" in text
        assert get(remote, "/readyz") == (200, "ready\n")
        assert get(remote, "/healthz") == (200, "alive, but this node has health issues; `norn cluster health` has the details\n")
        status, text = get(remote, "/stoppablez")
        assert status == 503 and "ignore=permanent" in text and "payroll" not in text

        broker.settings["http.ssl.client.auth"] = "none"
        restart(broker)
        wait_for(lambda: "payroll" in get(remote, "/metrics")[1])


def test_a_listener_that_asks_for_certificates_needs_a_trust_store(tmp_path):
    broker = Broker(tmp_path, ssl__keystore__location=Authority(tmp_path / "keys").issue("node").keystore, ssl__client__auth="required")
    broker.settings["listeners"] = f"SSL://{broker.bootstrap}"
    assert "ssl.truststore.location" in refusal(broker)


def test_the_default_of_the_image_does_not_override_a_listener_with_logins(tmp_path):
    broker = Broker(tmp_path)
    file = write_private(tmp_path / "server.properties", f"listeners=SASL_PLAINTEXT://{broker.bootstrap}\n")
    broker.env = {"NORN_CONFIG": str(file), "NORN_LISTENERS": broker.settings.pop("listeners")}
    assert "NORN_LISTENERS overrides listeners" in refusal(broker)


def test_a_broker_grants_only_what_the_cluster_grants(tmp_path):
    (old,), (peer,) = founders(tmp_path, 1)
    new = secure(node(tmp_path, 2, {BOOTSTRAP_SERVERS: peer}))
    with secure(old), Server(old.port) as server:
        resource = {"resource_type": OF_BROKER, "resource_name": "1", "configuration_keys": ["super.users"]}
        [described] = server.admin.ask("DescribeConfigs", 4, resources=[resource], include_synonyms=True)["results"][0]["configs"]
        assert described["is_sensitive"] and "admin" not in str(described)

        del new.settings[AUTHORIZER_SETTING], new.settings["super.users"]
        with new:
            assert is_allowed(new, "admin") and not is_allowed(new, "u0")
            assert new.stop() == 0
        server.grant("u1", topic(READ, "payroll"))
        assert f"needs {AUTHORIZER_SETTING}" in refusal(new)

        wider = {"super.users": "User:admin;User:u0", ALLOW_EVERYONE: "true"}
        with secure(new, **wider, **{"authorizer.mode": "audit"}):
            assert new.metric("norn_authorizer_overruled_settings") == 3
            new.wait_for_log("super.users would allow more on this broker")
            assert is_allowed(new, "admin") and not is_allowed(new, "u0")
            # The older settings still break the tie after a restart.
            restart(old)
            assert not is_allowed(new, "u0")
            old.settings |= wider
            restart(old)
            wait_for(lambda: all(is_allowed(broker, "u0", "payroll") and is_allowed(broker, "u2") for broker in (old, new)))


def test_differing_settings_are_overruled_as_soon_as_the_level_is_raised(tmp_path):
    (wider, strict), _ = founders(tmp_path, 2, {CAP: 8})
    secure(wider, **{"super.users": "User:admin;User:u0", ALLOW_EVERYONE: "true"})
    secure(strict)
    login = Login(user="admin", password=PASSWORD, mechanism="PLAIN").write(tmp_path / "admin.properties")
    with running(wider, strict):
        for broker in (wider, strict):
            del broker.settings[CAP]
            restart(broker)
        assert is_allowed(wider, "u0") and is_allowed(wider, "u1")

        raised = norn("cluster", "upgrade", "-b", strict.bootstrap, "--command-config", login)
        assert raised.returncode == 0, raised.stderr
        wait_for(lambda: wider.metric("norn_authorizer_overruled_settings") == 2)
        assert is_allowed(wider, "admin") and not is_allowed(wider, "u0") and not is_allowed(wider, "u1")
        restart(strict)
        assert not is_allowed(wider, "u0")


def test_acls_are_turned_off_by_audit_mode_and_not_by_a_lost_setting(tmp_path):
    broker = secure(Broker(tmp_path))
    with broker, Server(broker.port) as server:
        server.grant("u1", topic(READ, "payroll"))
    del broker.settings[AUTHORIZER_SETTING]
    assert "authorizer.mode=audit" in refusal(broker)

    with secure(broker), Connection(broker.port, "admin") as admin:
        resource = {"resource_type": OF_BROKER, "resource_name": "", "configs": [{"name": "authorizer.mode", "value": "audit"}]}
        assert not codes(admin.ask("IncrementalAlterConfigs", 1, resources=[resource]))
    del broker.settings[AUTHORIZER_SETTING]
    with broker:
        assert is_allowed(broker, "u0", "payroll")
