"""`norn node` and `norn cluster balance`: nodes join and leave while clients go on."""

import shutil
import struct
import threading
from contextlib import contextmanager

import pytest
from broker import FULL, IS_OPTIMISED, running, start, wait_until_healthy
from confluent_kafka import Consumer, KafkaError
from load import PARTITIONS, QUICK, Reader, TimedLoad
from node_commands import SECONDS, attempt, begun, exchange, fill, is_moving, listed, private, run, throttle
from voters import BOOTSTRAP_SERVERS, create, founders, node
from waiting import wait_for

INVALID_REQUEST, POLICY_VIOLATION, NOT_REGISTERED = 42, 44, 102


def unregister(through, node_id):
    response = exchange(through, struct.pack(">hhihbib", 64, 0, 1, -1, 0, node_id, 0))
    return int.from_bytes(response[5:7], "big"), response[7:].decode(errors="replace")


def refusal(through, command):
    done = attempt(through, command)
    assert done.returncode == 1, done.stdout + done.stderr
    return done.stderr


class Group:
    """Two consumers of one group, which commit often, and keep each record and each error that they get."""

    def __init__(self, bootstrap, topic):
        self.records, self.errors, self.shares, self.stopping = [], [], {}, threading.Event()
        self.config = {"bootstrap.servers": bootstrap, "group.id": "billing", "auto.offset.reset": "earliest",
                       "auto.commit.interval.ms": 100, "heartbeat.interval.ms": 200, "on_commit": self.committed, **QUICK}
        self.threads = [threading.Thread(target=self.consume, args=(n, topic), daemon=True) for n in range(2)]
        for thread in self.threads:
            thread.start()
        wait_for(lambda: sorted(self.shares.values()) == [1, 2])

    def committed(self, error, _):
        """Other errors of a commit belong to the first rebalance, or to the broker that is killed. A commit waits 2 s for a coordinator
        that loads, which only the full tests may rely on: the others share their machine."""
        if FULL and error and error.code() == KafkaError.COORDINATOR_LOAD_IN_PROGRESS:
            self.errors.append(error)

    def consume(self, member, topic):
        consumer = Consumer(self.config)
        consumer.subscribe([topic], on_assign=lambda _, share: self.shares.update({member: len(share)}))
        while not self.stopping.is_set():
            for message in consumer.consume(100, 0.05):
                if message.error():
                    self.errors.append(message.error())
                else:
                    self.records.append((message.partition(), message.offset(), int(message.value())))
        consumer.close()

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join(SECONDS)


@contextmanager
def clients(nodes, survivor):
    """An idempotent producer and a group. In the end none has seen an error, and each record is stored and consumed once."""
    bootstrap = ",".join(each.bootstrap for each in nodes)
    create(nodes[0], "orders", replication_factor=3)
    group = Group(bootstrap, "orders")
    load = TimedLoad(bootstrap, "orders", pause=0.01, **{"enable.idempotence": True})
    try:
        wait_for(lambda: len(load.gaps) == PARTITIONS)
        load.take_gaps()
        yield load
        load.take_gaps()
        wait_for(lambda: len(load.gaps) == PARTITIONS)
        load.stop()
        wait_for(lambda: len(group.records) >= len(load.acked))
    finally:
        load.stopping.set()
        group.stop()
    assert (load.failed, group.errors) == (0, [])
    assert sorted(group.records) == sorted((*at, value) for at, value in load.acked.items())
    reader = Reader(survivor.bootstrap, "orders")
    reader.catch_up()
    assert reader.missing(load.acked) == []
    reader.assert_each_once_in_order()


@pytest.fixture
def five(tmp_path):
    """Three founders that run, and two nodes that would join them."""
    first, peers = founders(tmp_path, 3, {"offsets.topic.num.partitions": 50 if FULL else 5})
    later = [node(tmp_path, each, {BOOTSTRAP_SERVERS: ",".join(peers)}) for each in (4, 5)]
    with running(*first):
        wait_until_healthy(first[0].bootstrap)
        try:
            yield [*first, *later]
        finally:
            for each in later:
                each.__exit__()
    assert not [log for log in tmp_path.glob("*/*.log") if "panicked" in log.read_text(errors="replace")]


def join(through, *nodes):
    start(*nodes)
    for each in nodes:
        assert f"node {each.id} votes" in run(through, f"node add {each.id}")


@pytest.mark.timed
def test_two_nodes_join_two_leave_and_the_last_founder_is_killed_under_load(five):
    one, two, three, *later = five
    with clients([one, two, three], later[0]) as load:
        join(one, *later)
        for each in (one, two):
            assert f"node {each.id} is removed" in run(each, f"node remove {each.id}")
            assert each.process.wait(SECONDS) == 0, each.log()
        load.await_ack()
        pause = max(load.take_gaps().values())
        print(f"longest pause of a partition before the kill: {pause:.3f} s")
        assert pause < (0.5 if FULL and IS_OPTIMISED else 3)
        assert listed(three, "QUORUM") == {3: "voter", 4: "voter", 5: "voter"}
        wait_until_healthy(three.bootstrap)
        three.kill()


@pytest.mark.full
def test_the_same_with_the_controller_killed_in_the_middle_of_a_move(five):
    one, two, three, *later = five
    fill(one, "ballast")
    with clients([one, two, three], later[0]):
        join(one, *later)
        throttle(one, 1000)
        with begun(one, "node remove 1") as removal:
            wait_for(lambda: is_moving(two, "ballast"))
            controller = five[private(two)["controller"] - 1]
            controller.kill()
            witness = two if controller is not two else three
            wait_for(lambda: private(witness)["controller"] not in (None, controller.id))
            assert is_moving(witness, "ballast")
            start(controller)
            throttle(witness, None)
            assert removal.wait(SECONDS) == 0, removal.stdout.read()
        run(two, "node remove 2")
        wait_until_healthy(three.bootstrap)
        three.kill()


def test_a_removal_is_refused_cancelled_and_repeated_and_a_balance_fills_a_new_node(five):
    one, two, three, four, five = five
    fill(one, "ballast")
    assert "topic ballast has 3 replicas and 2 broker(s) would remain" in refusal(one, "node remove 3")
    assert "node 9 is not in the cluster" in refusal(one, "node remove 9")
    assert [private(one, body)["error_code"] for body in (b"", b"\xff", b'{"command":"balance","at_once":true}')] == [INVALID_REQUEST] * 3
    start(four)
    wait_for(lambda: listed(one, "STATE").get(4) == "active")

    throttle(one, 1000)
    with begun(one, "node remove 3") as removal:
        wait_for(lambda: is_moving(one, "ballast"))
        assert "warning" in removal.stdout.readline()
        assert "left" in removal.stdout.readline()
        run(two, "node remove 3 --cancel")
        assert removal.wait(SECONDS) == 1 and "was cancelled" in removal.stdout.read()
    wait_for(lambda: listed(one, "REPLICAS") == {1: "3", 2: "3", 3: "3", 4: "0"})
    with begun(one, "node remove 3"):
        wait_for(lambda: is_moving(one, "ballast"))
    assert listed(one, "STATE")[3] == "active,leaving"
    assert "is being removed" in refusal(one, "node add 3")
    throttle(one, None)
    run(two, "node remove 3")
    assert "node 3 is removed" in run(two, "node remove 3")
    assert three.process.wait(SECONDS) == 0
    assert three.launch().wait(SECONDS) == 2 and "was removed" in three.log()

    shutil.rmtree(three.directory / "data")
    three.settings = {**three.settings, "controller.quorum.voters": "", BOOTSTRAP_SERVERS: four.settings[BOOTSTRAP_SERVERS]}
    join(one, three)
    assert "partitions to move" in run(one, "cluster balance --dry-run")
    assert listed(one, "REPLICAS")[3] == "0"
    assert "the balance is done" in run(one, "cluster balance")
    assert sorted(listed(one, "REPLICAS").values()) == ["2", "2", "2", "3"]
    assert run(one, "cluster balance --dry-run") == "nothing to move\n"

    assert [unregister(one, each)[0] for each in (4, 9)] == [POLICY_VIOLATION, NOT_REGISTERED]
    four.kill()
    run(one, "node remove 4")
    start(five)
    assert five.stop() == 0
    assert unregister(one, 5)[0] == 0
    assert listed(one, "REPLICAS") == {1: "3", 2: "3", 3: "3"}
    wait_until_healthy(one.bootstrap)
