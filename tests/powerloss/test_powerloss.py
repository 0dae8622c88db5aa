"""Tests the real process with simulated power losses. SIGKILL keeps the page cache, so the test removes unsynced changes.

Each round starts the broker on the files after the last power loss. It checks that all acknowledged records can be read,
produces more, and ends with the next loss. `NORN_TEST_SEED` repeats the random choices, but not their timing.
"""

import os
import random
import shutil
import time

import confluent_kafka
import pytest
from broker import Broker, free_port
from confluent_kafka.admin import AdminClient, NewTopic
from crash import Disk, build_recorder, recording
from load import Load, Reader, create_topics, producers

ROUNDS = int(os.environ.get("NORN_TEST_ROUNDS", "20"))
NODES = [1, 2, 3]
CLUSTER_ROUNDS = int(os.environ.get("NORN_TEST_ROUNDS", "3"))
SMALL = {"log__segment__bytes": 1 << 20, "internal__journal__file__bytes": 1 << 20, "offsets__topic__num__partitions": 2}


@pytest.fixture(scope="module")
def recorder(module_path):
    """The preload library."""
    return build_recorder(module_path)


class Machine:
    """A broker whose disk changes are recorded, and which can lose power."""

    def __init__(self, directory, recorder, rng, **settings):
        self.rng, self.recorder = rng, recorder
        self.broker = Broker(directory, **settings)
        self.data = self.broker.directory / "data"
        self.data.mkdir()
        self.records, self.lost, self.changes = self.broker.directory / "records", 0, 0

    def watch(self, syncs="obey"):
        """Marks the current files as durable and starts recording."""
        self.disk = Disk(self.data)
        self.records.unlink(missing_ok=True)
        self.broker.env = recording(self.recorder, self.data, self.records, syncs)

    def lose_power(self):
        if self.broker.alive():
            self.broker.kill()
        # A process that was killed before its first change has not recorded any.
        if self.records.exists():
            self.changes += self.disk.play(self.records.read_bytes())
        self.lost += self.disk.lose_power(self.rng)

    def lose_power_while_starting(self):
        self.watch()
        process = self.broker.launch()
        time.sleep(self.rng.uniform(0, 0.15))
        process.kill()
        process.wait(10)
        self.lose_power()


class Topics:
    """Creates and deletes topics with one record each, and remembers the acknowledgements."""

    def __init__(self, bootstrap, rng):
        self.bootstrap, self.rng = bootstrap, rng
        self.there, self.gone, self.count = set(), set(), 0

    def change_some(self, seconds):
        admin = AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        producer = confluent_kafka.Producer({"bootstrap.servers": self.bootstrap, "acks": "all", "log_level": 0})
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            name = f"topic-{self.count}"
            self.count += 1
            admin.create_topics([NewTopic(name, 2)])[name].result(20)
            errors = []
            producer.produce(name, name, partition=0, on_delivery=lambda error, _: errors.append(error))
            assert producer.flush(20) == 0 and errors == [None], errors
            self.there.add(name)
            if len(self.there) > 3:
                name = self.rng.choice(sorted(self.there))
                self.there.remove(name)
                admin.delete_topics([name])[name].result(20)
                self.gone.add(name)
            time.sleep(0.02)
        # If the power fails during a creation, both outcomes are valid.
        admin.create_topics([NewTopic(f"topic-{self.count}", 2)])
        self.count += 1

    def check(self):
        consumer = confluent_kafka.Consumer({"bootstrap.servers": self.bootstrap, "group.id": "t", "log_level": 0,
                                             "auto.offset.reset": "error"})
        found = set(consumer.list_topics(timeout=20).topics)
        assert self.there <= found, f"lost topics: {sorted(self.there - found)}"
        assert not self.gone & found, f"deleted topics are back: {sorted(self.gone & found)}"
        if self.there:
            consumer.assign([confluent_kafka.TopicPartition(name, 0, 0) for name in self.there])
            messages = consumer.consume(len(self.there), 20)
            assert {(m.topic(), m.value().decode()) for m in messages} == {(name, name) for name in self.there}
        consumer.close()


def random_choices():
    seed = os.environ.get("NORN_TEST_SEED") or str(random.SystemRandom().randrange(1 << 32))
    print(f"NORN_TEST_SEED={seed}")
    return random.Random(seed)


def check(readers, loads):
    for reader, load in zip(readers, loads):
        known = dict(load.acked)
        reader.catch_up(again=True)
        lost = reader.missing(known)
        assert not lost, f"{len(lost)} of {len(known)} acknowledged records of {reader.topic} are missing: {lost[:5]}"


@pytest.mark.slow
def test_acknowledged_records_survive_a_power_loss(tmp_path, recorder):
    rng = random_choices()
    machine = Machine(tmp_path, recorder, rng, **SMALL)
    broker = machine.broker
    machine.watch()
    broker.start()
    create_topics(broker.bootstrap, "idempotent", "plain")
    loads = producers(broker.bootstrap, queue=50)
    readers = [Reader(broker.bootstrap, load.topic) for load in loads]
    topics = Topics(broker.bootstrap, rng)
    for _ in range(ROUNDS):
        for load in loads:
            load.await_ack()
        topics.change_some(rng.uniform(0.05, 0.4))
        machine.lose_power()
        if rng.random() < 0.3:
            machine.lose_power_while_starting()
        machine.watch()
        broker.start()
        check(readers, loads)
        topics.check()
    for load in loads:
        load.stop()
    check(readers, loads)
    readers[0].assert_each_once_in_order()
    readers[1].assert_rising()
    assert loads[0].failed == 0
    print(f"{ROUNDS} losses: {machine.lost} of {machine.changes} changes undone, "
          f"acknowledged {[len(load.acked) for load in loads]} records and {topics.count} topics")
    assert machine.lost > ROUNDS, "the losses took nothing away: the test proves nothing"
    assert broker.stop() == 0


@pytest.mark.slow
def test_acknowledged_records_survive_a_power_loss_of_all_nodes(tmp_path, recorder):
    """After the last loss, one node never returns."""
    rng = random_choices()
    voters = ",".join(f"{node}@127.0.0.1:{free_port()}" for node in NODES)
    machines = [
        Machine(tmp_path / str(node), recorder, rng, node__id=node, controller__quorum__voters=voters, **SMALL) for node in NODES
    ]
    bootstrap = ",".join(machine.broker.bootstrap for machine in machines)

    def start():
        for machine in machines:
            machine.watch()
            machine.broker.launch()
        for machine in machines:
            machine.broker.wait_until_ready()

    start()
    create_topics(bootstrap, "idempotent")
    load = Load(bootstrap, "idempotent", 50, **{"enable.idempotence": True, "message.timeout.ms": 300_000})
    reader, topics = Reader(bootstrap, "idempotent"), Topics(bootstrap, rng)
    for rounds_left in reversed(range(CLUSTER_ROUNDS + 1)):
        load.await_ack()
        topics.change_some(rng.uniform(0.05, 0.4))
        for machine in machines:
            machine.broker.process.kill()
        for machine in machines:
            machine.lose_power()
        if not rounds_left:
            machines.remove(rng.choice(machines))
        start()
        load.await_ack()
        check([reader], [load])
        topics.check()
    load.stop()
    check([reader], [load])
    reader.assert_each_once_in_order()
    assert load.failed == 0
    lost = [machine.lost for machine in machines]
    print(f"{CLUSTER_ROUNDS + 1} losses of three nodes: {lost} changes undone, acknowledged {len(load.acked)} records and {topics.count} topics")
    assert min(lost) > CLUSTER_ROUNDS, "the losses took nothing away: the test proves nothing"
    for machine in machines:
        assert machine.broker.stop() == 0


def lose_what_was_never_synced(machine):
    """Runs a load against a broker with ineffective syncs, then simulates a power loss. Returns readers and loads.
    The metadata log keeps everything, since the broker would often find it corrupt and not start."""
    broker = machine.broker
    broker.start()
    create_topics(broker.bootstrap, "idempotent", "plain")
    assert broker.stop() == 0
    machine.watch(syncs="ignore")
    broker.start()
    loads = producers(broker.bootstrap, queue=50)
    readers = [Reader(broker.bootstrap, load.topic) for load in loads]
    for load in loads:
        load.await_ack()
    time.sleep(0.5)
    broker.kill()
    metadata, kept = machine.data / "__cluster_metadata", broker.directory / "metadata"
    metadata.rename(kept)
    machine.lose_power()
    shutil.rmtree(metadata)
    kept.rename(metadata)
    # Without its syncs, the journal may be corrupt too.
    (machine.data / "accept-lost-records").touch()
    for load in loads:
        load.stopping.set()
        load.thread.join()
    machine.watch()
    broker.start()
    return readers, loads


@pytest.mark.slow
def test_ineffective_syncs_are_detected(tmp_path, recorder):
    for attempt in range(6):
        (tmp_path / str(attempt)).mkdir()
        machine = Machine(tmp_path / str(attempt), recorder, random.Random(f"no syncs {attempt}"), **SMALL)
        started = lose_what_was_never_synced(machine)
        try:
            check(*started)
        except AssertionError as found:
            # Records are gone without a trace, or the journal knows that there were some.
            assert "are missing" in str(found) or "Invalid message" in str(found)
            return
        # What was never synced may also have reached the disk.
    pytest.fail("all records were there each time")
