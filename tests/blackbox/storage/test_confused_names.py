"""No log is renamed, removed or shared because another name leads to its directory."""

import shutil
import subprocess

import pytest
from batches import append
from broker import ROOT, Broker, admin_of
from compaction import read
from confluent_kafka.admin import NewTopic
from peer_links import create
from waiting import wait_for

TAKEN = "the file system confuses this name"


@pytest.fixture
def node(tmp_path):
    """A node whose file system ignores case."""
    root = tmp_path.resolve()
    library = root / "ignored_case.so"
    flags = ["-w", "-shared", "-fPIC", "-fno-delete-null-pointer-checks", f'-DROOT="{root}"']
    subprocess.run(["cc", "-std=c23", *flags, "-o", library, ROOT / "tests/blackbox/support/ignored_case.c", "-ldl"], check=True)
    with Broker(root, env={"LD_PRELOAD": str(library)}) as running:
        yield running


def logs(node):
    return sorted(path.name for path in node.data.iterdir() if path.name.lower().startswith("orders"))


def values(node, topic):
    return [value for _, _, value in read(node.bootstrap, topic)]


def delete(node, topic):
    admin = admin_of(node.bootstrap)
    admin.delete_topics([topic])[topic].result(60)


def test_a_topic_in_another_case_comes_and_goes_without_touching_the_log(node):
    create(node, "orders", [1])
    append(node, "orders", [(None, b"one")])
    create(node, "Orders", [1])
    wait_for(lambda: TAKEN in node.log() or logs(node) != ["orders-0"])
    assert logs(node) == ["orders-0"]
    wait_for(lambda: "offline" in node.get("/healthz")[1])
    append(node, "orders", [(None, b"two")])

    node.kill()
    node.start()
    node.wait_for_log(TAKEN)
    delete(node, "Orders")
    wait_for(lambda: "offline" not in node.get("/healthz")[1])
    assert values(node, "orders") == ["one", "two"]
    node.stop()
    assert logs(node) == ["orders-0"]


def test_of_two_spellings_that_are_created_together_the_second_waits_for_the_name(node):
    names = {"orders", "Orders"}
    admin = admin_of(node.bootstrap)
    for created in admin.create_topics([NewTopic(name, 1, 1) for name in names]).values():
        created.result(60)
    node.wait_for_log(TAKEN)
    [directory] = wait_for(lambda: logs(node))
    first = directory.removesuffix("-0")
    [second] = names - {first}
    append(node, first, [(None, b"first")])

    delete(node, first)
    append(node, second, [(None, b"second")])
    assert values(node, second) == ["second"]


def test_a_directory_with_a_padded_number_is_not_taken_for_the_log(broker):
    create(broker, "orders", [1])
    append(broker, "orders", [(None, b"one")])
    assert broker.stop() == 0
    shutil.copytree(broker.data / "orders-0", broker.data / "orders-00", ignore=shutil.ignore_patterns("partition.metadata"))
    broker.start()
    assert logs(broker) == ["orders-0", "orders-00"]
    assert values(broker, "orders") == ["one"]
