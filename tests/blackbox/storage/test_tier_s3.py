"""Three nodes with a real S3 server. NORN_TEST_TIERED_MB is the size of their topic, of which a twentieth stays on their disks."""

import contextlib
import http.client
import http.server
import os
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from broker import JAVA_JAR, wait_until_healthy
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from s3_server import KEY_ID, SECRET, S3Server
from tiered import EARLIEST, EARLIEST_LOCAL, LATEST, LATEST_TIERED, TieredCluster
from waiting import wait_for

pytestmark = pytest.mark.s3

TOPIC_BYTES = int(os.environ.get("NORN_TEST_TIERED_MB", "30")) * 1_000_000
RECORD_BYTES = 10_000
RECORDS = TOPIC_BYTES // RECORD_BYTES
OUTAGE_S, STALLED_S = 2, 120
SETTINGS = {"remote.log.manager.task.interval.ms": 1000, "remote.log.copy.interval.ms": 1000, "remote.log.cache.bytes": TOPIC_BYTES // 8}


@pytest.fixture
def store(tmp_path):
    with S3Server(os.environ["MINIO"], tmp_path / "s3") as server:
        yield server


def value_of(offset):
    return b"%010d" % offset * (RECORD_BYTES // 10)


def with_outages(cluster, store, items):
    """Passes the items on. After each quarter it kills the store, the leader, or both, which return while the client goes on."""
    def restart(victims):
        time.sleep(OUTAGE_S)
        for victim in victims:
            victim.start()

    def await_return():
        outage.result()
        wait_until_healthy(cluster.bootstrap, STALLED_S)

    with ThreadPoolExecutor(1) as pool:
        outage = pool.submit(lambda: None)
        for number, item in enumerate(items):
            quarter, rest = divmod(number, RECORDS // 4)
            if rest == 0 and quarter in (1, 2, 3):
                await_return()
                leader = cluster.leader("t")
                victims = {1: [store], 2: [leader], 3: [store, leader]}[quarter]
                for victim in victims:
                    victim.kill()
                outage = pool.submit(restart, victims)
            yield item
        await_return()


def produce(cluster, offsets):
    producer, errors = Producer({**cluster.cli.settings, "enable.idempotence": True}), []
    for offset in offsets:
        producer.produce("t", value_of(offset), on_delivery=lambda error, _: errors.append(error))
        while len(producer) > RECORDS // 40:
            producer.poll(0.1)
    assert producer.flush(STALLED_S) == 0 and not any(errors), set(map(str, errors))


def read_with_librdkafka(cluster):
    settings = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "auto.offset.reset": "error",
                "check.crcs": True, "queued.max.messages.kbytes": 2000, "fetch.queue.backoff.ms": 1}
    with contextlib.closing(Consumer({**cluster.cli.settings, **settings})) as consumer:
        consumer.assign([TopicPartition("t", 0, 0)])
        while (message := consumer.poll(STALLED_S)) is not None and not message.error():
            yield message.offset(), message.value()
        assert message is not None and message.error().code() == KafkaError._PARTITION_EOF, message is not None and message.error()


def read_with_java(cluster):
    java = ["java", "-Xmx256m", "-cp", f"{JAVA_JAR}:{JAVA_JAR.parent}/libs/*", "norn.ReadToEnd", cluster.bootstrap, "t"]
    with subprocess.Popen(java, stdout=subprocess.PIPE) as process:
        try:
            for line in process.stdout:
                _, offset, _, value = line.split()
                yield int(offset), value
            assert process.wait(STALLED_S) == 0
        finally:
            process.kill()


def assert_each_once(records, count):
    with contextlib.closing(records):
        for expected, (offset, value) in zip(range(count), records, strict=True):
            assert offset == expected and value == value_of(expected)


def test_each_record_is_read_once_through_outages_and_after_the_loss_of_all_disks(tmp_path, store):
    with TieredCluster(3, tmp_path / "old", store, **SETTINGS) as old:
        old.cli.create("t", 1, 3, remote__storage__enable="true", local__retention__bytes=TOPIC_BYTES // 20,
                       segment__bytes=max(1 << 20, TOPIC_BYTES // 80))
        with contextlib.closing(with_outages(old, store, range(RECORDS))) as offsets:
            produce(old, offsets)
        for tenth in range(1, 11):
            wait_for(lambda: old.offset("t", LATEST_TIERED) >= RECORDS * tenth // 10 - 1)
        wait_for(lambda: old.offset("t", EARLIEST_LOCAL) >= RECORDS * 0.9)
        for read in (read_with_librdkafka, read_with_java):
            assert_each_once(with_outages(old, store, read(old)), RECORDS)
        for node in old.nodes:
            assert 0 < sum(path.stat().st_size for path in node.data.glob("t-0/*.log")) <= TOPIC_BYTES // 7
    assert SECRET not in old.logs() and KEY_ID not in old.logs()
    shutil.rmtree(tmp_path / "old")

    with TieredCluster(3, tmp_path / "new", store, **SETTINGS) as new:
        assert new.cli.json("tier", "verify", "--from", old.id)[0]["bytes"] > TOPIC_BYTES
        new.cli.done("tier", "restore", "--from", old.id, "--take-over")
        assert (new.offset("t", EARLIEST), new.offset("t", LATEST)) == (0, RECORDS)
        produce(new, range(RECORDS, RECORDS + 10))
        for read in (read_with_librdkafka, read_with_java):
            assert_each_once(read(new), RECORDS + 10)
        new.wait_until_copied("t")
        assert store.records()
        new.cli.done("topic", "delete", "t")
        wait_for(lambda: not store.records())


@pytest.mark.parametrize(("setting", "value"), [
    ("remote.log.storage.url", "s3://missing"),
    ("rsm.config.access.key.id", "hunter2"),
    ("rsm.config.secret.access.key", "hunter2"),
])
def test_the_error_names_the_wrong_setting(tmp_path, store, setting, value):
    with TieredCluster(1, tmp_path, store, **{setting: value}) as cluster:
        error = cluster.cli.failed("topic", "create", "t", "--config", "remote.storage.enable=true")
        assert setting in error and "hunter2" not in error + cluster.logs()


class Policy(http.server.BaseHTTPRequestHandler):
    """Passes requests on to the server's `store`, except for its `denied` operation."""

    def answer(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        operation = "list" if "list-type" in self.path else {"GET": "read", "PUT": "write"}.get(self.command, "delete")
        if operation == self.server.denied:
            self.send_error(403)
            return
        with contextlib.closing(http.client.HTTPConnection(self.server.store.address, timeout=STALLED_S)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() != "transfer-encoding":
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.read())

    do_GET = do_PUT = do_POST = do_DELETE = answer


@pytest.fixture
def policy(store):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Policy) as server:
        server.store, server.denied = store, None
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


def test_the_error_names_the_permission_that_one_broker_lacks(tmp_path, store, policy):
    pair = TieredCluster(2, tmp_path, store)
    pair.nodes[1].settings["rsm.config.endpoint"] = f"http://127.0.0.1:{policy.server_port}"
    with pair:
        for operation in ("delete", "list", "write", "read"):
            policy.denied = operation
            error = pair.cli.failed("topic", "create", "t", "--config", "remote.storage.enable=true")
            assert f"Broker 2 cannot use the remote storage: cannot {operation}" in error and "access is denied" in error
        assert [path.parent.name for path in store.bucket.rglob("xl.meta")] == ["marker"]
        policy.denied = None
        pair.create("t")
