"""Users' scripts, configurations and dashboards keep working: all that released.txt lists still exists."""

import re
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

import reference
from broker import NORN, ROOT
from chaos import DRIVE, SIM


def released(kind):
    lines = Path(__file__).with_name("released.txt").read_text().splitlines()
    names = {line.removeprefix(f"{kind} ") for line in lines if line.startswith(f"{kind} ")}
    assert names, kind
    return names


def commands(program, *words):
    """This command and all below it, each alone and with each of its flags and variables, according to their help."""
    text = subprocess.run([program, *words, "--help"], capture_output=True, text=True, timeout=60, check=True).stdout
    name = " ".join([program.name, *words])
    flags = re.findall(r"(?m)^ {2,6}(?:(-\w), )?(--[\w-]+)", text)
    variables = re.findall(r"\[env:\s+(\w+)=", text)
    found = {name} | {f"{name} {flag}" for pair in flags for flag in pair if flag} | {f"{name} ${variable}" for variable in variables}
    for below in re.findall(r"(?m)^  (\w\S*)", text.partition("Commands:\n")[2].partition("\n\n")[0]):
        if below != "help":
            found |= commands(program, *words, below)
    return found


def make_targets():
    return set(re.findall(r"(?m)^([a-z-]+):", (ROOT / "Makefile").read_text()))


def labelled(metrics):
    """Each metric with its type, and with each of its labels."""
    return {f"{name} {word}" for name, metric in metrics.items() for word in [metric.kind, *(f"{label}=" for label in metric.labels)]}


def test_commands_and_flags_remain():
    assert released("command") - commands(NORN) - commands(SIM) - commands(DRIVE) == set()


def test_make_targets_remain():
    assert released("make") - make_targets() == set()


def test_settings_remain(broker):
    assert released("setting") - reference.listed_settings().keys() == set()
    assert released("topic-setting") - {setting.name for setting in reference.topic_settings(broker)} == set()


def test_api_versions_remain(broker):
    advertised = reference.api_versions(broker)
    for line in released("api"):
        key, low, high = map(int, line.split())
        assert advertised[key][0] <= low and high <= advertised[key][1], line


def test_routes_remain(broker):
    def exists(route):
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{broker.http}{route}", timeout=60).close()
        except urllib.error.HTTPError as error:
            return error.code == 503
        return True

    assert not exists("/no-such-route")
    assert [route for route in released("route") if not exists(route)] == []


def test_metrics_remain(tmp_path):
    assert released("metric") - labelled(reference.metrics(tmp_path)) == set()
