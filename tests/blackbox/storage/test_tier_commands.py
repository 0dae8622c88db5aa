"""What an operator sees of tiered storage: `norn tier`, Kafka's tools, and the errors of a store that is wrong or down."""

import http.server
import threading
from types import SimpleNamespace

import pytest
from broker import wait_until_healthy
from commands import kafka_tool, numbers
from tiered import EARLIEST_LOCAL, KEPT_LOCALLY, Directory, TieredCluster
from waiting import wait_for


@pytest.fixture
def cluster(tmp_path):
    directory = tmp_path / "tier"
    store = Directory(directory / "store")
    with TieredCluster(3, directory, store) as running:
        running.store = store
        yield running


def offsets(cluster, topic):
    return [(it["start"], it["localStart"], it["tieredEnd"], it["end"], it["lag"]) for it in cluster.cli.json("tier", "status", topic)]


def listed(cluster, topic):
    return next(it for it in cluster.cli.json("tier", "list") if it["topic"] == topic)


def test_status_and_list_show_the_partitions_of_all_leaders(cluster):
    cluster.create("shown", 3)
    for partition in range(3):
        cluster.cli.write("shown", numbers(10 * partition), partition)
    wait_for(lambda: offsets(cluster, "shown") == [(0, end, end, end, 0) for end in (0, 10, 20)])
    (cluster.store.path / "foreign" / "folder").mkdir(parents=True)
    found, status = listed(cluster, "shown"), cluster.cli.json("tier", "status", "shown")
    assert (found["cluster"], found["own"], found["partitions"], found["offsets"]) == (cluster.id, True, 3, 30)
    assert found["bytes"] == sum(it["tieredBytes"] for it in status) > 0
    assert {row["state"] for row in (found, *status)} == {"tiered"}
    wait_for(lambda: [row["waitingBytes"] for row in cluster.cli.json("tier", "status", "shown")] == [0, 0, 0])
    assert found["topicId"] in cluster.cli.done("tier", "list")
    cluster.cli.create("plain")
    assert "remote.storage.enable" in cluster.cli.failed("tier", "status", "plain")


def test_verify_names_each_object_that_is_corrupt_short_or_missing(tmp_path, bucket):
    with TieredCluster(1, tmp_path, bucket) as cluster:
        cluster.create("checked")
        for value in numbers(4):
            cluster.upload("checked", f"value-{value}")
        cluster.wait_until_only_tiered("checked")
        # The leader could otherwise repair an object, or rebuild the manifest.
        bucket.fault = lambda request: 403 if request.kind == "PUT" and "/0/" in request.name else None
        assert [(it["objects"], it["problems"]) for it in cluster.cli.json("tier", "verify", "checked")] == [(4, 0)]

        flipped, short, missing, intact = bucket.names(".records")
        bucket.contents[flipped] = bucket.contents[flipped].replace(b"value", b"valve")
        bucket.contents[short] = bucket.contents[short][:-1]
        del bucket.contents[missing]
        errors = cluster.cli.failed("tier", "verify", "checked")
        assert [name in errors for name in (flipped, short, missing, intact)] == [True, True, True, False]
        assert "checked-0: offsets 2 to 2" in errors
        for manifest in bucket.names(".manifest"):
            bucket.contents.pop(manifest, None)
        assert ".manifest" in cluster.cli.failed("tier", "verify", "checked")


def test_verify_follows_an_object_that_the_original_of_a_drill_has_replaced(tmp_path, store):
    sweeping = {"internal.remote.log.sweep.interval.ms": 200}
    with TieredCluster(1, tmp_path / "live", store, **sweeping) as live, TieredCluster(1, tmp_path / "drill", store) as drill:
        live.create("t", **KEPT_LOCALLY)
        live.upload("t", "record")
        drill.cli.done("tier", "restore", "--from", live.id)
        [lost] = store.path.glob(f"{live.id}/*/0/*.records")
        lost.unlink()
        wait_for(lambda: live.cli.run("tier", "verify").returncode == 0)
        drill.cli.done("tier", "verify")

        live.kill()
        for replacement in lost.parent.glob("*.records"):
            replacement.unlink()
        assert "t-0: offsets 0 to 0" in drill.cli.failed("tier", "verify")


def test_a_store_that_is_down_stops_no_producer_shows_in_health_and_loses_nothing(cluster):
    cluster.create("outage")
    cluster.cli.write("outage", numbers(10))
    cluster.wait_until_only_tiered("outage")
    with cluster.store.down():
        cluster.cli.write("outage", numbers(10, 20))
        assert cluster.cli.consumed("outage", "--from", 10) == numbers(10, 20)
        place = str(cluster.store.path)
        wait_for(lambda: place in cluster.leader("outage").get("/healthz")[1] and place in cluster.cli.run("cluster", "health").stderr)
        assert offsets(cluster, "outage") == [(0, 10, 10, 20, 10)]
        wait_for(lambda: place in str(cluster.cli.json("tier", "status", "outage")[0]["error"]))
        assert place in cluster.cli.failed("tier", "list")
        wait_for(lambda: cluster.leader("outage").metric("norn_tier_failing") > 0)
    wait_for(lambda: cluster.offset("outage", EARLIEST_LOCAL) == 20)
    assert cluster.cli.values("outage") == numbers(20)
    wait_until_healthy(cluster.bootstrap)


class Refusal(http.server.BaseHTTPRequestHandler):
    """Answers with its server's `refusal`. Like S3, it repeats the request's credentials."""

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, code = self.server.refusal
        body = f"<Error><Code>{code}</Code><Message>{self.headers}</Message></Error>".encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_GET


def test_a_wrong_bucket_credential_or_address_is_named_before_a_topic_depends_on_it_and_no_secret_shows(tmp_path, monkeypatch):
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Refusal)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    endpoint = f"http://127.0.0.1:{server.server_port}"
    options = {"endpoint": endpoint, "allow.http": "true", "region": "us-east-1", "access.key.id": "hunter1",
               "secret.access.key": "hunter2", "session.token": "hunter3"}
    settings = {"remote.log.storage.url": "s3://archive", **{f"rsm.config.{name}": value for name, value in options.items()}}
    monkeypatch.setenv("NORN_LOG", "trace")
    with server, TieredCluster(1, tmp_path, SimpleNamespace(settings=settings)) as cluster:
        cli, enable = cluster.cli, "remote.storage.enable=true"
        cli.create("plain")

        def assert_named(cause):
            for words in [("topic", "create", "t", "--config", enable), ("topic", "config", "plain", enable), ("tier", "list")]:
                error = cli.failed(*words)
                assert cause in error and f"s3://archive at {endpoint}" in error and "hunter" not in error, error

        for status, code, cause in [(404, "NoSuchBucket", "bucket does not exist"), (403, "InvalidAccessKeyId", "rsm.config.access.key.id"),
                                    (403, "SignatureDoesNotMatch", "rsm.config.secret.access.key"), (500, "InternalError", "500")]:
            server.refusal = status, code
            assert_named(cause)
        server.shutdown()
        server.server_close()
        assert_named("refused")
        assert cli.json("tier", "status") == []

        pages = [cluster.nodes[0].get(path)[1] for path in ("/", "/healthz", "/metrics")]
        described = cli.done("cluster", "config", "--broker", 1, "--all")
        assert "s3://archive" in described
        assert not [line for text in (*pages, described, cluster.logs()) for line in text.splitlines() if "hunter" in line]


@pytest.mark.kafka_tools
def test_kafkas_tools_show_the_settings_and_the_offsets(cluster):
    def tool(name, *words):
        return kafka_tool(name, cluster.bootstrap, "--topic", "tools", *words).stdout

    tool("org.apache.kafka.tools.TopicCommand", "--create", "--config", "remote.storage.enable=true", "--config", "local.retention.ms=1")
    cluster.cli.write("tools", numbers(10))
    cluster.wait_until_only_tiered("tools")
    described = tool("kafka.admin.ConfigCommand", "--describe")
    assert "remote.storage.enable=true" in described and "local.retention.ms=1 " in described
    for time, offset in [("earliest", 0), ("earliest-local", 10), ("latest-tiered", 9), ("earliest-pending-upload", 10)]:
        assert f"tools:0:{offset}" in tool("org.apache.kafka.tools.GetOffsetShell", "--time", time).split()
