"""Nodes that join through a bootstrap server, vote and leave, and dedicated controllers."""

import base64
import contextlib
import shutil
import socket
import struct
import uuid

import pytest
from broker import admin_of, norn, running, start, wait_until_healthy
from cluster import free_port
from commands import kafka_tool
from confluent_kafka.admin import ConfigResource
from load import PARTITIONS, Load, assert_all_delivered
from profiles import AUTO_CREATE
from voters import BOOTSTRAP_SERVERS, create, directory_id, founders, name_peers, node, quorum
from waiting import wait_for

ADD, REMOVE = 80, 81
REQUEST_TIMED_OUT = 7
POLICY_VIOLATION, INVALID_VOTER_KEY, DUPLICATE_VOTER, VOTER_NOT_FOUND = 44, 125, 126, 127


def change(*arguments):
    """As `change_once`, but tries again while the new voter has not caught up in time."""
    return wait_for(lambda: change_once(*arguments), lambda answer: answer[0] != REQUEST_TIMED_OUT)


def change_once(through, key, of, directory=None):
    """Sends AddRaftVoter or RemoveRaftVoter, which no Python client has. Returns the error code and the message."""
    voter = struct.pack(">i", of.id) + (directory or base64.urlsafe_b64decode(directory_id(of) + "=="))
    body = b"\0" + (struct.pack(">i", 25_000) + voter + b"\1" if key == ADD else voter) + b"\0"
    request = struct.pack(">hhihb", key, 0, 1, -1, 0) + body
    with socket.create_connection(("127.0.0.1", through.port), 40) as connection, connection.makefile("rb") as responses:
        connection.sendall(struct.pack(">i", len(request)) + request)
        response = responses.read(int.from_bytes(responses.read(4), "big"))
    return int.from_bytes(response[9:11], "big"), response[11:].decode(errors="replace")


def test_newcomers_take_all_votes_under_load_and_the_cluster_restarts_without_its_founders(tmp_path):
    (one, two, three), peers = founders(tmp_path, 3)
    four, five = (node(tmp_path, each, {BOOTSTRAP_SERVERS: peers[1]}) for each in (4, 5))
    five_peer = f"127.0.0.1:{free_port()}"
    five.settings["listeners"] += f",CONTROLLER://{five_peer}"
    with running(one, two, three, four, five):
        wait_for(lambda: quorum(four)[1:3] == ({1, 2, 3}, {4, 5}))
        wait_for(lambda: [quorum(four)[3].get(each) for each in (1, 2, 3, 5)] == [*peers, five_peer])
        admin = admin_of(four.bootstrap)
        [described] = admin.describe_configs([ConfigResource("broker", "4")]).values()
        assert [described.result(30)[name].value for name in ("min.insync.replicas", "default.replication.factor")] == ["2", "3"]

        create(four, "orders", replica_assignment=[[4, 5]] * PARTITIONS)
        load = Load(f"{four.bootstrap},{five.bootstrap}", "orders", pause=0.01, **{"enable.idempotence": True})
        load.await_ack()
        assert change(one, ADD, four, uuid.uuid4().bytes)[0] == INVALID_VOTER_KEY
        assert change(one, REMOVE, four)[0] == VOTER_NOT_FOUND
        assert [change(through, ADD, of)[0] for through, of in [(one, four), (five, five), (two, four)]] == [0, 0, DUPLICATE_VOTER]
        # One of them leads, and is asked itself.
        assert [change(each, REMOVE, each)[0] for each in (one, two, three)] == [0, 0, 0]
        wait_for(lambda: quorum(three)[1:3] == ({4, 5}, {1, 2, 3}))
        load.await_ack()
        load.stop()

        for each in (one, two, three, four, five):
            each.kill()
        # Their bootstrap server is gone, and node 4 has no stated port.
        start(four, five)
        # Its list of voters names nobody who votes.
        start(three)
        assert len(create(three, "later")) == PARTITIONS
        assert_all_delivered(load, five.bootstrap)


def test_voters_return_at_other_addresses_and_without_their_logs(tmp_path):
    nodes, peers = founders(tmp_path, 3)
    one, two, three = nodes
    with running(*nodes):
        # The lists of the others keep its former address.
        assert three.stop() == 0
        moved = f"127.0.0.1:{free_port()}"
        del three.settings["controller.quorum.voters"]
        three.settings |= {BOOTSTRAP_SERVERS: peers[0], "listeners": f"PLAINTEXT://{three.bootstrap},CONTROLLER://{moved}"}
        start(three)
        wait_for(lambda: quorum(three)[3].get(3) == moved)
        wait_until_healthy(one.bootstrap)

        three.kill()
        shutil.rmtree(three.directory / "data/__cluster_metadata")
        start(three)
        wait_until_healthy(three.bootstrap)
        wait_for(lambda: quorum(one)[1:3] == ({1, 2, 3}, set()))
        # Its id in the quorum is no longer that of its directory.
        assert [change(one, key, three)[0] for key in (REMOVE, ADD)] == [0, 0]

        # Now the stored addresses are all wrong, and the stated ones are right.
        peers = [f"127.0.0.1:{free_port()}" for _ in nodes]
        for each in nodes:
            each.kill()
            each.settings["listeners"] = f"PLAINTEXT://{each.bootstrap}"
            each.settings["controller.quorum.voters"] = ",".join(f"{place}@{peer}" for place, peer in enumerate(peers, 1))
        start(two, three)
        assert len(create(two, "orders")) == PARTITIONS


def test_a_new_node_joins_although_a_bootstrap_server_restarted_while_it_waited(tmp_path):
    (voter,), (voter_peer,) = founders(tmp_path, 1)
    observer_peer = f"127.0.0.1:{free_port()}"
    observer = node(tmp_path, 2, {BOOTSTRAP_SERVERS: voter_peer})
    observer.settings["listeners"] += f",CONTROLLER://{observer_peer}"
    new = node(tmp_path, 3, {BOOTSTRAP_SERVERS: observer_peer})
    with running(voter, observer), contextlib.ExitStack() as stack:
        voter.kill()
        stack.push(new).launch()
        # Only the observer can have named the voter.
        new.wait_for_log("node 1 has not answered")
        observer.kill()
        start(voter, observer)
        new.wait_until_ready()
        wait_for(lambda: quorum(new)[1:3] == ({1}, {2, 3}))


def test_a_single_node_grows_and_its_removed_self_never_returns(tmp_path):
    one, peer = node(tmp_path, 1, {}), f"127.0.0.1:{free_port()}"
    with running(one):
        code, reason = change(one, REMOVE, one)
        assert code == POLICY_VIOLATION and "last voter" in reason, reason
        assert one.stop() == 0
    one.settings["controller.quorum.voters"] = f"1@{peer}"
    two = node(tmp_path, 2, {BOOTSTRAP_SERVERS: peer})
    with running(one, two):
        two_peer = wait_for(lambda: quorum(two)[3].get(2))
        name_peers(one, peer, two_peer)
        assert change(one, ADD, two)[0] == 0
        removed = norn("node", "remove", "1", "-b", two.bootstrap, timeout=90)
        assert removed.returncode == 0, removed.stderr
        one.process.wait(60)
        wait_for(lambda: quorum(two)[:3] == (2, {2}, set()))

        assert one.launch().wait(60) == 2 and "was removed from its cluster" in one.log(), one.log()
        del one.settings[BOOTSTRAP_SERVERS]
        one.settings["listeners"] = f"PLAINTEXT://{one.bootstrap}"
        assert one.launch().wait(60) == 2 and "settings name no other node" in one.log(), one.log()
        one.settings |= {BOOTSTRAP_SERVERS: two_peer, "log.dirs": str(tmp_path / "empty")}
        start(one)
        wait_for(lambda: quorum(two)[1:3] == ({2}, {1}))


def as_kafkas_files(tmp_path):
    """The controller and the broker of the files that come with Kafka, at free ports."""
    port = free_port()
    common = {BOOTSTRAP_SERVERS: f"localhost:{port}", "controller.listener.names": "CONTROLLER", "offsets.topic.replication.factor": 1}
    controller = node(tmp_path, 1, {**common, "process.roles": "controller", "listeners": f"CONTROLLER://127.0.0.1:{port}",
                                    "advertised.listeners": f"CONTROLLER://localhost:{port}"})
    return controller, node(tmp_path, 2, {**common, "process.roles": "broker", "inter.broker.listener.name": "PLAINTEXT"})


def test_a_controller_that_lists_only_itself_founds_a_cluster_for_a_broker(tmp_path):
    controller, broker = as_kafkas_files(tmp_path)
    broker.settings |= {**AUTO_CREATE, "num.partitions": "2"}
    with running(broker, controller):
        assert controller.get("/healthz")[0] == 200
        assert create(broker, "orders") == [{2}] * PARTITIONS
        admin = admin_of(broker.bootstrap)
        assert set(admin.list_topics(timeout=30).brokers) == {2}
        with pytest.raises(Exception, match="no such broker"):
            create(broker, "misplaced", replica_assignment=[[1]] * PARTITIONS)
        wait_for(lambda: len(admin.list_topics("on-demand", 30).topics["on-demand"].partitions) == 2)
        wait_for(lambda: "kafka_controller_kafkacontroller_activebrokercount 1\n" in controller.metrics_page())
        status, reason = controller.get("/stoppablez")
        assert status == 503 and "majority" in reason, reason

        assert broker.stop() == 0
        broker.settings |= {"process.roles": "controller", "listeners": "CONTROLLER://127.0.0.1:0"}
        assert broker.launch().wait(60) == 1 and "process.roles must contain broker" in broker.log(), broker.log()
        assert controller.stop() == 0


def test_brokers_outlast_one_of_three_dedicated_controllers(tmp_path):
    controllers, peers = founders(tmp_path, 3, {"process.roles": "controller"})
    for controller, peer in zip(controllers, peers):
        controller.settings["listeners"] = f"CONTROLLER://{peer}"
    voters = controllers[0].settings["controller.quorum.voters"]
    four, five = (node(tmp_path, each, {"process.roles": "broker", "controller.quorum.voters": voters}) for each in (4, 5))
    with running(*controllers, four, five):
        wait_until_healthy(four.bootstrap)
        assert create(four, "orders") == [{4, 5}] * PARTITIONS
        wait_for(lambda: controllers[0].get("/stoppablez")[0] == 200)
        leader = controllers.pop(quorum(four)[0] - 1)
        leader.kill()
        load = Load(four.bootstrap, "orders", pause=0.01)
        load.await_ack()
        load.stop()
        wait_for(lambda: f"controller {leader.id} is fenced" in norn("cluster", "health", "-b", five.bootstrap).stderr)
        code, reason = change(four, REMOVE, controllers[0])
        assert code == POLICY_VIOLATION and f"[{leader.id}] are down" in reason, reason
        assert change(four, REMOVE, leader)[0] == 0
        row = [str(leader.id), peers[leader.id - 1], "fenced", "observer"]
        wait_for(lambda: row in map(str.split, norn("cluster", "describe", "-b", four.bootstrap).stdout.splitlines()))


@pytest.mark.kafka_tools
def test_kafkas_tool_adds_describes_and_removes_a_controller(tmp_path):
    controller, broker = as_kafkas_files(tmp_path)
    peer = f"127.0.0.1:{free_port()}"
    added = node(tmp_path, 3, {**controller.settings, "node.id": 3, "listeners": f"CONTROLLER://{peer}"})
    added.settings |= {"advertised.listeners": f"CONTROLLER://{peer}", "http.port": added.http, "log.dirs": added.directory / "data"}
    properties = tmp_path / "added.properties"
    properties.write_text("".join(f"{name}={value}\n" for name, value in added.settings.items()))

    def tool(*args):
        return kafka_tool("org.apache.kafka.tools.MetadataQuorumCommand", broker.bootstrap, *args).stdout

    with running(controller, broker, added):
        assert controller.stop() == 0
        controller.settings[BOOTSTRAP_SERVERS] += f",{peer}"
        start(controller)
        assert "Added controller 3" in tool("--command-config", properties, "add-controller")
        assert "Removed" in tool("remove-controller", "--controller-id", "1", f"--controller-directory-id={directory_id(controller)}")
        status = dict(line.split(":", 1) for line in tool("describe", "--status").splitlines() if ":" in line)
        assert status["LeaderId"].strip() == "3" and f"CONTROLLER://{peer}" in status["CurrentVoters"], status
        assert '"id": 1' in status["CurrentObservers"] and '"id": 2' in status["CurrentObservers"], status
