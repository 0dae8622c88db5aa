"""Checks that a node reports a problem, and later its end."""

from broker import norn, wait_until_healthy
from waiting import wait_for


def assert_told(by, text, name):
    def is_told():
        health = norn("cluster", "health", "-b", by.bootstrap)
        return health.returncode == 1 and text in health.stderr and text in by.get("/healthz")[1] and by.metric(name) == 1

    wait_for(is_told)
    by.wait_for_log(text)


def assert_ends(at, name):
    wait_until_healthy(at.bootstrap)
    wait_for(lambda: at.get("/healthz") == (200, "ok\n") and at.metric(name) == 0)
