"""A private network with one namespace for each broker, whose links can fail. No packet leaves it, and it needs no privileges."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

INSIDE = "IN_PRIVATE_NETWORK"
PREFIX = "127.77.0"
# The address of the clients.
SWITCH = f"{PREFIX}.254"
# Loopback addresses pass a virtual cable only if `lo` does not claim them all, and if the kernel may route them.
PREPARE = ("ip link set lo up && ip addr del 127.0.0.1/8 dev lo && ip addr add 127.0.0.1/32 dev lo"
           " && echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet")


def enter():
    """Starts this program again in new namespaces, unless it is in them. When it ends, so do all processes that it has started."""
    if INSIDE in os.environ:
        shell(f"{PREPARE} && ip link add name switch type bridge && ip addr add {SWITCH}/24 dev switch && ip link set switch up")
        return
    unshare = ["unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"]
    if subprocess.run([*unshare, "true"]).returncode != 0:
        raise SystemExit("link faults need namespaces: permit those of users (on Ubuntu: sysctl"
                         " kernel.apparmor_restrict_unprivileged_userns=0), or run this as root")
    # `unshare` ignores SIGTERM. `run` kills it when this process leaves.
    for ending in (signal.SIGINT, signal.SIGTERM):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    env = {**os.environ, INSIDE: "1", "PATH": os.environ["PATH"] + ":/usr/sbin"}
    sys.exit(subprocess.run([*unshare, sys.executable, *sys.argv], env=env).returncode)


def shell(command, inside=(), check=True):
    """Returns whether the command succeeded."""
    return subprocess.run([*inside, "sh", "-c", command], check=check, stderr=None if check else subprocess.DEVNULL).returncode == 0


class Host:
    """A namespace with a cable to the switch, at which the clients are. `inside` is the beginning of a command that runs there."""

    def __init__(self, number):
        self.ip = f"{PREFIX}.{number}"
        self._holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE)
        self._holder.stdout.readline()
        self.inside = ["nsenter", "--target", str(self._holder.pid), "--net"]
        shell(f"ip link add name port{number} type veth peer name cable netns {self._holder.pid}"
              f" && ip link set port{number} master switch up")
        shell(f"{PREPARE} && ip addr add {self.ip}/24 dev cable && ip link set cable up", self.inside)

    @contextmanager
    def dropping(self, hook, condition=""):
        """Drops the packets that meet a condition of nftables, as they come in (`ingress`) or go out (`egress`). Unlike a rule at
        `output`, these do not tell the sender."""
        chain = f"chain drops {{ type filter hook {hook} device cable priority 0; meta protocol ip {condition} drop; }}"
        shell(f"nft 'table netdev {hook}_fault {{ {chain}; }}'", self.inside)
        try:
            yield
        finally:
            shell(f"nft delete table netdev {hook}_fault", self.inside)

    @contextmanager
    def delaying(self, ms):
        """Delays what this host sends. A kernel without netem gets a slow link instead, whose queue is as long."""
        if not shell(f"tc qdisc add dev cable root netem delay {ms}ms", self.inside, check=False):
            shell(f"tc qdisc add dev cable root tbf rate 256kbit burst 4k latency {ms}ms", self.inside)
        try:
            yield
        finally:
            shell("tc qdisc del dev cable root", self.inside)
