"""The broker's client of a bucket: keys that change, and answers that it must not believe at once."""

import itertools

from certificates import write_private
from commands import numbers
from tiered import TASK_INTERVAL, TieredCluster
from waiting import wait_for


def keys_of(key_id):
    return f"secret.access.key=hunter-secret\naccess.key.id={key_id}"


def test_keys_rotate_without_a_restart_and_a_broken_file_keeps_the_former_ones(tmp_path, bucket):
    valid = {"hunter-first", "hunter-second"}
    bucket.fault = lambda request: None if request.key in valid else 403
    keys = write_private(tmp_path / "keys.properties", keys_of("hunter-first"))
    with TieredCluster(1, tmp_path, bucket, **{TASK_INTERVAL: 100, "rsm.config.credentials.file": keys}) as cluster:
        [node] = cluster.nodes
        cluster.create("t")

        for number, (content, cause) in enumerate([("", "has no keys"), (keys_of("hunter-sec"), "access is denied")]):
            write_private(keys, content)
            cluster.wait_for_problem(cause)
            cluster.upload("t", str(number))
        keys.unlink()
        cluster.wait_for_problem("keeps its former keys: cannot read the file")
        cluster.wait_until_only_tiered("t")
        assert cluster.cli.values("t") == numbers(2)
        assert node.metric("norn_tier_key_errors_total") >= 3

        write_private(keys, keys_of("hunter-second"))
        node.wait_for_log("has accepted the new keys")
        valid.remove("hunter-first")
        cluster.upload("t", "2")
        wait_for(lambda: "former keys" not in node.get("/healthz")[1])
    assert "hunter" not in cluster.logs()


def test_one_wrong_404_makes_no_object_missing_and_a_long_listing_survives_failed_pages(tmp_path, bucket):
    with TieredCluster(1, tmp_path / "old", bucket) as old:
        old.create("t")
        old.upload("t", "tiered")
    folder = bucket.names(".records")[0].rpartition("/")[0]
    # These names fill the first 20 pages of the partition's listing.
    bucket.contents.update({f"{folder}/-foreign-{number}": b"" for number in range(2000)})
    pages = itertools.count()
    missed = set()

    def fault(request):
        if request.kind == "LIST" and next(pages) % 5 == 0:
            return 503
        if request.kind == "GET" and request.name not in missed:
            missed.add(request.name)
            return 404

    bucket.fault = fault
    with TieredCluster(1, tmp_path / "new", bucket) as new:
        new.cli.done("tier", "restore", f"--from={old.id}")
        assert new.cli.values("t") == ["tiered"]
        assert new.nodes[0].metric("norn_tier_retries_total") >= 4
        assert new.nodes[0].metric("norn_tier_read_errors_total") == 0
