"""The commands of `norn` at a frozen node, which accepts connections and never responds."""

import contextlib
import signal
import subprocess
import time

import pytest
from broker import Broker, freeze, norn, partitions_of
from commands import Commands, wait_for_lines
from profiles import QUICK_DETECTION
from voters import bootstrap, three_voters
from waiting import wait_for

# Without a deadline or another broker, a command waits this long for a response.
RESPONSE_TIMEOUT_S = 30


@contextlib.contextmanager
def frozen(node):
    """What happens meanwhile must end before one response has timed out."""
    freeze(node.process)
    try:
        began = time.monotonic()
        yield
        assert time.monotonic() - began < RESPONSE_TIMEOUT_S - 2
    finally:
        node.process.send_signal(signal.SIGCONT)


def send(producer, line):
    producer.stdin.write(f"{line}\n")
    producer.stdin.flush()


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path, **{"offsets.topic.num.partitions": 1, "group.initial.rebalance.delay.ms": 0}) as running:
        yield running


@pytest.mark.timed
def test_the_timeout_holds_for_commands_that_start_or_run_at_a_frozen_node(node, tmp_path):
    cli, pipe = Commands(node.bootstrap), subprocess.PIPE
    cli.create("t")
    with contextlib.ExitStack() as stack:
        def start(*words, timeout, stdout=subprocess.DEVNULL):
            return stack.enter_context(cli.running("topic", *words, "--timeout", timeout, stdin=pipe, stdout=stdout, stderr=pipe))

        output = stack.enter_context((tmp_path / "read").open("w"))
        commands = [start("produce", "t", timeout=8), start("consume", "t", timeout=8, stdout=output),
                    start("consume", "t", "-g", "g", timeout=8, stdout=output)]
        send(commands[0], "before")
        wait_for_lines(tmp_path / "read", 2)
        with frozen(node):
            send(commands[0], "after")
            commands += [start("produce", "t", timeout=2), start("consume", "t", timeout=2)]
            for command, seconds in zip(commands, [8, 8, 8, 2, 2], strict=True):
                assert command.wait(60) == 1
                assert f"gave up after {seconds} s: {node.bootstrap} did not respond" in command.stderr.read()


@pytest.mark.timed
def test_a_consumer_goes_on_after_it_was_suspended_for_longer_than_its_timeout(node, tmp_path):
    cli = Commands(node.bootstrap)
    cli.create("t")
    cli.write("t", ["before"])
    with (tmp_path / "read").open("w") as output, cli.running("topic", "consume", "t", "-n", 3, "--timeout", 4, stdout=output) as consumer:
        wait_for_lines(tmp_path / "read", 1)
        # An idle consumer nearly always waits for a fetch.
        time.sleep(0.3)
        freeze(consumer)
        cli.write("t", ["meanwhile"])
        time.sleep(4.5)
        consumer.send_signal(signal.SIGCONT)
        cli.write("t", ["after"])
        assert consumer.wait(60) == 0
    assert wait_for_lines(tmp_path / "read", 3) == ["before", "meanwhile", "after"]


@pytest.mark.timed
def test_a_join_may_take_longer_than_the_timeout_until_the_coordinator_freezes(tmp_path):
    with Broker(tmp_path, **{"offsets.topic.num.partitions": 1, "group.initial.rebalance.delay.ms": 60_000}) as node:
        cli = Commands(node.bootstrap)
        cli.create("t")
        cli.committed("g", "t")
        with cli.running("topic", "consume", "t", "-g", "g", "--timeout", 5, stderr=subprocess.PIPE) as member:
            with pytest.raises(subprocess.TimeoutExpired):
                member.wait(7)
            with frozen(node):
                assert member.wait(60) == 1 and "gave up after 5 s" in member.stderr.read()


@pytest.mark.timed
def test_commands_go_on_with_the_other_nodes(tmp_path):
    with three_voters(tmp_path, lambda _, node: node.settings.update(QUICK_DETECTION)) as nodes, contextlib.ExitStack() as stack:
        cli = Commands(bootstrap(nodes))
        cli.create("t", partitions=3, replicas=3)

        led_by_first = []

        def first_leads():
            led_by_first.extend(it.id for it in partitions_of(cli.admin, "t").values() if it.leader == 1)
            return led_by_first

        wait_for(first_leads)
        # The answer may have come from another node.
        wait_for(lambda: "t" in norn("topic", "list", "-b", nodes[0].bootstrap).stdout.split())
        output = stack.enter_context((tmp_path / "read").open("w"))
        # These two know the first node by another name than the cluster does.
        aliased = Commands(nodes[0].bootstrap.replace("127.0.0.1", "localhost"))
        stack.enter_context(aliased.running("topic", "consume", "t", stdout=output))
        producer = stack.enter_context(aliased.running("topic", "produce", "t", "-p", led_by_first[0], stdin=subprocess.PIPE))
        send(producer, "before")
        wait_for_lines(tmp_path / "read", 1)
        with frozen(nodes[0]):
            send(producer, "after")
            assert "t" in cli.done("topic", "list").split()
            cli.done("group", "list")
            assert wait_for_lines(tmp_path / "read", 2) == ["before", "after"]
