"""Share consumers of the Java client and of librdkafka, on three nodes, also through kills and moves."""

import collections
import contextlib
import itertools
import subprocess
import threading
import time
import uuid

import kafka
import pytest
import share_group_wire
from acl_server import Connection, codes
from broker import JAVA_JAR, partitions_of, wait_until_healthy
from commands import Commands
from confluent_kafka import Producer, TopicPartition
from profiles import CLEANER
from share_members import PROMPT, Java, Librdkafka, configure
from share_session import Session
from share_wire import ACCEPT, RECORD_LIMIT, REJECT, RELEASE
from voters import bootstrap, three_voters
from waiting import wait_for

NOT_LEADER = 6
STATE_TOPIC = "__share_group_state"
SETTINGS = {**PROMPT, "share.coordinator.state.topic.replication.factor": 3, **CLEANER, "log.cleaner.backoff.ms": 50,
            "transaction.state.log.num.partitions": 1}


@pytest.fixture(scope="module")
def clients():
    with contextlib.closing(Java()) as java:
        yield {"java": java, "librdkafka": Librdkafka()}


@pytest.fixture
def nodes(tmp_path, clients):
    with three_voters(tmp_path / "cluster", lambda _, node: node.settings.update(SETTINGS)) as running:
        yield running


@pytest.fixture
def commands(nodes):
    return Commands(bootstrap(nodes), **{"topic.metadata.refresh.fast.interval.ms": 10, "reconnect.backoff.max.ms": 200})


@pytest.fixture
def topic():
    return f"t{uuid.uuid4().hex[:8]}"


@contextlib.contextmanager
def groups(clients, commands, topic, members=1, **settings):
    """A group of each client."""
    with contextlib.ExitStack() as running:
        started = []
        for name, client in clients.items():
            configure(commands, f"{name}-{topic}", **settings)
            started.append(running.enter_context(client.members(members, commands.flags[1], f"{name}-{topic}", topic)))
        yield started


def test_records_are_accepted_released_and_rejected_up_to_the_delivery_limit(clients, commands, topic):
    commands.create(topic, replicas=3)
    numbers = [str(number) for number in range(300)]
    commands.write(topic, ["reject", "release-once", *numbers[:100], "release"])
    with groups(clients, commands, topic, members=2, delivery_count_limit=3, record_lock_duration_ms=60_000) as both:
        commands.write(topic, numbers[100:200], compression="lz4")
        wait_for(lambda: all(len(group.deliveries("release")) == 3 for group in both))
        commands.write(topic, numbers[200:])
        wait_for(lambda: all(group.confirmed() == {"reject", "release-once", *numbers} for group in both))
    for group in both:
        assert sorted(group.deliveries("release")) == [1, 2, 3] and sorted(group.deliveries("release-once")) == [1, 2]
        assert all(group.deliveries(value) == [1] for value in ["reject", *numbers])


def test_a_record_whose_lock_expires_is_delivered_again(clients, commands, topic):
    commands.create(topic, replicas=3)
    commands.write(topic, ["slow"])
    with groups(clients, commands, topic, record_lock_duration_ms=1000) as both:
        wait_for(lambda: all(len(group.deliveries("slow")) > 1 for group in both))
    assert all(group.deliveries("slow")[:2] == [1, 2] for group in both)


@pytest.mark.timed
def test_a_java_member_keeps_a_slow_record_by_renewals_and_gets_no_more_than_its_limit(commands, topic):
    commands.create(topic, 3, replicas=3)
    commands.write(topic, ["slow"])
    configure(commands, topic, record_lock_duration_ms=3000)
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{JAVA_JAR}:{JAVA_JAR.parent}/libs/*", "norn.SlowWorker"]
    with subprocess.Popen(["timeout", "120", *java, commands.flags[1], topic, "16"], stdout=subprocess.PIPE, text=True) as worker:
        assert worker.stdout.readline().split() == ["slow:1"]
        # These come later, since the client fetches ahead while it renews, and does not renew what it has fetched ahead.
        configure(commands, topic, record_lock_duration_ms=60_000)
        for index in range(3):
            commands.write(topic, [f"{index}-{number}" for number in range(5)], partition=index)
        polls = [line.split() for line in worker.stdout]
    assert worker.returncode == 0
    assert max(map(len, polls)) == 2
    assert sorted(itertools.chain(*polls)) == [f"{index}-{number}:1" for index in range(3) for number in range(5)]


def test_the_lag_leaves_out_finished_and_deleted_records_whichever_node_leads(nodes, commands, topic):
    def at_coordinator(api, version, body):
        for node in nodes:
            with Connection(node.port) as connection:
                connection.ask("FindCoordinator", 1, key=topic, key_type=0)
                if not codes(response := connection.ask(api, version, body=body)):
                    return response
        return None

    def lags():
        described = at_coordinator("DescribeShareGroupOffsets", 1, share_group_wire.describe_offsets(topic, {topic: range(5)}))
        return described and [each["lag"] for each in described["topics"][0]["partitions"]]

    commands.create(topic, 5, replicas=3)
    for index in range(3):
        commands.write(topic, ["v"] * 10, partition=index)
    starts = share_group_wire.alter_offsets(topic, {topic: {0: 0, 1: 1, 2: 4, 3: 0}})
    wait_for(lambda: at_coordinator("AlterShareGroupOffsets", 0, starts))
    wait_for(lambda: lags() == [10, 9, 6, 0, -1])
    with Session(nodes[leader(commands, topic) - 1].port, topic, topic) as session:
        assert session.acquire(version=2, mode=RECORD_LIMIT, max_records=6) == [(0, 5, 1)]
        assert session.acknowledge((1, 4, ACCEPT, RELEASE, REJECT, ACCEPT)) == 0
        wait_for(lambda: lags() == [7, 9, 6, 0, -1])
    for trimmed in commands.admin.delete_records([TopicPartition(topic, index, 2) for index in range(3)]).values():
        trimmed.result(60)
    wait_for(lambda: lags() == [6, 8, 6, 0, -1])
    series = f'norn_consumer_lag_records{{group="{topic}",topic="{topic}"}} 22\n'
    wait_for(lambda: any(series in node.metrics_page() for node in nodes))


def test_read_committed_members_get_neither_aborted_nor_open_transactions(clients, commands, topic):
    commands.create(topic, replicas=3)
    producer = Producer({**commands.settings, "transactional.id": topic})
    producer.init_transactions(60)
    for value, end in [("aborted", producer.abort_transaction), ("committed", producer.commit_transaction), ("open", None)]:
        producer.begin_transaction()
        producer.produce(topic, value)
        assert producer.flush(60) == 0
        if end:
            end(60)
    commands.write(topic, ["behind"])
    with groups(clients, commands, topic, isolation_level="read_committed") as both:
        wait_for(lambda: all(group.confirmed() for group in both))
        assert all(group.values() == {"committed"} for group in both)
        producer.abort_transaction(60)
        wait_for(lambda: all(group.confirmed() == {"committed", "behind"} for group in both))
    assert all(group.values() == {"committed", "behind"} for group in both)


def test_members_get_what_compaction_has_left(clients, commands, topic):
    commands.create(topic, replicas=3, cleanup__policy="compact", internal__segment__bytes=4000, max__compaction__lag__ms=200)
    producer = Producer({**commands.settings, "batch.num.messages": 7, "enable.idempotence": True})
    # Some batches lose all their records, and others those at the start or the end. Together the holes exceed the limit of locks.
    keys = [number if number % 20 == 3 else -1 for number in range(400)]
    for number, key in enumerate(keys):
        producer.produce(topic, str(number), str(key))
    assert producer.flush(60) == 0
    left = {str(number) for number, key in enumerate(keys) if key >= 0} | {"399"}
    wait_for(lambda: set(commands.values(topic)) == left)
    with groups(clients, commands, topic, partition_max_record_locks=100) as both:
        wait_for(lambda: all(group.confirmed() >= left for group in both))
    assert all(group.values() == left for group in both)


def test_a_follower_names_the_leader_with_its_address(nodes, commands, topic):
    commands.create(topic, replicas=3)
    led_by = leader(commands, topic)
    with Session(nodes[led_by % 3].port, "g", topic) as session:
        session.fetch()
        # The follower may still be opening its replica.
        wait_for(lambda: session.acknowledge((0, 0, ACCEPT)) == NOT_LEADER)
        response = session.fetch()
    assert [(each["error_code"], each["leader"]) for each in response["partitions"]] == [(NOT_LEADER, led_by)]
    assert response["endpoints"] == {led_by: ("127.0.0.1", nodes[led_by - 1].port)}


@contextlib.contextmanager
def load(commands, topic):
    """Produces numbers to three partitions. The list has those that are acknowledged."""
    producer = Producer({**commands.settings, "enable.idempotence": True, "message.timeout.ms": 0})
    written, done = [], threading.Event()

    def produce():
        for number in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
            producer.produce(topic, str(number), partition=number % 3, on_delivery=lambda _, it: written.append(it.value().decode()))
            # A slow cluster gets less.
            if number % 6 == 5:
                producer.flush(60)
                time.sleep(0.1)

    thread = threading.Thread(target=produce, daemon=True)
    thread.start()
    try:
        yield written
    finally:
        done.set()
        thread.join()
    assert producer.flush(60) == 0


def leader(commands, topic):
    return partitions_of(commands.admin, topic)[0].leader


def move(commands, topic, replicas):
    """Moves partition 0 to these nodes."""
    with contextlib.closing(kafka.KafkaAdminClient(bootstrap_servers=commands.flags[1])) as admin:
        moves = {kafka.TopicPartition(topic, 0): replicas}
        assert admin.alter_partition_reassignments(moves) == dict.fromkeys(moves)
        wait_for(lambda: not admin.list_partition_reassignments())


def wait_for_progress(both):
    """Until each group has confirmations in each partition, from now on."""
    now = time.monotonic()
    wait_for(lambda: all({event.record[0] for event in group.all("confirmed") if event.at > now} == {0, 1, 2} for group in both))


def returned(group):
    """The deliveries of records that were confirmed before.

    A response may have been under way: the member's next poll may have it, and another member a moment later.
    """
    polls, last_kind, confirmed, found = collections.Counter(), {}, {}, []
    for event in group.events:
        polls[event.member] += event.kind == "got" != last_kind.get(event.member)
        last_kind[event.member] = event.kind
        if event.kind == "confirmed":
            confirmed.setdefault(event.record, (event, polls[event.member]))
        elif event.kind == "got" and event.record in confirmed:
            earlier, poll = confirmed[event.record]
            if poll + 1 < polls[event.member] if earlier.member == event.member else earlier.at + 2 < event.at:
                found.append((earlier, event))
    return found


@pytest.mark.parametrize("victims", [[STATE_TOPIC], pytest.param([STATE_TOPIC, "__consumer_offsets", None] * 2, marks=pytest.mark.full)],
                         ids=["short", "long"])
def test_no_record_is_skipped_or_returns_through_kills_and_moves(clients, nodes, commands, topic, victims):
    commands.create(topic, partitions=3, replicas=3)
    with groups(clients, commands, topic, members=2, delivery_count_limit=10) as both:
        with load(commands, topic) as written:
            wait_for_progress(both)
            for victim in victims:
                node = nodes[leader(commands, victim or topic) - 1]
                node.kill()
                wait_for_progress(both)
                node.start()
                wait_until_healthy(bootstrap(nodes))
            for moved in (topic, STATE_TOPIC):
                move(commands, moved, sorted({1, 2, 3} - {leader(commands, moved)}))
                wait_for_progress(both)
            move(commands, STATE_TOPIC, [1, 2, 3])
        wait_for(lambda: all(group.values() >= set(written) for group in both))
    assert [returned(group) for group in both] == [[], []]


@pytest.mark.full
def test_a_state_that_cannot_be_stored_shows_in_health_and_confirms_nothing(clients, nodes, commands, topic):
    commands.create(topic, replicas=3)
    commands.write(topic, ["first"])
    with groups(clients, commands, topic) as both:
        wait_for(lambda: all(group.confirmed() for group in both))
        led_by = nodes[leader(commands, topic) - 1]
        commands.done("topic", "config", STATE_TOPIC, "min.insync.replicas=3")
        node = next(node for node in nodes if node is not led_by)
        node.stop()
        commands.write(topic, ["second"])
        wait_for(lambda: "norn_share_stalled_partitions 2" in led_by.metrics_page())
        led_by.wait_for_log("share consumers get no records of")
        assert all(group.confirmed() == {"first"} for group in both)
        node.start()
        wait_for(lambda: all("second" in group.values() for group in both))
        wait_until_healthy(bootstrap(nodes))
