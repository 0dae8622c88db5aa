"""Defaults fit a new installation, whatever its volumes and its numbers of controllers and brokers."""

import pytest
from acl_server import Connection
from broker import Broker, running, wait_until_healthy
from commands import Commands
from confluent_kafka.admin import ConfigResource
from profiles import AUTO_CREATE
from voters import BOOTSTRAP_SERVERS, founders, node
from waiting import wait_for

INTERNAL = ("__consumer_offsets", "__transaction_state", "__share_group_state")


def on_volume(tmp_path, preload, mebibytes, **settings):
    return Broker(tmp_path, env=preload | {"NORN_TEST_VOLUME_MIB": str(mebibytes)}, **settings)


def setting(cli, kind, resource, name):
    [described] = cli.admin.describe_configs([ConfigResource(kind, resource)]).values()
    return int(described.result(60)[name].value)


def wait_until_measured(broker):
    wait_for(lambda: (broker.data / ".norn-reserve").exists() or "producers are rejected" in broker.log())


@pytest.mark.parametrize(("volume", "kept", "own_files"), [(250, 25, 35), (64, 6, 10), (0, 256, 96), (10_000, 256, 96)])
def test_a_volume_of_any_size_or_without_one_takes_records(tmp_path, preload, volume, kept, own_files):
    with on_volume(tmp_path, preload, volume) as broker:
        wait_until_measured(broker)
        assert broker.metric("norn_log_directories_low_on_space") == 0
        cli = Commands(broker.bootstrap)
        cli.create("t")
        cli.write("t", ["x"])
        assert setting(cli, "broker", "1", "log.dir.min.free.bytes") == kept << 20
        files = [broker.data / ".norn-reserve", *broker.data.glob(".journal/*")]
        assert sum(file.stat().st_size for file in files) <= own_files << 20


def test_a_minimum_that_is_set_holds_on_a_small_volume(tmp_path, preload):
    with on_volume(tmp_path, preload, 250, log__dir__min__free__bytes=256 << 20) as broker:
        wait_until_measured(broker)
        assert "lower that setting" in broker.log()


def dedicated(tmp_path, controller_count, broker_count, settings=()):
    controllers, peers = founders(tmp_path, controller_count, {"process.roles": "controller"})
    for controller, peer in zip(controllers, peers):
        controller.settings["listeners"] = f"CONTROLLER://{peer}"
    settings = {BOOTSTRAP_SERVERS: peers[0], "process.roles": "broker", **AUTO_CREATE, **dict(settings)}
    return controllers, [node(tmp_path, 10 + each, settings) for each in range(broker_count)]


def use_coordinators(broker, broker_count):
    with Connection(broker.port) as client:
        wait_for(lambda: len(client.ask("Metadata", 12, topics=[])["brokers"]) == broker_count)
        for key_type in (0, 1):
            wait_for(lambda: client.ask("FindCoordinator", 1, key="x", key_type=key_type)["error_code"] == 0)
        client.ask("Metadata", 12, topics=[{"name": "__share_group_state"}], allow_auto_topic_creation=True)


def factors(broker):
    with Connection(broker.port) as client:
        topics = client.ask("Metadata", 12, topics=[{"name": name} for name in INTERNAL], allow_auto_topic_creation=False)["topics"]
    return [{len(partition["replica_nodes"]) for partition in topic["partitions"]} for topic in topics]


def min_isrs(cli):
    return [setting(cli, "topic", name, "min.insync.replicas") for name in INTERNAL[1:]]


@pytest.mark.parametrize(("controller_count", "broker_count", "min_isr"), [(1, 3, 2), (3, 1, 1)])
def test_internal_topics_count_brokers_and_not_controllers(tmp_path, controller_count, broker_count, min_isr):
    controllers, brokers = dedicated(tmp_path, controller_count, broker_count)
    with running(*controllers, *brokers):
        use_coordinators(brokers[0], broker_count)
        assert wait_for(lambda: factors(brokers[0]), all) == [{broker_count}] * 3
        wait_until_healthy(brokers[0].bootstrap)
        assert min_isrs(Commands(brokers[0].bootstrap)) == [min_isr] * 2


def test_new_internal_topics_spread_to_brokers_that_start_later_unless_their_factor_is_set(tmp_path):
    (controller,), (first, second, third) = dedicated(tmp_path, 1, 3, {"share.coordinator.state.topic.replication.factor": 1})
    with running(controller, first):
        use_coordinators(first, 1)
        cli = Commands(first.bootstrap)
        cli.create("t")
        cli.write("t", ["x"])
        cli.done("topic", "consume", "t", "-g", "g", "-n", 1)
        with running(second):
            wait_for(lambda: factors(first) == [{2}, {2}, {1}])
            with running(third):
                wait_for(lambda: factors(first) == [{3}, {3}, {1}] and min_isrs(cli) == [2, 1])
                wait_until_healthy(first.bootstrap)
                first.kill()
                assert Commands(third.bootstrap).committed("g", "t") == [1]
