"""Containers of the image under test, in the engine of engine.sh."""

import subprocess
from contextlib import contextmanager

from commands import Commands
from waiting import wait_for

IMAGE = "localhost/norn:latest"
# The modules' `with_kraft` and `withKraft` take the tag for a version of Confluent's image, and demand 7 or more.
KRAFT_IMAGE = "localhost/norn:7.6.0"


def podman(*words, check=True):
    ended = subprocess.run(["podman", *map(str, words)], capture_output=True, text=True, timeout=600, check=False)
    assert ended.returncode == 0 or not check, ended.stdout + ended.stderr
    return ended


def log_of(name):
    printed = podman("logs", name)
    return printed.stdout + printed.stderr


def is_healthy(name):
    """Runs the image's HEALTHCHECK. Without systemd, podman does not schedule it."""
    return podman("healthcheck", "run", name, check=False).returncode == 0


@contextmanager
def container(*flags, command=(), healthy=True, **variables):
    """Yields the container's id, by default once it is healthy."""
    environment = [f"--env={name}={value}" for name, value in variables.items()]
    name = podman("run", "--detach", "--pull=never", *flags, *environment, IMAGE, *command).stdout.strip()
    try:
        if healthy:
            wait_for(lambda: is_healthy(name))
        yield name
    finally:
        print(log_of(name))
        podman("rm", "--force", "--volumes", "--time=0", name)


def stop(name):
    """Returns the exit status."""
    podman("stop", "--time=120", name)
    return int(podman("wait", name).stdout)


def passes_a_record(bootstrap):
    commands = Commands(bootstrap)
    # This command does not repeat a refused connection, so it fails if the node was announced too early.
    commands.done("topic", "create", "greetings", "--partitions", 1)
    commands.write("greetings", [b"hello"])
    return commands.consumed("greetings", "--group", "readers") == ["hello"]
