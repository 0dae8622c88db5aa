"""The metrics of topics and groups, and the dashboard and the alert rules in `deploy`."""

import contextlib
import json
import math
import os
import re
import shutil
import struct
import subprocess
import urllib.parse

import pytest
import raw_requests
import yaml
from broker import ROOT, Broker, Cluster, get, norn, wait_until_healthy
from cluster import free_port
from commands import Commands
from confluent_kafka import Consumer, Producer, TopicPartition
from load import commit, create_topics
from mirrored import idle_mirror
from oauth_provider import Key, jwks
from secured_broker import SecuredBroker, SecuredCluster, with_tokens
from waiting import wait_for

RULES = ROOT / "deploy/prometheus-rules.yml"
DASHBOARD = ROOT / "deploy/grafana-dashboard.json"
TIMEOUT_S = 60
VALUE = bytes(1000)
KAFKA_TOPICS = "kafka_server_brokertopicmetrics_"
OFFSET_COMMIT = 8


def alerts():
    return [rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]


def queries():
    """Those of the dashboard with its variables filled in, and those of the alerts without their comparisons."""
    targets = [target for panel in json.loads(DASHBOARD.read_text())["panels"] for target in panel.get("targets", [])]
    drawn = [target["expr"].replace("$job", "norn").replace("$__rate_interval", "5m") for target in targets]
    return drawn + [re.fullmatch(r"(.*) (?:[<>]|[=!]=) [\d.]+", rule["expr"])[1] for rule in alerts()]


def series(page, name):
    """The values of a metric, by the text between its braces."""
    return {labels: float(value) for labels, value in re.findall(rf"^{name}{{(.*)}} (\S+)$", page, re.MULTILINE)}


def produce(settings, topic, counts):
    """Writes so many records to each partition."""
    producer = Producer({**settings, "acks": "all"})
    for partition, count in enumerate(counts):
        for _ in range(count):
            producer.produce(topic, VALUE, partition=partition)
    assert producer.flush(TIMEOUT_S) == 0


def consume(settings, group, topic, counts):
    """Reads so many records of each partition, and commits the offsets behind them."""
    with contextlib.closing(Consumer({**settings, "group.id": group, "enable.auto.commit": False})) as consumer:
        for partition, count in enumerate(counts):
            consumer.assign([TopicPartition(topic, partition, 0)])
            assert len(consumer.consume(count, TIMEOUT_S)) == count
        commit(consumer, *(TopicPartition(topic, partition, count) for partition, count in enumerate(counts)))


def test_each_metric_and_label_of_the_dashboard_and_the_rules_exists(tmp_path):
    with SecuredBroker(tmp_path, **with_tokens(tmp_path)) as broker:
        wait_for(lambda: series(broker.metrics_page(), "norn_jwks_failing"))
        with idle_mirror(tmp_path, broker, lambda: broker.metrics_page()):
            _, page = broker.get("/metrics")
    labels = {"up": {"job", "instance"}}
    for name, text in re.findall(r"^(\w+)(\S*)", page, re.MULTILINE):
        labels.setdefault(name, set()).update(re.findall(r'[{,](\w+)="', text))
    for query in queries():
        names = re.findall(r"(\w+)\{", query)
        assert names and set(names) <= set(labels), query
        used = re.findall(r'(\w+)[=!][=~]?"', query) + ", ".join(re.findall(r"by \((.*?)\)", query)).replace(",", " ").split()
        assert set(used) - {"job", "instance"} <= set().union(*(labels[name] for name in names)), query
    assert all((ROOT / rule["annotations"]["manual"].split("#")[0]).exists() for rule in alerts())


def test_lag_counts_the_partitions_of_all_leaders_and_traffic_is_counted_once(tmp_path):
    cluster = Cluster(3, tmp_path, offsets__topic__num__partitions=1)

    def total(name, labels):
        return sum(series(node.metrics_page(), name).get(labels, 0) for node in cluster.nodes)

    with cluster:
        wait_until_healthy(cluster.bootstrap)
        created = norn("topic", "create", "orders", "--partitions", "3", "--replication-factor", "1", "-b", cluster.bootstrap)
        assert created.returncode == 0, created.stderr
        settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 0, "enable.idempotence": True}
        produce(settings, "orders", [100, 200, 300])
        consume(settings, 'a "b"\\\n', "orders", [1, 2, 3])
        wait_for(lambda: total("norn_consumer_lag_records", 'group="a \\"b\\"\\\\\ufffd",topic="orders"') == 594)
        orders = 'topic="orders"'
        wait_for(lambda: total("norn_topic_records_in_total", orders) == 600)
        assert total(f"{KAFKA_TOPICS}messagesin_total", orders) == 600
        by_topic = [series(node.metrics_page(), f"{KAFKA_TOPICS}messagesin_total") for node in cluster.nodes]
        assert [node.metric(f"{KAFKA_TOPICS}messagesin_total") for node in cluster.nodes] == [sum(counts.values()) for counts in by_topic]
        wait_for(lambda: total("norn_topic_size_bytes", orders) == total("norn_topic_bytes_in_total", orders) > 600 * len(VALUE))
        wait_for(lambda: total("norn_topic_bytes_out_total", orders) >= 6 * len(VALUE))
        wait_for(lambda: 300 * len(VALUE) < total("kafka_log_log_size", f'{orders},partition="2"') < 400 * len(VALUE))
        wait_for(lambda: sum(sum(series(node.metrics_page(), "norn_log_sync_seconds_count").values()) for node in cluster.nodes) > 0)


def test_series_are_bounded_and_still_add_up(tmp_path):
    with Broker(tmp_path, metrics__series__max=2, offsets__topic__num__partitions=1) as broker:
        settings = {"bootstrap.servers": broker.bootstrap, "log_level": 0, "enable.idempotence": True}
        for number in range(1, 5):
            create_topics(broker.bootstrap, f"t{number}", partitions=1)
            produce(settings, f"t{number}", [10 * number + 1])
            consume(settings, "g", f"t{number}", [1])

        def now(name):
            return series(broker.metrics_page(), name)

        lags = {'group="g",topic="t4"': 40, 'group="g",topic="t3"': 30, 'group="(other)",topic="(other)"': 30}
        wait_for(lambda: now("norn_consumer_lag_records") == lags)
        assert set(now("norn_topic_size_bytes")) == {'topic="t4"', 'topic="t3"', 'topic="(other)"'}
        records = now("norn_topic_records_in_total")
        assert len(records) == len(now("kafka_log_log_size")) == 3 and sum(records.values()) >= 104


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Broker(tmp_path_factory.mktemp("node"), offsets__topic__num__partitions=1, metrics__series__max=10) as broker:
        yield broker


def test_failed_requests_count_for_their_topic_and_in_the_total(node):
    cli = Commands(node.bootstrap)
    cli.create("failing", max__message__bytes=100)
    errors = []
    producer = Producer(cli.settings)
    producer.produce("failing", VALUE, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(TIMEOUT_S) == 0 and errors[0]
    beyond_the_end = struct.pack(">iiiibi", -1, 0, 1, 1000, 0, 1) + raw_requests.text("failing") + struct.pack(">iiqi", 1, 0, 99, 1000)
    raw_requests.talk(node, raw_requests.sized(raw_requests.head(raw_requests.FETCH, 4) + beyond_the_end))

    for name in ("failedproducerequests_total", "failedfetchrequests_total"):
        assert node.metric(KAFKA_TOPICS + name) >= node.metric(f'{KAFKA_TOPICS}{name}{{topic="failing"}}') >= 1
        assert {labels for labels, count in series(node.metrics_page(), KAFKA_TOPICS + name).items() if count} == {'topic="failing"'}


def test_the_space_of_each_data_directory_is_that_of_its_volume(node):
    page = wait_for(node.metrics_page, lambda page: series(page, "norn_log_directory_total_bytes"))
    [(labels, total)] = series(page, "norn_log_directory_total_bytes").items()
    assert total == shutil.disk_usage(labels.split('"')[1]).total
    assert 0 < series(page, "norn_log_directory_free_bytes")[labels] < total


def test_lag_includes_a_live_group_without_commits_and_shows_deleted_records(node):
    cli = Commands(node.bootstrap)
    cli.create("trimmed")
    produce(cli.settings, "trimmed", [30])
    consume(cli.settings, "late", "trimmed", [4])
    [deleted] = cli.admin.delete_records([TopicPartition("trimmed", 0, 10)]).values()
    assert deleted.result(TIMEOUT_S).low_watermark == 10

    with contextlib.closing(Consumer({**cli.settings, "group.id": "new", "enable.auto.commit": False})) as consumer:
        consumer.subscribe(["trimmed"])
        wait_for(lambda: consumer.poll(0) or consumer.assignment())
        wait_for(lambda: series(node.metrics_page(), "norn_consumer_lag_records").get('group="new",topic="trimmed"') == 20)
    assert node.metric('norn_consumer_lag_records{group="late",topic="trimmed"}') == 26
    lost = series(node.metrics_page(), "norn_consumer_lost_records")
    assert lost == {'group="late",topic="trimmed"': 6, 'group="(other)",topic="(other)"': 0}


@pytest.mark.full
def test_the_group_that_lags_most_has_a_series_behind_110_000_other_offsets(node):
    cli = Commands(node.bootstrap)
    cli.create("idle", 100)
    cli.create("busy")
    produce(cli.settings, "busy", [50])
    consume(cli.settings, "warehouse", "busy", [1])
    offsets = struct.pack(">i", 1) + raw_requests.text("idle") + struct.pack(">i", 100)
    offsets += b"".join(struct.pack(">iqh", partition, 0, 0) for partition in range(100))
    for first in range(0, 1100, 100):
        bodies = [raw_requests.text(f"g{number}") + struct.pack(">ihq", -1, 0, -1) + offsets for number in range(first, first + 100)]
        received, _ = raw_requests.talk(node, b"".join(raw_requests.sized(raw_requests.head(OFFSET_COMMIT, 2) + body) for body in bodies))
        assert [reply[-2:] for reply in raw_requests.replies(received)] == [b"\0\0"] * 100

    wait_for(lambda: series(node.metrics_page(), "norn_consumer_lag_records").get('group="warehouse",topic="busy"') == 49)


@contextlib.contextmanager
def prometheus(directory, targets):
    """Runs Prometheus with the rules as they are. Gives a function that returns the result of a query."""
    config = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "norn", "static_configs": [{"targets": targets}]}],
    }
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_port()}"
    options = {"config.file": directory / "prometheus.yml", "storage.tsdb.path": directory / "samples", "web.listen-address": address}

    def query(text):
        status, answer = get(address, "/api/v1/query?" + urllib.parse.urlencode({"query": text}))
        assert status == 200, (text, answer)
        return json.loads(answer)["data"]["result"]

    def is_ready():
        assert process.poll() is None, (directory / "prometheus.log").read_text()
        with contextlib.suppress(OSError):
            return get(address, "/-/ready")[0] == 200

    with open(directory / "prometheus.log", "w") as log:
        process = subprocess.Popen([os.environ["PROMETHEUS"], *(f"--{name}={value}" for name, value in options.items())], stderr=log)
    try:
        wait_for(is_ready)
        yield query
    finally:
        process.kill()
        process.wait()


@pytest.mark.prometheus
def test_prometheus_answers_each_query_and_alerts_of_a_stopped_node(tmp_path):
    cluster = SecuredCluster(3, tmp_path)
    (tmp_path / "jwks.json").write_text(jwks([Key(tmp_path, "ES256")]))
    for node in cluster.nodes:
        node.settings |= with_tokens(tmp_path)
    with cluster, prometheus(tmp_path, [node.http_address for node in cluster.nodes]) as query:
        # A rate needs a sample from before the load.
        wait_for(lambda: len(query("norn_feature_level")) == 3)
        admin = ["-b", cluster.bootstrap, "--command-config", cluster.security.admin_config]
        wait_for(lambda: norn("cluster", "health", *admin).returncode == 0)
        assert norn("topic", "create", "orders", "--partitions", "3", *admin).returncode == 0
        settings = {"bootstrap.servers": cluster.bootstrap, "log_level": 0, **cluster.security.admin.librdkafka()}
        produce(settings, "orders", [100, 100, 100])
        consume(settings, "billing", "orders", [10, 10, 10])
        wait_for(lambda: query('norn_consumer_lag_records{group="billing",topic="orders"} == 270'))

        of_series = [text for text in queries() if not re.search("absent|unless", text)]

        def without_data():
            return [text for text in of_series if all(math.isnan(float(one["value"][1])) for one in query(text))]

        with idle_mirror(tmp_path, cluster, cluster.nodes[0].metrics_page):
            wait_for(lambda: not without_data())
        assert query('ALERTS{alertstate="firing"}') == []

        stopped = cluster.nodes[2]
        stopped.stop()
        # The rule waits for half a minute.
        wait_for(lambda: query('ALERTS{alertname="NornNodeDown"}') and query('ALERTS{alertname="NornReplicasOutOfSync"}'))
        wait_for(lambda: query('ALERTS{alertstate="firing"}'))
        firing = [(alert["metric"]["alertname"], alert["metric"].get("instance")) for alert in query('ALERTS{alertstate="firing"}')]
        assert firing == [("NornNodeDown", stopped.http_address)]


@pytest.mark.prometheus
def test_targets_that_disappear_fire_an_alert(tmp_path):
    def case(minutes_by_job, *firing):
        """Each job has three nodes, which are targets for so many minutes."""
        inputs = [
            {"series": f'{name}job="{job}",instance="{instance}"}}', "values": f"1+0x{minutes} stale"}
            for job, lifetimes in minutes_by_job.items()
            for instance, minutes in enumerate(lifetimes)
            for name in ["up{", *(f'norn_cluster_node_info{{node_id="{node}",' for node in range(3))]
        ]
        expected = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in firing]
        check = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "20m", "exp_samples": expected}
        return {"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}

    cases = [
        case({"norn": [30, 30, 30]}),
        case({"norn": [30, 30, 18]}),
        case({"norn": [30, 30, 5]}, "NornNodeMissing"),
        case({"norn-a": [30, 30, 30], "norn-b": [5, 5, 5]}, "NornClusterMissing"),
        case({"kafka": [30, 30, 30]}, "NornNothingScraped"),
    ]
    (tmp_path / "cases.yml").write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": cases}))
    promtool = os.path.join(os.path.dirname(os.environ["PROMETHEUS"]), "promtool")
    subprocess.run([promtool, "test", "rules", tmp_path / "cases.yml"], check=True, timeout=TIMEOUT_S)
