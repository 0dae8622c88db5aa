"""Checks that a node reports a problem, and later its end."""

import re

from broker import norn, wait_until_healthy
from cluster import wait_for
from voters import http


def gauge(of, name):
    return int(re.search(rf"^{name} (\d+)$", http(of, "/metrics")[1], re.MULTILINE).group(1))


def assert_told(by, text, name):
    def is_told():
        health = norn("cluster", "health", "-b", by.bootstrap)
        return health.returncode == 1 and text in health.stderr and text in http(by, "/healthz")[1] and gauge(by, name) == 1

    wait_for(is_told)
    by.wait_for_log(text)


def assert_ends(at, name):
    wait_until_healthy(at.bootstrap)
    wait_for(lambda: http(at, "/healthz") == (200, "ok\n") and gauge(at, name) == 0)
