"""Members of a group in librdkafka and Java, which note when they get and give up partitions, and what they read."""

import contextlib
import subprocess
import threading
import time

from broker import JAVA_JAR
from confluent_kafka import Consumer
from waiting import wait_for

TIMEOUT_S = 240


class Member:
    """Runs in a thread. Both clients commit on their own, and before they give up a partition."""

    def __init__(self):
        # The time on the machine's monotonic clock, the partition, and whether the member has it from then on.
        self.changes = []
        self.values = set()
        self.error = None
        self.leaving = threading.Event()
        self.thread = threading.Thread(target=self.guarded, daemon=True)
        self.thread.start()

    def guarded(self):
        try:
            self.run()
        except Exception as error:  # noqa: BLE001
            self.error = error

    def run(self):
        raise NotImplementedError

    @property
    def partitions(self):
        return {partition for partition, is_owned in {change[1]: change[2] for change in list(self.changes)}.items() if is_owned}

    def leave(self):
        self.leaving.set()
        self.thread.join(TIMEOUT_S)
        assert not self.thread.is_alive() and self.error is None, self.error


class Librdkafka(Member):
    def __init__(self, bootstrap, group, subscription, **settings):
        self.subscription = subscription
        self.settings = {"bootstrap.servers": bootstrap, "group.id": group, "group.protocol": "consumer", "auto.offset.reset": "earliest",
                         "auto.commit.interval.ms": 200, "reconnect.backoff.max.ms": 500, "fetch.wait.max.ms": 100, "log_level": 0,
                         **{name.replace("__", "."): value for name, value in settings.items()}}
        super().__init__()

    def run(self):
        def note(is_owned):
            return lambda _, partitions: self.changes.extend((time.monotonic_ns(), (it.topic, it.partition), is_owned) for it in partitions)

        with contextlib.closing(Consumer(self.settings)) as consumer:
            # While librdkafka looks up the topic ids of its first assignment, its heartbeats say that it owns nothing. The
            # coordinator, like Kafka's, may then pass those partitions on, and the member still takes them. So it learns the ids first.
            consumer.list_topics(timeout=TIMEOUT_S)
            consumer.subscribe([self.subscription], on_assign=note(True), on_revoke=note(False), on_lost=note(False))
            while not self.leaving.is_set():
                if (message := consumer.poll(0.05)) is not None:
                    assert not message.error() or not message.error().fatal(), message.error()
                    if not message.error():
                        self.values.add(message.value().decode())


class Java(Member):
    def __init__(self, bootstrap, group, subscription):
        java = ["java", "-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{JAVA_JAR}:{JAVA_JAR.parent}/libs/*"]
        command = [*java, "norn.GroupMember", bootstrap, group, subscription]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        super().__init__()

    def run(self):
        for line in self.process.stdout or []:
            match line.split():
                case ["read", value]:
                    self.values.add(value)
                case [change, at, topic, index]:
                    self.changes.append((int(at), (topic, int(index)), change == "assigned"))
        assert self.process.wait(TIMEOUT_S) == 0

    def leave(self):
        assert self.process.stdin
        self.process.stdin.close()
        super().leave()


class Group:
    """All members that a group has had. At its end they leave, and no partition may have had two owners at a time."""

    def __init__(self, bootstrap, name):
        self.bootstrap, self.name, self.members = bootstrap, name, []

    def join(self, client, subscription, **settings):
        self.members.append(client(self.bootstrap, self.name, subscription, **settings))
        return self.members[-1]

    @property
    def present(self):
        return [member for member in self.members if not member.leaving.is_set()]

    def wait_until(self, condition):
        def progress():
            assert not any(member.error for member in self.members), [member.error for member in self.members]
            return [(member.partitions, len(member.values)) for member in self.present]

        wait_for(progress, lambda _: condition(), timeout=TIMEOUT_S)

    def wait_for_shares(self, *counts):
        self.wait_until(lambda: sorted(len(member.partitions) for member in self.present) == sorted(counts))

    def wait_for_values(self, values):
        self.wait_until(lambda: not set(values).difference(*(member.values.copy() for member in self.members)))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for member in self.present:
            member.leave()
        owners = {}
        changes = [(*change, number) for number, member in enumerate(self.members) for change in member.changes]
        for _at, partition, is_owned, number in sorted(changes):
            assert owners.setdefault(partition, number) == number, f"{partition} has had two owners: {sorted(changes)}"
            if not is_owned:
                del owners[partition]
