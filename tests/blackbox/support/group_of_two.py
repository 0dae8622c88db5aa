"""Reads numbered records with two members of a group, and checks them."""

from confluent_kafka.admin import AdminClient
from waiting import wait_for

PARTITIONS = 4


def counts(members):
    """The number of records that each member has read. No member may have failed."""
    for member in members:
        assert member.error is None, member.error
    return [len(member.records) for member in members]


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
    wait_for(lambda: counts(members), lambda _: half <= numbers(members))
    members.append(client.join(topic, group))
    even = [PARTITIONS // 2] * 2
    wait_for(lambda: counts(members), lambda _: shares(client.bootstrap, group) == even)
    before = [len(member.records) for member in members]
    produce_the_rest()
    wait_for(lambda: counts(members), lambda _: all_of_it <= numbers(members))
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
