"""A real S3 server whose certificate is from a private authority."""

import os

import pytest
from batches import append
from certificates import Authority, write_private
from commands import numbers
from s3_relay import FAULTS, FailingRelay
from s3_server import KEY_ID, SECRET, S3Server
from tiered import TASK_INTERVAL, TieredCluster
from waiting import wait_for

pytestmark = pytest.mark.s3

AUTHORITIES = "rsm.config.ssl.ca.location"
CREATE = ("topic", "create", "t", "--config", "remote.storage.enable=true")
PARTITIONS = 300


@pytest.fixture
def authority(tmp_path):
    return Authority(tmp_path / "keys")


@pytest.fixture
def store(tmp_path, authority):
    with S3Server(os.environ["MINIO"], tmp_path / "s3", authority) as server:
        yield server


def test_300_partitions_are_tiered_restored_and_verified_although_a_twentieth_of_the_requests_fails(tmp_path, authority, store):
    settings = {TASK_INTERVAL: 1000, "remote.log.copy.interval.ms": 1000}
    with FailingRelay(store, authority.issue("relay"), 0.05) as relay:
        with TieredCluster(1, tmp_path / "old", relay, **settings) as old:
            old.create("t", PARTITIONS)
            for partition in range(PARTITIONS):
                append(old.nodes[0], "t", [(None, b"%d" % partition)], partition=partition)
            for partition in range(PARTITIONS):
                old.wait_until_only_tiered("t", partition)
            assert old.nodes[0].metric("norn_tier_retries_total") > 0

        with TieredCluster(1, tmp_path / "new", relay, **settings) as new:
            assert [row["offsets"] for row in new.cli.json("tier", "list")] == [PARTITIONS]
            new.cli.done("tier", "verify", f"--from={old.id}")
            new.cli.done("tier", "restore", f"--from={old.id}", "--take-over")
            new.cli.done("tier", "verify")
            assert new.cli.values("t") == numbers(PARTITIONS)
            assert new.nodes[0].metric("norn_tier_read_errors_total") == 0

    assert set(relay.faults) == {None, *FAULTS}
    assert "SlowDown" not in old.logs() + new.logs()


def test_an_unknown_authority_is_named_and_becomes_known_without_a_restart(tmp_path, authority, store):
    other = Authority(tmp_path / "keys", "other").certificate.read_text()
    trusted = write_private(tmp_path / "trusted.pem", other)
    with TieredCluster(1, tmp_path, store, **{AUTHORITIES: trusted}) as cluster:
        assert f"unknown authority; set {AUTHORITIES}" in cluster.cli.failed(*CREATE)
        write_private(trusted, other[:100])
        assert "complete certificates" in cluster.cli.failed(*CREATE)

        write_private(trusted, other + authority.certificate.read_text())
        cluster.cli.done(*CREATE)
        cluster.upload("t", "tiered")


def test_keys_that_are_written_before_the_store_knows_them_take_over_when_it_does(tmp_path, store):
    keys = write_private(tmp_path / "keys.properties", f"access.key.id={KEY_ID}\nsecret.access.key={SECRET}\n")
    del store.settings["rsm.config.access.key.id"], store.settings["rsm.config.secret.access.key"]
    with TieredCluster(1, tmp_path, store, **{TASK_INTERVAL: 200, "rsm.config.credentials.file": keys}) as cluster:
        cluster.create("t")
        cluster.upload("t", "0")

        write_private(keys, "access.key.id=hunter-id\nsecret.access.key=hunter-secret\n")
        cluster.wait_for_problem("keeps its former keys")
        cluster.upload("t", "1")

        store.kill()
        store.key_id, store.secret = "hunter-id", "hunter-secret"
        store.start()
        cluster.upload("t", "2")
        wait_for(lambda: "former keys" not in cluster.nodes[0].get("/healthz")[1])
        cluster.wait_until_only_tiered("t")
        assert cluster.cli.values("t") == numbers(3)
    assert "hunter" not in cluster.logs() and SECRET not in cluster.logs()
