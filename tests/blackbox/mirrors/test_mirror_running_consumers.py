"""Java's consumers follow a failover without a restart. `make mirror-test` runs it."""

import subprocess
from contextlib import contextmanager

import pytest
from broker import JAVA_JAR, Broker
from cluster import free_port
from commands import Commands, numbers
from mirrored import QUICK, Mirror
from mirrored_records import wait_until_copied
from waiting import wait_for

pytestmark = pytest.mark.full

GROUPS = ["classic", "consumer"]
MEMBERS = [f"shared:{group}:earliest" for group in GROUPS]
RESETS = ["earliest", "latest", "none"]
TOPICS = ["level", "ahead", "shared"]
COPIED = numbers(10)
LOST = ["lost"] * 3
NEW = numbers(10, 15)


@contextmanager
def consuming(path, bootstrap, names):
    """Yields a function that waits until each consumer has printed as much as expected, and compares that."""
    java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{JAVA_JAR}:{JAVA_JAR.parent}/libs/*", "norn.Failover"]
    with open(path, "w") as output, subprocess.Popen([*java, bootstrap, *names], stdin=subprocess.PIPE, stdout=output) as process:
        def printed():
            assert process.poll() is None
            lines = [line.split() for line in path.read_text().split("\n")[:-1]]
            return {name: [text for consumer, text in lines if consumer == name] for name in names}

        def check(expected):
            assert wait_for(printed, lambda seen: all(len(seen[name]) >= len(expected[name]) for name in names)) == expected

        yield check


@pytest.mark.parametrize("reconnects", ["before the promotion", "after the promotion"])
def test_running_consumers_keep_their_positions_or_learn_of_the_truncation(tmp_path, reconnects):
    expected = {f"{topic}:assign:{reset}": [] for topic in ("level", "ahead") for reset in RESETS} | {name: ["joined"] for name in MEMBERS}

    def write(cluster, topics, values):
        for topic in topics:
            cluster.write(topic, values)
        for name, texts in expected.items():
            if name.split(":")[0] in topics:
                texts.extend(values)

    with Broker(tmp_path / "source", **QUICK) as old, Broker(tmp_path / "target", **QUICK) as new:
        source, target = Commands(old.bootstrap), Commands(new.bootstrap)
        for topic in TOPICS:
            source.create(topic)
        # The source's epochs rise above those of the copies.
        for _ in range(6):
            old.stop()
            old.start()
        write(source, TOPICS, COPIED)
        mirror = Mirror("old", source, target).create(".*", "--wait")

        # The standby listens at this port only after the failover, as if a name had been changed to lead there.
        port = free_port()
        with consuming(tmp_path / "consumed", f"{old.bootstrap},127.0.0.1:{port}", list(expected)) as check:
            for topic in TOPICS:
                wait_until_copied(source, target, topic)
            for group in GROUPS:
                wait_for(lambda: target.committed(group, "shared") == [len(COPIED)])
            new.stop()
            write(source, ["ahead"], LOST)
            check(expected)
            old.kill()

            def promote():
                mirror.promote("--force")
                write(mirror.target, ["level", "ahead"], NEW)

            # The consumers with a reset policy go back to the end of the copy by themselves.
            expected["ahead:assign:none"].append(f"truncated-at-{len(COPIED)}")
            for name in MEMBERS:
                expected[name].append("joined")
            if reconnects == "after the promotion":
                new.start()
                promote()
                new.stop()
            new.port = port
            new.settings["listeners"] = f"PLAINTEXT://{new.bootstrap}"
            mirror.target = Commands(new.start().bootstrap)
            check(expected)

            if reconnects == "before the promotion":
                promote()
            # A member would repeat what it reads before it has joined again, as after any loss of its membership.
            write(mirror.target, TOPICS, ["last"])
            check(expected)
