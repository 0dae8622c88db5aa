"""An unclean election or a loss of power takes markers from a partition. No transaction may get the outcome of its producer's next one."""

import contextlib
import shutil

import pytest
from acl_server import Connection, codes
from broker import Broker
from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from mover import OFFSETS, Mover
from peer_links import in_sync
from transactional import TIMEOUT_S, begin, consumer_of, create, producer_of, read, states
from voters import three_voters
from waiting import wait_for

LOSSY = {"min.insync.replicas": "1", "unclean.leader.election.enable": "true"}

# The steps that both replicas get, those that only the lost leader gets, those after the election, and what read_committed shows.
# A letter begins a transaction with that record, `+` adds the record "more", `init` starts the producer again, and `aside` begins a
# transaction in another topic. `wait` waits until the leader has ended the open one, and `fenced` until the coordinator has.
STORIES = {
    "next-epoch": ("a", "abort", "init b commit", ["b"]),
    "same-epoch": ("a commit b", "abort", "wait c commit", ["a", "c"]),
    "next-begun": ("a", "abort b", "fenced", []),
    "never-returns": ("a commit b", "abort", "", ["a"]),
    "commit-lost": ("a", "commit", "init b abort c commit", ["a", "c"]),
    "commit-lost-never-returns": ("a", "commit", "", ["a"]),
    "still-open": ("a commit b", "", "+ commit", ["a", "b", "more"]),
    "open-after-abort": ("a abort b", "", "fenced init c commit", ["c"]),
    "aborted-elsewhere": ("aside abort a", "", "commit", ["a"]),
}


def wait_until_ended(cluster, topic):
    """A transaction that begins in the same epoch before the leader has ended the last one is aborted too."""

    def has_none_open(node):
        with Connection(node.port) as connection:
            answer = connection.ask("DescribeProducers", 0, topics=[{"name": topic, "partition_indexes": [0]}])
        producers = answer["topics"][0]["partitions"][0]["active_producers"]
        return not codes(answer) and all(producer["current_txn_start_offset"] == -1 for producer in producers)

    wait_for(lambda: has_none_open(cluster.nodes[2]))


class Story:
    def __init__(self, cluster, topic):
        self.cluster, self.topic, self.producer = cluster, topic, producer_of(cluster, topic)

    def tell(self, steps):
        for step in steps.split():
            if step == "init":
                self.producer = producer_of(self.cluster, self.topic)
            elif step in ("commit", "abort"):
                getattr(self.producer, f"{step}_transaction")(TIMEOUT_S)
                wait_for(lambda: states(self.cluster)[self.topic] == f"Complete{step.title()}")
            elif step == "wait":
                wait_until_ended(self.cluster, self.topic)
            elif step == "fenced":
                wait_for(lambda: states(self.cluster)[self.topic] == "CompleteAbort")
                with pytest.raises(KafkaException):
                    self.producer.commit_transaction(TIMEOUT_S)
            elif step == "aside":
                begin(self.producer, "aside", step)
            elif step == "+":
                self.producer.produce(self.topic, "more", partition=0)
                assert self.producer.flush(TIMEOUT_S) == 0
            else:
                begin(self.producer, self.topic, step)


@contextlib.contextmanager
def losing_markers(cluster, topics):
    """Node 2 misses what is written within, and is then elected for these topics."""
    first, second, third = cluster.nodes.values()
    second.stop()
    yield
    first.kill()
    second.start()
    for topic in topics:
        wait_for(lambda topic=topic: in_sync(third, topic) == {2})
    first.start()


@pytest.fixture(scope="module")
def cluster(module_path):
    def prepare(_, node):
        node.settings.update({"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"})
        node.settings["change.internal.topics.enable"] = "true"

    with three_voters(module_path, prepare) as nodes:
        running = Mover(nodes)
        # The only node that never stops.
        running.bootstrap = nodes[2].bootstrap
        yield running


@pytest.fixture(scope="module")
def stories(cluster):
    for topic in STORIES:
        cluster.create(topic, [[1, 2]], **LOSSY)
    cluster.create("aside", [[3]])
    told = {topic: Story(cluster, topic) for topic in STORIES}
    for topic, story in told.items():
        story.tell(STORIES[topic][0])
    with losing_markers(cluster, STORIES):
        for topic, story in told.items():
            story.tell(STORIES[topic][1])
    return told


@pytest.mark.parametrize("topic", STORIES)
def test_each_transaction_keeps_its_own_outcome(cluster, stories, topic):
    *_, after, expected = STORIES[topic]
    stories[topic].tell(after)
    # A consumer gets to another producer's record only when all transactions before it have ended.
    last = producer_of(cluster, "last")
    begin(last, topic, "last")
    last.commit_transaction(TIMEOUT_S)
    wait_for(lambda: read(cluster, topic)[-1:] == ["last"])
    assert read(cluster, topic) == [*expected, "last"]


def test_aborted_offsets_are_not_committed_by_the_next_transaction(cluster):
    cluster.create("input", [[3], [3]])
    partitions = [TopicPartition("input", index) for index in (0, 1)]

    # On the wire, since librdkafka can hang in `send_offsets_to_transaction` after the group's coordinator has died.
    def coordinator_answers(api, node_ids=(1, 2, 3), **fields):
        answers = []

        def is_answered():
            for node_id in node_ids:
                with Connection(cluster.nodes[node_id].port) as connection:
                    connection.ask("FindCoordinator", 1, key="input", key_type=1)
                    answers.append(connection.ask(api, 1, transactional_id="input", **fields))
                if not codes(answers[-1]):
                    return True
            return False

        wait_for(is_answered)
        return answers[-1]

    answer = coordinator_answers("InitProducerId", transaction_timeout_ms=600_000)
    producer = {name: answer[name] for name in ("producer_id", "producer_epoch")}

    def send_offset(partition):
        coordinator_answers("AddOffsetsToTxn", group_id="group", **producer)
        topics = [{"name": "input", "partitions": [{"partition_index": partition, "committed_offset": 7}]}]
        coordinator_answers("TxnOffsetCommit", group_id="group", topics=topics, **producer)

    with consumer_of(cluster, "group") as consumer:
        nothing, _ = consumer.committed(partitions, TIMEOUT_S)
    entries = [ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in LOSSY.items()]
    (altered,) = cluster.admin.incremental_alter_configs([ConfigResource("topic", OFFSETS, incremental_configs=entries)]).values()
    altered.result(TIMEOUT_S)
    cluster.move(OFFSETS, [[1, 2]])
    send_offset(0)
    with losing_markers(cluster, [OFFSETS]):
        coordinator_answers("EndTxn", (1, 3), committed=False, **producer)
        wait_for(lambda: states(cluster)["input"] == "CompleteAbort")
    wait_until_ended(cluster, OFFSETS)
    send_offset(1)
    coordinator_answers("EndTxn", committed=True, **producer)
    with consumer_of(cluster, "group") as consumer:
        assert [it.offset for it in consumer.committed(partitions, TIMEOUT_S)] == [nothing.offset, 7]


def test_an_abort_that_a_loss_of_power_takes_is_not_replaced_by_the_next_commit(tmp_path):
    disks = f"{tmp_path / 'first'},{tmp_path / 'second'}"
    with Broker(tmp_path, flush__mode="async", log__dirs=disks, transaction__state__log__num__partitions=1) as node:
        create(node, "t")
        story = Story(node, "t")
        story.tell("a commit b")
        create(node, "aside")
        (disk,) = (log.parent for log in tmp_path.glob("*/t-0"))
        assert not (disk / "__transaction_state-0").exists()
        flushed = shutil.copytree(disk, tmp_path / "flushed")
        # A new coordinator writes the markers of the last transaction again.
        story.tell("abort aside commit")
        node.kill()
        shutil.rmtree(disk)
        # The lock file names the boot of the last process.
        (flushed.rename(disk) / ".lock").write_bytes(b"")
        node.start()
        node.wait_for_log("aborted a hanging transaction")
        story.tell("c commit")
        assert read(node, "t") == ["a", "c"]
