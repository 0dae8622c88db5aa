"""Fixtures: brokers for a test or a module, and the conditions that they run under."""

import signal
import subprocess

import pytest
from broker import ROOT, Broker
from bucket import Bucket
from profiles import AUTO_CREATE
from tiered import Directory


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path) as running:
        yield running


@pytest.fixture
def broker_four_partitions(tmp_path):
    """A broker with four partitions for automatically created topics."""
    with Broker(tmp_path, num__partitions=4, **AUTO_CREATE) as running:
        yield running


@pytest.fixture(scope="module")
def without_stacks():
    """For modules that measure memory. On a busy machine the watchdog logs stacks, whose symbols take some 200 MB in a debug build.
    It gets a stack by this signal, and brokers inherit the mask."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
    yield
    signal.pthread_sigmask(signal.SIG_SETMASK, before)


@pytest.fixture(scope="session")
def preload(tmp_path_factory):
    """The environment of a process that can have the faults of faulty_host.c."""
    library = tmp_path_factory.mktemp("preload") / "faulty_host.so"
    subprocess.run(["cc", "-std=c23", "-shared", "-fPIC", "-o", library, ROOT / "tests/blackbox/support/faulty_host.c", "-ldl"], check=True)
    return {"LD_PRELOAD": str(library)}


@pytest.fixture
def store(tmp_path):
    """An object store for tiered topics."""
    return Directory(tmp_path / "store")


@pytest.fixture
def bucket():
    """An object store whose requests a test can count, delay and fail."""
    with Bucket() as serving:
        yield serving
