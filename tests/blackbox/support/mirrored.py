"""A mirror between two clusters that a test has started."""

from contextlib import contextmanager

from broker import Broker, norn
from commands import Commands
from waiting import wait_for

# For both clusters. A planned promotion then takes two seconds.
QUICK = {"mirror.sync.interval.ms": 200, "offsets.topic.num.partitions": 2, "transaction.state.log.num.partitions": 1,
         "group.initial.rebalance.delay.ms": 0}


def records(cluster: Commands, topic, **options):
    """All that a consumer sees of a topic's committed records."""
    return [(it.partition(), it.offset(), it.timestamp(), it.key(), it.value(), it.headers()) for it in cluster.read(topic, **options)]


@contextmanager
def idle_mirror(directory, target, read_metrics):
    """Gives a secured broker or cluster a mirror without topics, since the metrics of mirrors exist only with one."""
    flags = ["-b", target.bootstrap, "--command-config", target.security.admin_config]
    with Broker(directory / "source") as source:
        created = norn("mirror", "create", "idle", "--from", source.bootstrap, "--topics", ".*", *flags)
        assert created.returncode == 0, created.stderr
        wait_for(read_metrics, lambda page: "norn_mirror_topics{" in page and "norn_mirror_failing_partitions{" in page)
        yield


class Mirror:
    """The mirror `name` in the cluster `target`."""

    def __init__(self, name, source: Commands, target: Commands):
        self.name, self.source, self.target = name, source, target

    def creation(self, topics, *flags):
        """The words of the command that creates the mirror, for a source without TLS and SASL."""
        return ["mirror", "create", self.name, "--from", self.source.settings["bootstrap.servers"], "--topics", topics, *flags]

    def create(self, topics, *flags):
        self.target.done(*self.creation(topics, *flags))
        return self

    def status(self):
        return self.target.json("mirror", "status", self.name)

    def wait_for(self, topic, **fields):
        """The topic's status, once it has these fields."""
        def matching(status):
            return [it for it in status["topics"] if it.items() >= {"name": topic, **fields}.items()]

        return matching(wait_for(self.status, matching))[0]

    def wait_until_equal(self, topic):
        """The records of the source, once the mirror has the same."""
        self.wait_for(topic, state="copying", lag=0)
        expected = records(self.source, topic)
        wait_for(lambda: records(self.target, topic) == expected)
        return expected

    def promote(self, *words):
        return self.target.json("mirror", "promote", self.name, *words)

    def waits(self, *topics):
        """What a planned promotion says when it gives up."""
        return self.target.failed("mirror", "promote", self.name, *topics, "--timeout", 1)
