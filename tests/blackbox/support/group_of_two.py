"""Reads numbered records with two members of a group, and checks them."""

import time

from confluent_kafka.admin import AdminClient

PARTITIONS = 4


def await_that(what, holds, members, seconds=60):
    deadline = time.monotonic() + seconds
    while not holds():
        for member in members:
            assert member.error is None, member.error
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}; read {[len(m.records) for m in members]}"
        time.sleep(0.01)


def numbers(members):
    return {n for member in members for _, _, n in list(member.records)}


def shares(bootstrap, group):
    """The number of partitions of each group member."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    described = admin.describe_consumer_groups([group])[group].result(20)
    return [len(member.assignment.topic_partitions) for member in described.members]


def read_by_two(client, topic, group, first, count, produce_the_rest):
    """Reads the numbers from `first` on: the first half with one member, those of `produce_the_rest` with two."""
    half, all_of_it = set(range(first, first + count // 2)), set(range(first, first + count))
    members = [client.join(topic, group)]
    await_that("the first half is read", lambda: half <= numbers(members), members)
    members.append(client.join(topic, group))
    even = [PARTITIONS // 2] * 2
    await_that("both members have their share", lambda: shares(client.bootstrap, group) == even, members)
    before = [len(member.records) for member in members]
    produce_the_rest()
    await_that("all is read", lambda: all_of_it <= numbers(members), members)
    assert all(len(member.records) > then for member, then in zip(members, before)), "one member had nothing to read"
    for member in members:
        member.leave()
    return [record for member in members for record in member.records]


def assert_complete_and_in_order(records, count):
    assert {n for _, _, n in records} == set(range(count))
    for partition in range(PARTITIONS):
        found = sorted({(offset, n) for p, offset, n in records if p == partition})
        assert [offset for offset, _ in found] == list(range(len(found)))
        by_key = {}
        for _, n in found:
            assert by_key.get(n % 100, -1) < n, "a key's records are out of order"
            by_key[n % 100] = n
