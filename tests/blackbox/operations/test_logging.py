"""Tests of log output to a full disk, to a closed pipe, and to a pipe whose reader blocks."""

import os
import re
import select
import signal
import socket
import subprocess
import time
from pathlib import Path

import pytest
from broker import NORN, Broker
from waiting import wait_for

MALFORMED = bytes.fromhex("00000004") + b"abcd"
# On a busy machine the watchdog may warn at any time, which changes the counts of lines. Its target is norn::serve, without submodules.
WITHOUT_WATCHDOG = "info,norn::serve=error,norn::serve::=info"


class Logger(Broker):
    """A broker with redirected standard error and output."""

    def launch(self, stderr=None, stdout=subprocess.DEVNULL, levels="info"):
        args = [str(NORN), "serve", *self.flags()]
        self.process = subprocess.Popen(args, stdout=stdout, stderr=stderr, env={**os.environ, "NORN_LOG": levels})
        self.log_path = self.directory / "none"
        wait_for(lambda: self.answers() or not self.alive())
        assert self.alive(), self.process.returncode
        return self.process

    def log_lines(self, count):
        """Lets the broker log this number of lines, one for each malformed request."""
        for _ in range(count):
            with socket.create_connection(("127.0.0.1", self.port), 5) as s:
                s.settimeout(5)
                s.sendall(MALFORMED)
                assert s.recv(1) == b""

    def wait_until_written(self):
        """The thread that writes the log sleeps once it has written or lost each line."""

        def sleeps(thread):
            try:
                return "(norn-log) S " in (thread / "stat").read_text()
            except (FileNotFoundError, ProcessLookupError):
                return False

        wait_for(lambda: any(map(sleeps, Path(f"/proc/{self.process.pid}/task").iterdir())))


def read_until(pipe, text):
    read = b""
    while text not in read:
        assert select.select([pipe], [], [], 30)[0] and (more := os.read(pipe, 1 << 16)), read
        read += more
    return read


@pytest.fixture
def logger(tmp_path):
    broker = Logger(tmp_path)
    yield broker
    if broker.alive():
        broker.kill()


@pytest.mark.parametrize("stdout", ["/dev/null", "/dev/full"])
def test_a_full_disk_for_log_output_does_not_affect_the_broker(logger, stdout):
    with open("/dev/full", "wb") as full, open(stdout, "wb") as out:
        logger.launch(stderr=full, stdout=out)
    logger.log_lines(20)
    assert logger.answers()
    assert logger.stop() == 0


def test_closed_output_does_not_affect_the_broker(logger):
    reader, writer = os.pipe()
    logger.launch(stderr=writer, stdout=writer)
    os.close(writer)
    os.close(reader)
    logger.log_lines(20)
    assert logger.answers()
    assert logger.stop() == 0


def test_the_number_of_lost_lines_is_logged_for_the_next_reader(logger, tmp_path):
    path = tmp_path / "log"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    writer = os.open(path, os.O_WRONLY)
    logger.launch(stderr=writer, levels=WITHOUT_WATCHDOG)
    os.close(writer)
    time.sleep(0.3)
    assert b"broker started" in read_until(reader, b"metrics and health on")
    os.close(reader)
    logger.log_lines(7)
    time.sleep(0.3)
    logger.wait_until_written()
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    logger.log_lines(1)
    time.sleep(0.3)
    lines = read_until(reader, b"lines were lost").decode().splitlines()
    os.close(reader)
    assert len(lines) == 2 and "connection closed" in lines[0], lines
    assert "WARN" in lines[1] and re.search(r"lines were lost.* lines=7$", lines[1]), lines


def test_a_blocked_log_reader_does_not_block_the_broker(logger):
    reader, writer = os.pipe()
    logger.launch(stderr=writer, stdout=writer)
    os.close(writer)
    # A pipe holds 64 KiB: some five hundred lines.
    logger.log_lines(1500)
    assert logger.answers()
    assert logger.stop() == 0
    os.close(reader)


def test_a_slow_log_reader_gets_the_last_lines_of_a_clean_shutdown(logger):
    reader, writer = os.pipe()
    logger.launch(stderr=writer, levels=WITHOUT_WATCHDOG)
    os.close(writer)
    logger.log_lines(1000)
    logger.process.send_signal(signal.SIGTERM)
    time.sleep(0.5)
    with open(reader) as log:
        lines = log.read().splitlines()
    assert logger.process.wait(10) == 0
    assert sum("connection closed" in line for line in lines) == 1000
    assert "clean shutdown" in lines[-1], lines[-3:]


def test_a_failed_start_returns_its_reason_or_at_least_its_status(logger):
    logger.launch()
    for settings, status in [([], 1), (["--set", "no.such.setting=x"], 2)]:
        args = [NORN, "serve", "--set", f"log.dirs={logger.settings['log.dirs']}", "--set", "http.port=0", *settings]
        args += ["--set", "listeners=PLAINTEXT://127.0.0.1:0"]
        told = subprocess.run(args, capture_output=True, text=True, timeout=30)
        assert told.returncode == status and ("in use" in told.stderr or "no.such.setting" in told.stderr), told
        with open("/dev/full", "wb") as full:
            assert subprocess.run(args, stdout=full, stderr=full, timeout=30).returncode == status


def test_a_closed_pipe_ends_a_command_quietly(logger):
    logger.launch()
    for command in [["topic", "list"], ["topic", "describe", "missing"], ["settings"]]:
        reader, writer = os.pipe()
        os.close(reader)
        at = [] if command == ["settings"] else ["-b", logger.bootstrap]
        ended = subprocess.run([NORN, *command, *at], stdout=writer, stderr=writer, timeout=30)
        os.close(writer)
        assert ended.returncode == (1 if "missing" in command else 0), (command, ended)
