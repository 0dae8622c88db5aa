"""A cluster with what feature levels 3 to 5 store: transactions, a compacted topic, users, ACLs, a quota and a share group."""

import contextlib

from broker import partitions_of
from commands import Commands
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from secured import AUTHORIZER
from share_members import configure
from share_session import Session
from share_wire import ACCEPT, REJECT
from waiting import wait_for

# The user exists only on the loopback ports of these tests.
PASSWORD = "of-a-test"
SETTINGS = {
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,USERS:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256",
    "authorizer.class.name": AUTHORIZER,
    "super.users": "User:ANONYMOUS",
    "transaction.state.log.num.partitions": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "transactional.id.expiration.ms": (1 << 31) - 1,
    "log.cleaner.backoff.ms": 200,
}
KEYS, ROUNDS, JOBS = 10, 12, 10


class Features:
    """Writes that state through the running nodes, and observes it."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.commands = Commands(",".join(node.bootstrap for node in nodes))

    def write(self):
        commands = self.commands
        commands.create("ledger", replicas=3)
        commands.create("jobs", replicas=3)
        commands.create("latest", replicas=3, cleanup__policy="compact", internal__segment__bytes=1024, min__cleanable__dirty__ratio=0.01)
        self.write_transactions()
        commands.done("user", "set", "alice", "--password-stdin", input=PASSWORD)
        commands.done("acl", "add", "--allow", "alice", "--consumer", "--topic", "ledger", "--group", "billing")
        commands.done("quota", "set", "--user", "alice", "consumer_byte_rate=1000000")
        configure(commands, "workers")
        commands.write("jobs", [str(job) for job in range(JOBS)])
        with self.worker() as worker:
            wait_for(lambda: worker.acquire()[-1][1] == JOBS - 1)
            assert worker.acknowledge((0, 3, ACCEPT), (6, 6, REJECT)) == 0
            assert worker.acknowledge(epoch=-1) == 0

    def write_transactions(self):
        producer = self.producer()
        with contextlib.closing(Consumer({**self.commands.settings, "group.id": "billing"})) as consumer:
            for number in range(ROUNDS):
                is_commit = number % 3 != 2
                value = f"{'committed' if is_commit else 'aborted'} {number}"
                producer.begin_transaction()
                producer.produce("ledger", value)
                for key in range(KEYS):
                    # The first key ends with a tombstone.
                    producer.produce("latest", None if key == 0 and number > 8 else value, str(key))
                producer.send_offsets_to_transaction([TopicPartition("ledger", 0, number)], consumer.consumer_group_metadata(), 60)
                assert producer.flush(60) == 0
                (producer.commit_transaction if is_commit else producer.abort_transaction)(60)
        wait_for(lambda: not [log for node in self.nodes for log in node.directory.glob(f"data/*/latest-0/{0:020}.log")])
        producer.begin_transaction()
        producer.produce("ledger", "open")
        assert producer.flush(60) == 0

    def producer(self):
        producer = Producer({**self.commands.settings, "transactional.id": "writer", "transaction.timeout.ms": 900_000})
        producer.init_transactions(60)
        return producer

    def worker(self):
        """A session with the partition's leader. The group's coordinator, which may be another node, initialises its state."""
        with Session(self.nodes[0].port, "workers", "jobs") as any_node:
            wait_for(lambda: not any_node.ask("FindCoordinator", 1, key="workers", key_type=0)["error_code"])
            coordinator = any_node.ask("FindCoordinator", 1, key="workers", key_type=0)["node_id"]
        with Session(self.nodes[coordinator - 1].port, "workers", "jobs") as member:
            member.join()
        leader = partitions_of(self.commands.admin, "jobs")[0].leader
        return Session(self.nodes[leader - 1].port, "workers", "jobs")

    def topics_of_alice(self):
        """The error code with which she gets the metadata of each topic."""
        address = self.nodes[0].settings["listeners"].rpartition("://")[2]
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "alice"}
        admin = AdminClient({"bootstrap.servers": address, "log_level": 0, "sasl.password": PASSWORD, **login})
        errors = {topic: admin.list_topics(topic, 60).topics[topic].error for topic in ("ledger", "jobs")}
        return {topic: error.code() if error else 0 for topic, error in errors.items()}

    def check(self):
        """The cluster has all that `write` has stored. This changes nothing."""
        commands = self.commands
        committed = [f"committed {number}" for number in range(ROUNDS) if number % 3 != 2]
        assert commands.values("ledger") == committed
        assert commands.values("ledger", isolation="read_uncommitted")[-2:] == [f"aborted {ROUNDS - 1}", "open"]
        records = commands.read("latest")
        latest = {int(record.key()): record.value() for record in records}
        assert {key: value for key, value in latest.items() if value} == dict.fromkeys(range(1, KEYS), committed[-1].encode())
        assert len(records) < KEYS * len(committed) and not any(b"aborted" in (record.value() or b"") for record in records)
        assert commands.committed("billing", "ledger") == [ROUNDS - 2]
        assert self.topics_of_alice() == {"ledger": 0, "jobs": KafkaError.TOPIC_AUTHORIZATION_FAILED}
        assert "1000000" in commands.done("quota", "list")
        assert "earliest" in commands.done("group", "config", "workers")

    def go_on(self):
        """The share group gets the jobs that it has not finished, and the producer's successor aborts its open transaction."""
        delivered = set()
        with self.worker() as worker:
            while JOBS - 1 not in delivered:
                delivered |= {job for first, last, _ in worker.acquire() for job in range(first, last + 1)}
        assert delivered == {4, 5, 7, 8, 9}
        producer = self.producer()
        producer.begin_transaction()
        producer.produce("ledger", "next")
        producer.commit_transaction(60)
        wait_for(lambda: self.commands.values("ledger")[-2:] == [f"committed {ROUNDS - 2}", "next"])
