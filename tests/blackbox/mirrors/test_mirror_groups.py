"""Groups in a mirror: offsets that wait for their results, share groups, and groups that would not go on where they were."""

import contextlib

import pytest
from broker import Broker
from commands import Commands, numbers
from confluent_kafka import Consumer, Producer, TopicPartition
from mirrored import QUICK, Mirror
from share_members import Librdkafka, configure
from share_session import Session
from waiting import wait_for

SETTINGS = {**QUICK, "share.coordinator.state.topic.num.partitions": 1}
CLASSIC_ONLY = {"group.coordinator.rebalance.protocols": "classic"}


@pytest.fixture
def there(tmp_path):
    with Broker(tmp_path / "source", **SETTINGS) as broker:
        yield broker


@pytest.fixture
def here(tmp_path, request):
    with Broker(tmp_path / "target", **SETTINGS, **getattr(request, "param", {})) as broker:
        yield broker
        assert broker.alive(), broker.log()


@pytest.fixture
def mirror(there, here):
    """Not created yet. Its source has ten records in `jobs`."""
    source = Commands(there.bootstrap)
    source.create("jobs")
    source.write("jobs", numbers(10))
    return Mirror("old", source, Commands(here.bootstrap))


def set_offset(cluster, group, offset, *flags):
    cluster.done("group", "reset-offsets", group, *flags, "--topic", "jobs", "--to", offset)


def consumer(cluster, group, **more):
    return contextlib.closing(Consumer({**cluster.settings, "group.id": group, "auto.offset.reset": "earliest", **more}))


def read_all(cluster, group, **more):
    with consumer(cluster, group, **more) as member:
        member.subscribe(["jobs"])
        assert len(member.consume(10, 90)) == 10
        member.commit(asynchronous=False)


def transaction(cluster, name):
    """Stays open, with a record in `results`."""
    producer = Producer({**cluster.settings, "transactional.id": name, "transaction.timeout.ms": 600_000})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("results", name)
    assert producer.flush(60) == 0
    return producer


def work_behind_an_open_transaction(mirror):
    """The group `app` goes from offset 2 to 10, and `fresh` commits for the first time. Returns the open transaction."""
    source = mirror.source
    source.create("results")
    set_offset(source, "app", 2)
    mirror.create(".*", "--wait")
    wait_for(lambda: mirror.target.committed("app", "jobs") == [2])
    other = transaction(source, "other")
    app = transaction(source, "app")
    with consumer(source, "app") as member:
        app.send_offsets_to_transaction([TopicPartition("jobs", 0, 10)], member.consumer_group_metadata(), 60)
    app.commit_transaction(60)
    wait_for(lambda: source.committed("app", "jobs") == [10])
    set_offset(source, "fresh", 5)
    wait_for(mirror.status, lambda status: "auto.offset.reset: fresh" in str(status["warnings"]) and not status["errors"])
    assert mirror.target.committed("app", "jobs") == [2]
    return other


def names_the_delay(text):
    lines = text.splitlines()
    return any("held back" in line and "results-0" in line for line in lines) and "auto.offset.reset: fresh" in text


def output(cluster, *words):
    result = cluster.run(*words)
    return result.stdout + result.stderr


def test_no_group_is_ahead_of_its_results_after_a_failover(mirror, there, here):
    target = mirror.target
    work_behind_an_open_transaction(mirror)
    here.kill()
    here.start()
    wait_for(lambda: output(target, "mirror", "status", "old"), names_the_delay)
    wait_for(lambda: output(target, "cluster", "health"), names_the_delay)
    there.kill()
    wait_for(mirror.status, lambda status: status["errors"])
    assert names_the_delay(output(target, "mirror", "promote", "old", "--force"))
    mirror.wait_for("jobs", state="forced")
    assert target.values("results") == []
    assert [target.committed(group, "jobs") for group in ("app", "fresh")] == [[2], [-1]]


@pytest.mark.parametrize("end", ["abort", "halt", "promotion"])
def test_held_offsets_are_stored_once_their_results_are_copied_or_do_not_count(mirror, end):
    other = work_behind_an_open_transaction(mirror)
    if end == "abort":
        other.abort_transaction(60)
    elif end == "halt":
        mirror.source.done("topic", "delete", "results")
    else:
        mirror.promote("jobs")
    wait_for(lambda: [mirror.target.committed(group, "jobs") for group in ("app", "fresh")] == [[10], [5]])
    wait_for(mirror.status, lambda status: "held back" not in str(status["warnings"]))


def test_a_group_that_begins_here_beyond_its_held_offset_is_a_difference(mirror):
    target = mirror.target
    other = work_behind_an_open_transaction(mirror)
    set_offset(target, "fresh", 10)
    other.abort_transaction(60)
    refused = target.run("mirror", "promote", "old")
    assert refused.returncode == 1 and "--accept group:fresh" in refused.stderr
    assert "may have skipped records" in refused.stdout
    set_offset(target, "fresh", 5)
    wait_for(mirror.status, lambda status: "group:fresh" not in str(status))
    mirror.promote()


def test_a_share_group_whose_first_copy_is_held_back_skips_nothing(mirror, here):
    source = mirror.source
    source.create("results")
    source.done("topic", "trim", "jobs", "--before=2")
    set_offset(source, "workers", 4, "--share")
    other = transaction(source, "other")
    mirror.create(".*").wait_until_equal("jobs")
    wait_for(mirror.status, lambda status: "auto.offset.reset: workers" in str(status["warnings"]) and not status["errors"])
    assert "workers" in output(mirror.target, "mirror", "promote", "old", "--force")
    other.abort_transaction(60)
    mirror.target.write("jobs", ["10"])
    with Librdkafka().members(1, here.bootstrap, "workers", "jobs") as group:
        wait_for(lambda: group.confirmed() == set(numbers(2, 11)))


def test_a_mirror_that_has_caught_up_has_the_offsets_of_its_groups(mirror, there, here):
    here.stop()
    here.settings["mirror.sync.interval.ms"] = 3000
    here.start()
    set_offset(mirror.source, "app", 4)
    mirror.create("jobs", "--wait")
    there.kill()
    assert mirror.target.committed("app", "jobs") == [4]


def test_a_share_group_gets_the_rest_of_its_queue_here(mirror, there, here):
    set_offset(mirror.source, "workers", 4, "--share")
    mirror.create("jobs", "--wait")
    with Librdkafka().members(1, there.bootstrap, "workers", "jobs") as group:
        wait_for(lambda: group.confirmed() == set(numbers(4, 10)))
        wait_for(lambda: mirror.waits("--dry-run"), lambda text: "group workers has members at the source" in text)
    mirror.source.write("jobs", numbers(10, 15))
    mirror.promote()
    with Librdkafka().members(1, here.bootstrap, "workers", "jobs") as group:
        wait_for(lambda: "14" in group.confirmed())
    assert group.values() == set(numbers(10, 15))


@pytest.mark.parametrize("here", [{"change.internal.topics.enable": "true"}], indirect=True)
def test_a_share_group_is_copied_again_after_its_coordinator_has_lost_it(mirror):
    target = mirror.target
    set_offset(mirror.source, "workers", 4, "--share")
    mirror.create("jobs", "--wait")
    assert "jobs" in output(target, "group", "describe", "workers")
    target.done("topic", "delete", "__consumer_offsets")
    mirror.promote()
    assert "jobs" in output(target, "group", "describe", "workers")


def test_no_copy_replaces_the_progress_of_a_share_group_that_has_moved_early(mirror, here):
    mirror.create("jobs", "--wait")
    set_offset(mirror.source, "workers", 4, "--share")
    wait_for(mirror.status, lambda status: status["groups"] == 1 and not status["warnings"] and not status["errors"])
    with Librdkafka().members(1, here.bootstrap, "workers", "jobs") as group:
        wait_for(lambda: group.confirmed() == set(numbers(4, 10)))
    mirror.promote()
    mirror.target.write("jobs", ["new"])
    with Session(here.port, "workers", "jobs") as session:
        assert session.join().acquire() == [(10, 10, 1)]


@pytest.mark.parametrize("here", [CLASSIC_ONLY], indirect=True)
def test_each_group_that_would_not_go_on_here_is_a_difference(mirror):
    source, target = mirror.source, mirror.target
    target.create("local")
    target.done("group", "reset-offsets", "queue", "--topic", "local", "--to", 0)
    target.done("group", "reset-offsets", "plain", "--share", "--topic", "local", "--to", 0)
    for group in ("queue", "tuned"):
        set_offset(source, group, 4, "--share")
    for group in ("plain", "behind", "moved"):
        set_offset(source, group, 4)
    configure(source, "tuned")
    read_all(source, "modern", **{"group.protocol": "consumer"})

    lasting = ["group:queue", "group:plain", "group:modern"]
    planned = target.run(*mirror.creation("jobs", "--dry-run"))
    assert planned.returncode == 1, planned
    assert all(name in planned.stdout + planned.stderr for name in [*lasting, "group:tuned:share.auto.offset.reset"]), planned

    configure(target, "tuned")
    mirror.create("jobs").wait_until_equal("jobs")
    wait_for(lambda: target.committed("moved", "jobs") == [4])
    set_offset(target, "moved", 6)
    set_offset(target, "behind", 3)
    accepted = [word for name in lasting for word in ("--accept", name)]
    assert "group:behind" in target.failed("mirror", "promote", "old", *accepted)
    mirror.promote(*accepted, "--accept", "group:behind")
    assert [target.committed(group, "jobs") for group in ("moved", "behind", "modern")] == [[6], [3], [10]]


def test_a_promotion_does_not_ask_to_stop_static_members_that_have_stopped(mirror):
    read_all(mirror.source, "fixed", **{"group.instance.id": "one", "session.timeout.ms": 290_000})
    mirror.create("jobs", "--wait")
    said = wait_for(mirror.waits, lambda text: "group fixed" in text)
    assert "session.timeout.ms" in said and "stop them" not in said


def test_a_commit_at_the_source_after_the_promotion_is_reported_also_by_a_new_supervisor(mirror, here):
    for group in ("forgotten", "moved"):
        set_offset(mirror.source, group, 4)
    mirror.create("jobs", "--wait").promote()
    set_offset(mirror.target, "moved", 8)
    set_offset(mirror.source, "forgotten", 6)

    def is_reported(*command):
        return "after the promotion of their topics: forgotten." in output(mirror.target, *command)

    wait_for(lambda: is_reported("mirror", "status", "old"))
    here.kill()
    here.start()
    wait_for(lambda: is_reported("cluster", "health"))
    assert mirror.target.committed("forgotten", "jobs") == [4]
