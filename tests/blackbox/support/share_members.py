"""Members of share groups, of the Java client and of librdkafka, and what they have seen.

A record's value says what a member does with it: `reject`, `release`, `release-once`, or `slow`, which it accepts only after 1.2 s the
first time. It accepts all others. After each poll it waits for the confirmation.
"""

import contextlib
import itertools
import subprocess
import threading
import time
from typing import NamedTuple

from broker import JAVA_JAR
from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from waiting import wait_for

# Broker settings with which members get their partitions soon, and tests may use short locks.
PROMPT = {
    "group.share.heartbeat.interval.ms": 500,
    "group.share.min.heartbeat.interval.ms": 200,
    "group.share.min.record.lock.duration.ms": 100,
    "share.coordinator.state.topic.num.partitions": 1,
    "offsets.topic.num.partitions": 1,
}


def configure(commands, group, **settings):
    """Settings of a group, without their prefix `share.`. Unless they say otherwise, it begins at the earliest offset."""
    named = {"share." + name.replace("_", "."): str(value) for name, value in {"auto_offset_reset": "earliest", **settings}.items()}
    entries = [ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in named.items()]
    [done] = commands.admin.incremental_alter_configs([ConfigResource("group", group, incremental_configs=entries)]).values()
    done.result(60)


class Event(NamedTuple):
    at: float
    member: str
    # got, confirmed or unconfirmed
    kind: str
    # The partition and the offset.
    record: tuple[int, int]
    deliveries: int = 0
    value: str = ""


class Group:
    """The events of a group's members, in the order in which they were reported."""

    def __init__(self):
        self.events, self.errors, self.running = [], [], set()

    def report(self, member, kind, *words):
        if kind == "stopped":
            self.running.remove(member)
        elif kind == "error":
            self.errors.append(" ".join(words))
        else:
            delivery = (int(words[2]), words[3]) if kind == "got" else ()
            self.events.append(Event(time.monotonic(), member, kind, (int(words[0]), int(words[1])), *delivery))

    def all(self, kind):
        assert not self.errors, self.errors
        return [event for event in self.events if event.kind == kind]

    def values(self):
        return {event.value for event in self.all("got")}

    def deliveries(self, value):
        return [event.deliveries for event in self.all("got") if event.value == value]

    def confirmed(self):
        """The values whose acceptance or rejection is confirmed."""
        records = {event.record for event in self.all("confirmed")}
        return {event.value for event in self.all("got") if event.record in records}


class Client:
    """Starts and stops members."""

    names = itertools.count()

    @contextlib.contextmanager
    def members(self, count, bootstrap, group_id, topic):
        group = Group()
        names = [f"m{next(self.names)}" for _ in range(count)]
        group.running.update(names)
        for name in names:
            self.start(group, name, bootstrap, group_id, topic)
        try:
            yield group
        finally:
            for name in names:
                self.stop(name)
            wait_for(lambda: not group.running)
        assert not group.errors, group.errors

    def start(self, group, name, bootstrap, group_id, topic):
        raise NotImplementedError

    def stop(self, name):
        raise NotImplementedError


class Java(Client):
    def __init__(self):
        command = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{JAVA_JAR}:{JAVA_JAR.parent}/libs/*", "norn.ShareMembers"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        self.groups = {}
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            words = line.split()
            self.groups[words[0]].report(*words)

    def start(self, group, name, bootstrap, group_id, topic):
        self.groups[name] = group
        print("start", name, bootstrap, group_id, topic, file=self.process.stdin)

    def stop(self, name):
        print("stop", name, file=self.process.stdin)

    def close(self):
        self.process.kill()
        self.process.wait()


class Librdkafka(Client):
    def __init__(self):
        self.stopped = set()

    def start(self, group, name, bootstrap, group_id, topic):
        settings = {"bootstrap.servers": bootstrap, "group.id": group_id, "share.acknowledgement.mode": "explicit", "log_level": 0,
                    "max.poll.records": 20, "reconnect.backoff.max.ms": 200}
        threading.Thread(target=self.run, args=(group, name, settings, topic), daemon=True).start()

    def stop(self, name):
        self.stopped.add(name)

    def run(self, group, name, settings, topic):
        try:
            with ShareConsumer(settings) as consumer:
                consumer.subscribe([topic])
                while name not in self.stopped:
                    self.process(group, name, consumer)
        except KafkaException as error:
            group.report(name, "error", str(error))
        finally:
            group.report(name, "stopped")

    def process(self, group, name, consumer):
        finished = []
        for record in consumer.poll(0.1):
            if record.error():
                raise KafkaException(record.error())
            value, deliveries = record.value().decode(), record.delivery_count()
            group.report(name, "got", record.partition(), record.offset(), deliveries, value)
            if (value, deliveries) == ("slow", 1):
                time.sleep(1.2)
            if value == "release" or (value, deliveries) == ("release-once", 1):
                consumer.acknowledge(record, AcknowledgeType.RELEASE)
            else:
                consumer.acknowledge(record, AcknowledgeType.REJECT if value == "reject" else AcknowledgeType.ACCEPT)
                finished.append(record)
        for partition, error in consumer.commit_sync(30).items():
            for record in finished:
                if record.partition() == partition.partition:
                    group.report(name, "unconfirmed" if error else "confirmed", record.partition(), record.offset())
