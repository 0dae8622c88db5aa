"""Processes that have the ids of a cluster's nodes without being them: restore drills, cloned disks, and reused node ids."""

import re
import shutil
import socket
from contextlib import ExitStack

import pytest
from acl_server import OPEN_PEER_PORT
from broker import admin_of, norn, running, start, wait_until_healthy
from cluster import free_port
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from voters import BOOTSTRAP_SERVERS, founders, node, quorum
from waiting import wait_for

VOTERS = "controller.quorum.voters"
REFUSED = "refused a process that claims to be node"
SETTINGS = {"min.insync.replicas": 1, "auto.leader.rebalance.enable": "false"}


def produce(through, value):
    for partition in "01":
        done = norn("topic", "produce", "t", "-p", partition, "-b", through.bootstrap, input=f"{value}\n", timeout=90)
        assert done.returncode == 0, done.stderr


def consume(through):
    return [norn("topic", "consume", "t", "-p", partition, "-e", "-b", through.bootstrap).stdout.split() for partition in "01"]


def has_on_disk(of, value):
    return any(value.encode() in segment.read_bytes() for segment in of.directory.glob("data/t-*/*.log"))


def strangers(of):
    found = re.search(r"^norn_peer_strangers_total (\d+)", of.metrics_page(), re.MULTILINE)
    return int(found.group(1)) if found else 0


def addresses(count):
    return {each: f"127.0.0.1:{free_port()}" for each in range(1, count + 1)}


def listed(peers):
    return ",".join(f"{each}@{at}" for each, at in peers.items())


class Site:
    """Three voters and a broker without a vote, which run again after a backup of all of them."""

    def __init__(self, directory, stack):
        self.directory, self.stack = directory, stack
        self.voters, self.peers = founders(directory, 3, SETTINGS)
        self.observer = node(directory, 4, {BOOTSTRAP_SERVERS: ",".join(self.peers), **SETTINGS})
        self.nodes = [*self.voters, self.observer]
        stack.enter_context(running(*self.nodes))
        topic = NewTopic("t", 2, replica_assignment=[[3, 1, 2, 4], [4, 2, 1, 3]])
        admin = admin_of(self.observer.bootstrap)
        admin.create_topics([topic], operation_timeout=30)["t"].result()
        produce(self.observer, "old")
        for each in reversed(self.nodes):
            assert each.stop() == 0
            shutil.copytree(each.directory / "data", directory / "backup" / str(each.id) / "data")
        start(*self.nodes)
        wait_until_healthy(self.observer.bootstrap)

    def copy(self, of, settings):
        copy = node(self.directory / "backup", of, {**SETTINGS, **settings})
        self.stack.push(copy)
        return copy

    def assert_own_records(self):
        wait_until_healthy(self.observer.bootstrap)
        assert [quorum(self.observer)[3][each] for each in (1, 2, 3)] == self.peers
        produce(self.observer, "real")
        assert consume(self.observer) == [["old", "real"]] * 2
        assert not any(has_on_disk(each, "drill") for each in self.nodes)


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


@pytest.mark.parametrize(("copied", "stated"), [(2, 2), (3, 3)])
def test_a_drill_and_the_running_cluster_leave_each_other_alone(site, copied, stated):
    voters = listed(addresses(stated))
    copies = [site.copy(each, {VOTERS: voters, "unclean.leader.election.enable": "true"}) for each in range(1, copied + 1)]
    start(*copies)
    # Their metadata still name the brokers that were not copied.
    wait_for(lambda: set(admin_of(copies[0].bootstrap).list_topics(timeout=30).brokers) == {copy.id for copy in copies})
    produce(copies[0], "drill")
    wait_for(lambda: strangers(site.observer) > 0)
    site.observer.wait_for_log(REFUSED)

    # A copy does not take the place of an original that is down, and a process that has just started knows its cluster too.
    one = site.voters[0]
    assert one.stop() == 0
    assert site.observer.stop() == 0
    start(site.observer)
    wait_for(lambda: strangers(site.observer) > 2 * copied)
    start(one)

    site.assert_own_records()
    assert consume(copies[0]) == [["old", "drill"]] * 2
    assert not any(has_on_disk(each, "real") for each in copies)


def test_a_copy_with_other_voters_does_not_replace_an_original_that_is_down(site):
    one, _, three = site.voters
    assert one.stop() == 0
    copy = site.copy(1, {VOTERS: listed(addresses(2))})
    copy.launch()
    wait_for(lambda: strangers(three) > 1)
    start(one)
    site.assert_own_records()
    copy.wait_for_log("refuses this one")


def test_copies_that_start_before_their_originals_do_not_win_over_the_third_voter(site):
    one, two, three = site.voters
    for each in (site.observer, one, two):
        assert each.stop() == 0
    voters = listed(addresses(3))
    copies = [site.copy(each, {VOTERS: voters}) for each in (1, 2)]
    start(*copies)
    # At their second start, their metadata have their new addresses.
    for each in copies:
        each.kill()
    start(*copies)
    wait_for(lambda: strangers(three) > 0)
    start(one, two)
    start(site.observer)
    site.assert_own_records()
    assert not any(has_on_disk(each, "real") for each in copies)


def test_a_drill_does_not_take_over_a_cluster_that_restarts_as_a_whole(site):
    one, two, three = site.voters
    voters = listed(addresses(2))
    copies = [site.copy(each, {VOTERS: voters}) for each in (1, 2)]
    start(*copies)
    wait_for(lambda: strangers(site.observer) > 4 * len(copies))
    for each in (site.observer, three, two, one):
        each.kill()
    for each in (three, site.observer):
        each.launch()
        each.wait_for_log(REFUSED)
    start(one, two)
    site.assert_own_records()


def test_copies_that_list_only_each_other_do_not_win_over_the_third_voter(site):
    one, two, three = site.voters
    for each in (site.observer, one, two):
        assert each.stop() == 0
    voters = listed(addresses(2))
    copies = [site.copy(each, {VOTERS: voters}) for each in (1, 2)]
    start(*copies)
    three.wait_for_log("does not list node 3")
    start(one, two)
    start(site.observer)
    site.assert_own_records()
    assert not any(has_on_disk(each, "real") for each in copies)


@pytest.mark.parametrize("copied", [2, 3])
def test_copies_that_start_while_all_voters_are_down_do_not_win_over_a_broker(site, copied):
    for each in site.voters:
        each.kill()
    voters = listed(addresses(3))
    copies = [site.copy(each, {VOTERS: voters}) for each in range(1, copied + 1)]
    start(*copies)
    site.observer.wait_for_log("metadata from before the start of node 4")
    start(*site.voters)
    site.assert_own_records()


@pytest.mark.parametrize("count", [1, 3])
def test_a_running_broker_follows_all_its_voters_to_addresses_that_its_settings_lack(tmp_path, count):
    voters, peers = founders(tmp_path, count)
    broker = node(tmp_path, 4, {BOOTSTRAP_SERVERS: ",".join(peers)})
    with running(*voters, broker):
        moved = addresses(count)
        for each in voters:
            each.kill()
            each.settings[VOTERS] = listed(moved)
        start(*voters)
        wait_until_healthy(broker.bootstrap)
        wait_for(lambda: moved.items() <= quorum(broker)[3].items())


def test_a_clone_beside_its_original_ends_its_start(site):
    clone = site.copy(2, {VOTERS: site.voters[1].settings[VOTERS], "controller.listener.names": "CONTROLLER"})
    clone.settings["listeners"] += f",CONTROLLER://127.0.0.1:{free_port()}"
    # At first it advertises the address of its original.
    for advertised in ({}, {"advertised.listeners": clone.settings["listeners"]}):
        clone.settings |= advertised
        assert norn("node", "clear-refusal", clone.data).returncode == 0
        assert clone.launch().wait(30) == 2 and "has a copy of its data directory" in clone.log(), clone.log()
    wait_for(lambda: sum(map(strangers, site.nodes)) > 0)
    site.assert_own_records()


def test_a_backup_serves_at_other_addresses_once_the_originals_are_gone(site):
    for each in site.nodes:
        each.kill()
    peers = addresses(3)
    restored = [site.copy(each, {VOTERS: listed(peers)}) for each in peers]
    restored.append(site.copy(4, {BOOTSTRAP_SERVERS: peers[1]}))
    start(*restored)
    wait_until_healthy(restored[0].bootstrap)
    produce(restored[3], "new")
    assert consume(restored[0]) == [["old", "new"]] * 2


def test_a_new_node_with_the_id_of_a_removed_one_has_none_of_its_settings(tmp_path):
    (one,), (peer,) = founders(tmp_path, 1)
    two = node(tmp_path, 2, {BOOTSTRAP_SERVERS: peer})

    def retention():
        admin = admin_of(two.bootstrap)
        [described] = admin.describe_configs([ConfigResource("broker", "2")]).values()
        return described.result(30)["log.retention.ms"].value

    with running(one, two):
        entry = ConfigEntry("log.retention.ms", "1234", incremental_operation=AlterConfigOpType.SET)
        admin = admin_of(two.bootstrap)
        [altered] = admin.incremental_alter_configs([ConfigResource("broker", "2", incremental_configs=[entry])]).values()
        altered.result(30)
        wait_for(lambda: retention() == "1234")
        removed = norn("node", "remove", "2", "-b", one.bootstrap, timeout=90)
        assert removed.returncode == 0, removed.stderr
        two.process.wait(60)
        two.settings["log.dirs"] = str(tmp_path / "empty")
        start(two)
        assert retention() != "1234"


def test_a_broker_opens_no_port_for_nodes_beside_its_listener_with_logins(tmp_path):
    (one,), (peer,) = founders(tmp_path, 1)
    two = node(tmp_path, 2, {BOOTSTRAP_SERVERS: peer, "process.roles": "broker", "sasl.enabled.mechanisms": "SCRAM-SHA-512"})
    two.settings |= OPEN_PEER_PORT
    two.settings["listeners"] = f"SASL_PLAINTEXT://127.0.0.2:{free_port()},{two.settings['listeners']}"
    with running(one), two:
        wait_for(lambda: 2 in quorum(one)[3])
        host, port = quorum(one)[3][2].split(":")
        assert host == "127.0.0.1"
        socket.create_connection((host, int(port)), 5).close()
