"""Generates the reference pages from what running brokers say about themselves. `make reference` writes them to docs/reference."""

import re
import socket
import struct
import tempfile
import urllib.request
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from broker import ROOT, Broker, Cluster, get, norn, wait_until_healthy
from kafka.protocol.api_key import ApiKey
from mirrored import idle_mirror
from secured_broker import SecuredBroker, with_tokens
from waiting import wait_for

PAGES = ROOT / "docs/reference"
GENERATED = "`make reference` generates this page from the broker, and a test compares the two. Do not edit it."
NO_EFFECT = "Has no effect: "
TOPIC = "reference"
SECONDS_MAX = 60

# Numbers of Kafka's protocol.
TOPIC_RESOURCE, BROKER_RESOURCE = 2, 4
TYPES = ["unknown", "boolean", "string", "int", "short", "long", "double", "list", "class", "password"]


class Response:
    """Reads the fields of a response in a version without tagged fields."""

    def __init__(self, broker: Broker, key: int, version: int, body: bytes = b"") -> None:
        request = struct.pack(">hhih", key, version, 1, -1) + body
        with socket.create_connection(("127.0.0.1", broker.port), SECONDS_MAX) as connection, connection.makefile("rb") as stream:
            connection.sendall(struct.pack(">i", len(request)) + request)
            self.bytes = stream.read(int.from_bytes(stream.read(4)))
        self.at = 4

    def number(self, code: str) -> Any:
        (value,) = struct.unpack_from(f">{code}", self.bytes, self.at)
        self.at += struct.calcsize(f">{code}")
        return value

    def text(self) -> str:
        """An empty text stands for null."""
        length = max(self.number("h"), 0)
        self.at += length
        return self.bytes[self.at - length : self.at].decode()


@dataclass
class Setting:
    name: str
    is_dynamic: bool
    synonyms: list[str]
    kind: str
    meaning: str


def described(broker: Broker, resource: int, name: str, keys: Sequence[str] = ()) -> list[Setting]:
    """The response to DescribeConfigs, with synonyms and documentation."""
    body = struct.pack(">ibh", 1, resource, len(name)) + name.encode() + struct.pack(">i", len(keys) or -1)
    body += b"".join(struct.pack(">h", len(key)) + key.encode() for key in keys) + struct.pack(">??", True, True)
    response = Response(broker, ApiKey.DescribeConfigs, 3, body)
    _throttle, _count, error, message = response.number("i"), response.number("i"), response.number("h"), response.text()
    assert error == 0, message
    _resource, _name = response.number("b"), response.text()
    settings = []
    for _ in range(response.number("i")):
        setting, _value, is_fixed = response.text(), response.text(), response.number("?")
        _source, _sensitive = response.number("b"), response.number("?")
        synonyms = [(response.text(), response.text(), response.number("b"))[0] for _ in range(response.number("i"))]
        settings.append(Setting(setting, not is_fixed, list(dict.fromkeys(synonyms)), TYPES[response.number("b")], response.text()))
    return sorted(settings, key=lambda setting: setting.name)


def topic_settings(broker: Broker) -> list[Setting]:
    created = norn("topic", "create", TOPIC, "--if-not-exists", "-b", broker.bootstrap)
    assert created.returncode == 0, created.stderr
    return described(broker, TOPIC_RESOURCE, TOPIC)


def listed_settings(*flags: str) -> dict[str, tuple[str, str]]:
    """The default and the meaning of each setting that `norn settings` lists."""
    head, *lines = norn("settings", *flags).stdout.splitlines()
    default, meaning = head.index("DEFAULT"), head.index("MEANING")
    return {line[:default].strip(): (line[default:meaning].strip(), line[meaning:]) for line in lines}


def api_versions(broker: Broker) -> dict[int, tuple[int, int]]:
    """The lowest and highest advertised version, by key."""
    response = Response(broker, ApiKey.ApiVersions, 0)
    assert response.number("h") == 0
    apis = [(response.number("h"), (response.number("h"), response.number("h"))) for _ in range(response.number("i"))]
    return dict(sorted(apis))


@dataclass
class Metric:
    kind: str
    meaning: str
    labels: set[str]


def scrape(address: str) -> str:
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=SECONDS_MAX) as page:
        return str(page.read().decode())


def metrics(data: Path) -> dict[str, Metric]:
    """The metrics of a cluster with a replicated topic and of a secured node, by the name that queries use."""
    with Cluster(3, data / "cluster") as cluster:
        wait_until_healthy(cluster.bootstrap)
        created = norn("topic", "create", TOPIC, "--partitions", "3", "--replication-factor", "3", "-b", cluster.bootstrap)
        assert created.returncode == 0, created.stderr
        wait_until_healthy(cluster.bootstrap)
        text = "".join(scrape(node.http_address) for node in cluster.nodes)
    with SecuredBroker(data / "secured", **with_tokens(data)) as secured:
        address = f"127.0.0.1:{secured.http}"
        wait_for(lambda: "norn_jwks_failing{" in get(address, "/metrics")[1])
        with idle_mirror(data, secured, lambda: scrape(address)):
            text += scrape(address)
    found: dict[str, Metric] = {}
    for family, meaning, kind, samples in re.findall(r"# HELP (\S+) (.*)\n# TYPE \S+ (\w+)\n(?:# UNIT .*\n)?((?:[^#].*\n)*)", text):
        metric = found.setdefault(f"{family}_total" if kind == "counter" else family, Metric(kind, meaning.removesuffix("."), set()))
        metric.labels |= set(re.findall(r'[{,](\w+)="', samples)) - {"le"}
    return dict(sorted(found.items()))


def code(*words: str) -> str:
    return ", ".join(f"`{word}`" for word in words if word not in ("", "-"))


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(cell.replace("|", "\\|").replace("<", "&lt;") for cell in cells) + " |\n"

    return line(head) + line(["---"] * len(head)) + "".join(map(line, rows))


def reasons(settings: dict[str, list[str]]) -> str:
    return table(["reason", "settings"], ((reason, code(*names)) for reason, names in sorted(settings.items())))


def settings_page(broker: Broker) -> str:
    listed, listed_for_topics = listed_settings(), listed_settings("--topic")
    # Throttles that are not set are described only by name.
    of_broker = {setting.name: setting for keys in ([], list(listed)) for setting in described(broker, BROKER_RESOURCE, "1", keys)}
    supported = [
        (code(name), of_broker[name].kind, code(default), "yes" if of_broker[name].is_dynamic else "", meaning)
        for name, (default, meaning) in listed.items()
        if NO_EFFECT not in meaning
    ]
    of_topic = {setting.name: setting for setting in topic_settings(broker)}
    of_topics = [
        (code(name), of_topic[name].kind, code(default), code(*(other for other in of_topic[name].synonyms if other in listed)), meaning)
        for name, (default, meaning) in listed_for_topics.items()
        if NO_EFFECT not in meaning
    ]
    needless: dict[str, list[str]] = {}
    for name, (_, meaning) in [*listed.items(), *listed_for_topics.items()]:
        if NO_EFFECT in meaning:
            needless.setdefault(meaning.partition(NO_EFFECT)[2].removesuffix("."), []).append(name)
    unsupported: dict[str, list[str]] = {}
    for name in sorted(of_broker.keys() - listed.keys()):
        unsupported.setdefault(of_broker[name].meaning, []).append(name)
    return f"""# Settings

{GENERATED}

## Broker

    norn serve --config server.properties     # or a TOML file
    NORN_LOG_RETENTION_MS=3600000 norn serve  # overrides the file
    norn serve --set log.retention.ms=3600000 # overrides both
    norn settings retention                   # lists the settings with this word in their names

Clients can change a *dynamic* setting while the broker runs, for one broker or for all. The others need a restart.

{table(["setting", "type", "default", "dynamic", "meaning"], supported)}
## Topic

    norn topic create orders --config retention.ms=3600000
    norn settings --topic

Clients can change each of these at any time. A topic without a value of its own inherits the broker's setting, if there is one.

{table(["setting", "type", "default", "broker's setting", "meaning"], of_topics)}
## Settings without an effect

Brokers and topics accept any valid value for these.

{reasons(needless)}
## Kafka's settings that Norn does not support

A configuration may state Kafka's default. Another value is ignored with a warning. It prevents the start if ignoring it would make the
broker less safe than requested.

{reasons(unsupported)}"""


def apis_page(broker: Broker) -> str:
    versions = api_versions(broker)
    rows = [(str(key), ApiKey(key).name, str(low) if low == high else f"{low} to {high}") for key, (low, high) in versions.items()]
    return f"""# APIs

{GENERATED}

A broker advertises these {len(rows)} APIs of Kafka's protocol in its ApiVersions response.

{table(["key", "API", "versions"], rows)}
Kafka 4 has removed Produce 0 to 2, Fetch 0 to 3, ListOffsets 0 and OffsetCommit 1. Norn serves them for [old clients](../operating/consumers.md#old-clients).

A listener without [SASL](../security/sasl.md) answers SaslHandshake and SaslAuthenticate with ILLEGAL_SASL_STATE. Norn has no delegation
tokens, so their four APIs get DELEGATION_TOKEN_AUTH_DISABLED, or DELEGATION_TOKEN_REQUEST_NOT_ALLOWED for an anonymous client.
The APIs of share state and of Streams groups (83 to 89) get UNSUPPORTED_VERSION. All of these are listed because tools guess a broker's
release from its APIs. A request for an API outside the table closes the connection.
"""


def metrics_page(data: Path) -> str:
    rows = [(code(name), metric.kind, code(*sorted(metric.labels)), metric.meaning) for name, metric in metrics(data).items()]
    return f"""# Metrics

{GENERATED}

    curl http://127.0.0.1:9644/metrics

Each node serves its metrics in Prometheus' text format on `http.port`. Names that begin with `kafka_` follow Kafka's JMX exporter. A
histogram has the series `_bucket`, `_sum` and `_count`. The metrics of mirrors, of logins and of OAUTHBEARER exist only on a node that has those.

{table(["metric", "type", "labels", "meaning"], rows)}"""


def pages(data: Path) -> dict[str, str]:
    """The text of each page, by its file's name."""
    with Broker(data / "single") as broker:
        single = {"settings.md": settings_page(broker), "apis.md": apis_page(broker)}
    return single | {"metrics.md": metrics_page(data)}


if __name__ == "__main__":
    PAGES.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as directory:
        for file, page in pages(Path(directory)).items():
            (PAGES / file).write_text(page)
