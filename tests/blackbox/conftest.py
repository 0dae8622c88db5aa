"""Fixtures: a broker for one test, and one for a module."""

import signal

import pytest
from broker import Broker


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path) as running:
        yield running
        assert "panicked" not in running.log(), running.log()


@pytest.fixture(scope="module")
def broker_four_partitions(tmp_path_factory):
    """One broker for a module, with four partitions for automatically created topics."""
    with Broker(tmp_path_factory.mktemp("broker"), num__partitions=4) as running:
        yield running
        assert "panicked" not in running.log(), running.log()


@pytest.fixture(scope="module")
def without_stacks():
    """For modules that measure memory. On a busy machine the watchdog logs stacks, whose symbols take some 200 MB in a debug build.
    It gets a stack by this signal, and brokers inherit the mask."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
    yield
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
