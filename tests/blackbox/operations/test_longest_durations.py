"""The largest value of a duration is a way to say "never", and causes no overflow."""

import re

from broker import ROOT, Cluster
from commands import Commands, numbers

LARGEST = {"long": 2**63 - 1, "int": 2**31 - 1}
# The table of settings has a lower maximum for these.
BOUNDED = ("remote.log.storage.timeout.ms", "sasl.oauthbearer.")
ROW = re.compile(r"^\| `(\S+\.(?:ms|seconds|minutes|hours))` \| (long|int) \|", re.MULTILINE)


def largest_durations(section):
    """The settings of one section of the reference that could overflow. An `int` of milliseconds is only 25 days."""
    text = (ROOT / "docs/reference/settings.md").read_text().split(f"\n## {section}\n")[1].split("\n## ")[0]
    rows = [(name, kind) for name, kind in ROW.findall(text) if not name.startswith(BOUNDED)]
    return {name: LARGEST[kind] for name, kind in rows if kind == "long" or not name.endswith(".ms")}


def test_a_cluster_serves_and_stops_with_the_largest_value_of_each_duration(tmp_path):
    settings = largest_durations("Broker")
    assert "leader.imbalance.check.interval.seconds" in settings
    (tmp_path / "store").mkdir()
    with Cluster(2, tmp_path, remote__log__storage__url=f"file://{tmp_path}/store", **settings) as cluster:
        cli = Commands(cluster.bootstrap)
        topics = {"deleted": {}, "compacted": {"cleanup.policy": "compact"}, "tiered": {"remote.storage.enable": "true"}}
        for topic, configs in topics.items():
            cli.create(topic, **largest_durations("Topic"), **configs)
            cli.done("topic", "produce", topic, "-k", "key", input="\n".join(numbers(3)))
            assert cli.consumed(topic) == numbers(3)
        assert cluster.nodes[1].stop() == 0
