"""Brokers as the voters of one cluster, each with settings and a binary of its own."""

import contextlib

from broker import Broker, free_port, wait_until_healthy


def bootstrap(nodes):
    return ",".join(node.bootstrap for node in nodes)


@contextlib.contextmanager
def three_voters(directory, prepare):
    """A healthy cluster. `prepare` gets the id and the broker of each node before its first start."""
    voters = ",".join(f"{node_id}@127.0.0.1:{free_port()}" for node_id in (1, 2, 3))
    # Each partition adds to the time of a restart.
    settings = {"controller.quorum.voters": voters, "offsets.topic.num.partitions": 2}
    nodes = [Broker(directory / str(node_id), node__id=node_id, **settings) for node_id in (1, 2, 3)]
    with contextlib.ExitStack() as running:
        for node_id, node in enumerate(nodes, 1):
            prepare(node_id, node)
            running.push(node).launch()
        for node in nodes:
            node.wait_until_answered(60)
        wait_until_healthy(bootstrap(nodes))
        yield nodes
    assert not [log for log in directory.glob("*/*.log") if "panicked" in log.read_text(errors="replace")]
