"""Tests that the broker rejects settings which it cannot honour, and that the message names the alternative."""

import struct

import pytest
from broker import Broker, norn
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from raw_requests import head, replies, sized, talk, text

INCREMENTAL_ALTER_CONFIGS, BROKER = 44, 4
SET, DELETE = AlterConfigOpType.SET, AlterConfigOpType.DELETE


@pytest.fixture
def broker_async(tmp_path):
    with Broker(tmp_path / "async", flush__mode="async") as running:
        yield running


def alter(broker, resource, **edits):
    """Sets the options with a value, and deletes those without."""
    entries = [
        ConfigEntry(name.replace("__", "."), value, incremental_operation=SET if value else DELETE)
        for name, value in edits.items()
    ]
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    (done,) = admin.incremental_alter_configs([ConfigResource(*resource, incremental_configs=entries)]).values()
    done.result(20)


def create(broker, name, **configs):
    configs = {name.replace("__", "."): value for name, value in configs.items()}
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    (done,) = admin.create_topics([NewTopic(name, 1, 1, config=configs)]).values()
    done.result(20)
    return ConfigResource.Type.TOPIC, name


def set_for_all_brokers(broker, name, value):
    """Sends IncrementalAlterConfigs v0, since librdkafka cannot address all brokers. Returns error code and message."""
    configs = struct.pack(">i", 1) + text(name) + b"\0" + text(value)
    body = struct.pack(">ib", 1, BROKER) + text("") + configs + b"\0"
    (reply,) = replies(talk(broker, sized(head(INCREMENTAL_ALTER_CONFIGS, 0) + body))[0])
    error, length = struct.unpack_from(">hh", reply, 12)
    return error, reply[16 : 16 + max(length, 0)].decode()


def refused(change, *args, **settings):
    with pytest.raises(KafkaException) as caught:
        change(*args, **settings)
    error = caught.value.args[0]
    assert error.code() == KafkaError.INVALID_CONFIG and "use flush.mode=sync" in error.str(), error


def test_a_flush_interval_is_rejected_with_async_flushing(broker_async):
    broker = broker_async
    topic = create(broker, "plain")
    for name, broker_name, value in [
        ("flush__messages", "log.flush.interval.messages", "1"),
        ("flush__ms", "log.flush.interval.ms", "1000"),
    ]:
        refused(create, broker, "other", flush__mode="async", **{name: value})
        refused(alter, broker, topic, flush__mode="async", **{name: value})
        error, message = set_for_all_brokers(broker, broker_name, value)
        assert error == KafkaError.INVALID_REQUEST and "use flush.mode=sync" in message
        alter(broker, create(broker, f"with-{name}", flush__mode="sync"), **{name: value})
        refused(alter, broker, (ConfigResource.Type.TOPIC, f"with-{name}"), flush__mode="async")


def test_a_topic_with_a_flush_interval_is_created_under_an_async_broker_and_synced(broker_async):
    create(broker_async, "mirrored", flush__ms="1234")
    broker_async.wait_for_log("the topic is synced as with flush.mode=sync: flush.ms (1234)")


def test_a_setting_without_an_effect_is_accepted_with_a_warning(broker_async):
    def warnings(*words):
        done = norn(*words, "-b", broker_async.bootstrap)
        assert done.returncode == 0, done.stderr
        return done.stderr

    assert warnings("topic", "create", "packed", "--config", "compression.type=zstd", "--config", "preallocate=false") == ""
    for setting, words in [("preallocate=true", ["topic", "create", "reserved", "--config"]), ("segment.jitter.ms=5", ["topic", "config", "reserved"]), ("log.preallocate=true", ["cluster", "config"])]:
        assert f"warning: {setting} has no effect" in warnings(*words, setting)
        broker_async.wait_for_log(f"{setting} has no effect")


def test_a_topic_with_sync_flushing_keeps_it_under_an_async_broker(tmp_path):
    with Broker(tmp_path) as broker:
        create(broker, "asks", flush__messages="1")
        broker.stop()
        broker.settings["flush.mode"] = "async"
        broker.start()
        broker.wait_for_log("the topic is synced as with flush.mode=sync: flush.messages (1)")
