"""`norn metadata recover` with real processes: one survivor, several, former voters that return, and new nodes."""

import json
import shutil
import signal
import subprocess

import pytest
from broker import Broker, admin_of, freeze, norn, partitions_of, start, wait_until_healthy
from cluster import free_port
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from kafka import KafkaAdminClient, TopicPartition
from waiting import wait_for

OUTDATED = "the cluster was recovered from a lost majority without this node"
JUMP = 1_000_000
SERVERS = "controller.quorum.bootstrap.servers"


class Node(Broker):
    """A node that the test may also recover. Those with `peers` state the voters."""

    def __init__(self, directory, node_id, peers=None, **settings):
        if peers:
            settings["controller.quorum.voters"] = ",".join(f"{node}@{at}" for node, at in peers.items())
        super().__init__(directory / str(node_id), node__id=node_id, **settings)

    def recover(self, *flags):
        return norn("metadata", "recover", *(word for key, value in self.settings.items() for word in ("--set", f"{key}={value}")), *flags)

    def recovered(self, *flags):
        done = self.recover(*flags)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def refuses(self, text, *flags):
        before = self.metadata_files()
        done = self.recover(*flags)
        assert done.returncode == 1 and text in done.stderr, done
        assert self.alive() or self.metadata_files() == before

    def report(self):
        path = self.directory / "report"
        path.write_text(self.recovered("--report"))
        return path

    def metadata_files(self):
        return {path: path.read_bytes() for path in [self.data / "meta.properties", *self.data.glob("__cluster_metadata*/*")]}

    def ends_as_outdated(self):
        assert self.process.wait(60) == 2 and OUTDATED in self.log(), self.log()


@pytest.fixture
def new_node(tmp_path):
    nodes = []

    def new(*args, **settings):
        nodes.append(Node(tmp_path, *args, **settings))
        return nodes[-1]

    yield new
    for node in nodes:
        node.__exit__()


def three_peers():
    return {node: f"127.0.0.1:{free_port()}" for node in (1, 2, 3)}


def create(node, name, replicas, config=None):
    admin, topic = admin_of(node.bootstrap), NewTopic(name, 1, replica_assignment=[replicas], config=config or {})
    admin.create_topics([topic], operation_timeout=50, request_timeout=55)[name].result()


def partition(node, topic):
    return partitions_of(admin_of(node.bootstrap), topic)[0]


def producer_of(*nodes):
    bootstrap = ",".join(node.bootstrap for node in nodes)
    return Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "reconnect.backoff.max.ms": 100, "log_level": 0})


def produce(producer, topic, numbers):
    errors = []
    for number in numbers:
        producer.produce(topic, str(number), partition=0, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(60) == 0 and errors == [None] * len(numbers)


def consume(node, topic, count):
    command = ["kcat", "-b", node.bootstrap, "-C", "-t", topic, "-o", "beginning", "-c", str(count), "-q"]
    return [int(word) for word in subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout.split()]


def image(node, kind):
    records = map(json.loads, norn("metadata", "image", node.data).stdout.splitlines())
    return [record["data"] for record in records if record["type"] == kind]


def command(node, *words):
    done = norn(*words, "-b", node.bootstrap, timeout=120)
    assert done.returncode == 0, done
    return done.stdout


def test_one_survivor_goes_on_and_former_voters_return_only_as_learners(new_node):
    peers = three_peers()
    one, two, three = nodes = [new_node(node, peers) for node in peers]
    start(*nodes)
    wait_until_healthy(one.bootstrap)
    create(one, "orders", [1, 2, 3])
    create(one, "audit", [2])
    create(one, "moved", [3])
    producer = producer_of(*nodes)
    produce(producer, "orders", range(20))
    produce(producer, "audit", range(5))
    one.refuses("this node runs")
    assert one.stop() == 0
    one.refuses("of this cluster is still running")
    produce(producer_of(two), "orders", range(900, 905))
    admin, moved = KafkaAdminClient(bootstrap_servers=two.bootstrap), TopicPartition("moved", 0)
    assert admin.alter_partition_reassignments({moved: [2]}) == {moved: None}
    admin.close()
    wait_for(lambda: partition(two, "moved").replicas == [2])
    two.kill()
    freeze(three.process)

    before = one.metadata_files()
    plan = one.recovered("--dry-run")
    assert "Nodes that count as lost: 2,3." in plan and one.metadata_files() == before
    assert [line.split()[:4] for line in plan.splitlines() if line.startswith(("audit", "orders"))] == [
        ["audit", "0", "-", "-"],
        ["orders", "0", "1", "20"],
    ]
    assert "Node 1 is recovered" in one.recovered()
    recovered = one.metadata_files()
    assert "nothing to do" in one.recovered() and one.metadata_files() == recovered
    assert all(record["partition"]["leaderEpoch"] >= JUMP for record in image(one, "PartitionRecord"))
    start(one)
    wait_for(lambda: (partition(one, "orders").leader, partition(one, "audit").leader) == (1, -1))

    # Together they are a majority of their log. Once told, they stay away also while the survivor is down.
    two.launch()
    three.process.send_signal(signal.SIGCONT)
    for node in (two, three):
        node.ends_as_outdated()
    assert one.stop() == 0
    two.launch()
    two.ends_as_outdated()

    assert "Node 2 discards its metadata log" in two.recovered()
    shutil.rmtree(three.data)
    start(*nodes)
    # The survivor never learned of this move, and node 2 has the only copy.
    wait_for(lambda: [path.name.split(".")[0] for path in two.data.glob("*-stray")] == ["moved-0"])
    command(one, "topic", "delete", "moved")
    for node in (two, three):
        command(one, "node", "add", str(node.id))
    wait_until_healthy(one.bootstrap)
    one.kill()
    # The same producer, which knows epochs from before the recovery.
    produce(producer, "orders", range(20, 30))
    assert consume(two, "orders", 30) == list(range(30))
    assert consume(two, "audit", 5) == list(range(5))


def test_a_learner_with_the_newest_metadata_keeps_the_records_of_another_survivor_and_new_nodes_replace_the_lost(new_node):
    peers, learner_at = three_peers(), f"127.0.0.1:{free_port()}"
    one, two, three = voters = [new_node(node, peers) for node in peers]
    four = new_node(4, **{SERVERS: ",".join(peers.values())})
    four.settings["listeners"] += f",CONTROLLER://{learner_at}"
    start(*voters, four)
    wait_until_healthy(one.bootstrap)
    for name, replicas in {"orders": [4, 1], "deleted": [1], "wide": [2, 1, 3], "gone": [3]}.items():
        create(one, name, replicas, {"min.insync.replicas": "1"})
    producer = producer_of(two)
    for name in ("orders", "deleted", "wide"):
        produce(producer, name, range(10))
    assert four.stop() == 0
    early = shutil.copy(four.report(), four.directory / "early")
    produce(producer, "orders", range(10, 20))
    # Node 4 gets newer metadata than node 1, but not its records.
    assert one.stop() == 0
    command(two, "topic", "delete", "deleted")
    start(four)
    for node in (two, three, four):
        node.kill()

    reports = [one.report(), four.report()]
    four.refuses("have changed since its report", "--survivor", reports[0], early)
    four.refuses("is not a report", "--survivor", one.data / "meta.properties")
    plans = [node.recovered("--survivor", *reports).split("\n\nNode")[0] for node in (four, one)]
    assert plans[0] == plans[1] and "Node 4 has the newest metadata" in plans[0]
    assert "nothing to do" in one.recovered("--survivor", *reports)
    assert [path.name.split(".")[0] for path in one.data.glob("*-stray")] == ["deleted-0"]
    assert image(four, "ProducerIdsRecord")[0]["nextProducerId"] > JUMP * JUMP

    start(four)
    assert partition(four, "orders").leader == -1
    one.settings[SERVERS] = learner_at
    five = new_node(5, **{SERVERS: learner_at})
    start(one, five)
    assert consume(four, "orders", 20) == list(range(20))
    wait_for(lambda: sorted(partition(four, "orders").isrs) == [1, 4])
    admin, gone = KafkaAdminClient(bootstrap_servers=four.bootstrap), TopicPartition("gone", 0)
    assert admin.alter_partition_reassignments({gone: [5]}) == {gone: None}
    admin.elect_leaders(1, {"gone": [0]})
    admin.close()
    for words in (("add", "1"), ("add", "5"), ("remove", "2"), ("remove", "3")):
        command(four, "node", *words)
    wait_until_healthy(four.bootstrap)
    wait_for(lambda: sorted(partition(four, "wide").replicas) == [1, 4, 5])
    # The defaults of the three founders, although only node 1 still lists them.
    command(five, "topic", "create", "later")
    assert len(partition(five, "later").replicas) == 3
    assert {record["minInsyncReplicas"] for record in image(four, "RegisterBrokerRecord")} == {2}
    four.kill()
    produce(producer_of(one, five), "gone", range(3))
    assert consume(five, "wide", 10) == list(range(10))


def test_nothing_is_recovered_without_data_or_on_a_node_that_is_its_own_majority(new_node):
    node = new_node(1)
    done = node.recover()
    assert done.returncode == 1 and "has no data of a cluster" in done.stderr and not node.data.exists()
    assert node.start().stop() == 0
    before = node.metadata_files()
    assert "need no recovery" in node.recovered() and node.metadata_files() == before
    node.settings["node.id"] = "2"
    node.refuses("belongs to node.id 1")


def test_a_recovery_without_one_of_the_data_directories_is_refused_until_it_returns_or_its_loss_is_accepted(new_node):
    node = new_node(1)
    both = f"{node.data},{node.directory / 'second'}"
    node.settings["log.dirs"] = both
    assert node.start().stop() == 0
    node.settings["log.dirs"] = str(node.data)
    node.refuses("add --accept-loss", "--force")
    node.settings["log.dirs"] = both
    assert "Node 1 is recovered" in node.recovered("--force")

    assert node.start().stop() == 0
    node.settings["log.dirs"] = str(node.data)
    assert "Node 1 is recovered" in node.recovered("--force", "--accept-loss")
