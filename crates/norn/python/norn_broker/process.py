"""Finds the `norn` binary, and runs `norn dev` in the background."""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from .cluster import Cluster
from .errors import NornError

# `norn dev` itself gives up after 120 s.
START_TIMEOUT_S = 150
STOP_TIMEOUT_S = 60
POLL_INTERVAL_S = 0.02
OUTPUT_BYTES_MAX = 16 << 10
# The command of `norn dev` runs until its input closes. That also happens when this process is killed, so no cluster is left behind.
HOLDING_COMMAND = ["sh", "-c", 'echo "NORN_DEV_URL=$NORN_DEV_URL"; exec cat']


def find_binary(named: str | None = None) -> Path:
    """Returns the named program, or else the `norn` beside the interpreter, or else the one on PATH."""
    if named is not None:
        found = shutil.which(named)
        if found is None:
            raise NornError(f"{named} is not an executable file: name the norn program with --norn-binary=PATH")
        return Path(found).absolute()

    directories = [os.path.dirname(sys.executable), sysconfig.get_path("scripts"), *os.get_exec_path()]
    found = shutil.which("norn", path=os.pathsep.join(directories))
    if found is None:
        raise NornError(f"found no norn program beside {sys.executable} or on PATH: install it, or pass --norn-binary=PATH")
    return Path(found).absolute()


@contextmanager
def run_cluster(binary: Path, flags: Sequence[str] = ()) -> Iterator[Cluster]:
    """Runs `norn dev` with these flags for the duration of the context."""
    command = [str(binary), "dev", *flags, "--", *HOLDING_COMMAND]
    with tempfile.TemporaryFile() as log:
        # In its own session, the cluster outlasts Ctrl-C until the fixtures that use it are torn down.
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True)
        try:
            yield Cluster(_await_url(process, log), lambda: binary, lambda: _tail(log))
        finally:
            _stop(process)


def _await_url(process: subprocess.Popen[bytes], log: IO[bytes]) -> str:
    deadline = time.monotonic() + START_TIMEOUT_S
    searched = 0
    while time.monotonic() < deadline:
        has_exited = process.poll() is not None
        # The application of --app may print any amount before the line arrives.
        output = os.pread(log.fileno(), os.fstat(log.fileno()).st_size - searched, searched)
        if line := re.search(rb"NORN_DEV_URL=(http://\S+)\n", output):
            return line[1].decode()
        if has_exited:
            raise NornError(f"norn dev exited with status {process.returncode}:\n{_tail(log)}")
        searched += output.rfind(b"\n") + 1
        time.sleep(POLL_INTERVAL_S)
    raise NornError(f"norn dev has not started within {START_TIMEOUT_S} s:\n{_tail(log)}")


def _tail(log: IO[bytes]) -> str:
    """Reads without moving the file position, which the writing processes share."""
    start = max(0, os.fstat(log.fileno()).st_size - OUTPUT_BYTES_MAX)
    return os.pread(log.fileno(), OUTPUT_BYTES_MAX, start).decode(errors="replace")


def _stop(process: subprocess.Popen[bytes]) -> None:
    # A child that the test has forked may keep the input open, so closing it is not enough.
    process.terminate()
    try:
        process.communicate(timeout=STOP_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        # The worker process of `norn dev` then removes the nodes and their data.
        process.kill()
        process.wait(STOP_TIMEOUT_S)
