"""The production guide's own commands and files give a secured cluster that survives the loss of a node."""

import contextlib
import os
import re
import shutil
import signal
import subprocess

import yaml
from broker import ROOT, get, norn
from packaged import built_packages

NODES = [f"127.0.61.{number}" for number in (1, 2, 3)]
MACHINES = {"On the workstation": ["workstation"], "On each node": NODES, "On node 3": NODES[2:]}
SECONDS = 300


def blocks():
    """The language, the first comment and the text of each block, with loopback addresses for the nodes' names."""
    guide = (ROOT / "docs/operating/production.md").read_text().replace("DNS:", "IP:")
    guide = re.sub(r"node(\d|\$n|@N@)\.example\.com", r"127.0.61.\1", guide)
    found = re.findall(r"^```(\w+)\n# (.*?)\n(.*?)^```", guide, re.MULTILINE | re.DOTALL)
    assert "example.com" not in guide and sum(language == "sh" for language, _, _ in found) == guide.count("```sh")
    return found


@contextlib.contextmanager
def terminal(directory):
    """Gives a function that runs commands on a machine, always in the same shell, and returns their output."""
    env = {"PATH": f"{directory}/workstation/usr/bin:{os.environ['PATH']}"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}

    def run(machine, commands):
        root, output = directory / machine, directory / "output"
        commands = re.sub(r"(/etc|/var/lib)/norn", rf"{root}\g<0>", commands)
        print(f"MACHINE={root}; cd {root}; {{\n{commands}\n}} < /dev/null &> {output}; echo done", file=shell.stdin, flush=True)
        assert shell.stdout.readline() == "done\n", f"{commands}\n{output.read_text()}"
        return output.read_text()

    with subprocess.Popen(["timeout", str(SECONDS), "bash"], env=env, start_new_session=True, **pipes) as shell:
        try:
            shell.stdin.write((ROOT / "tests/blackbox/support/guide_machine.sh").read_text())
            yield run
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


def orders(output):
    return sorted(re.findall(r"(\w+) order\b", output))


def test_the_guide_leads_to_a_secured_cluster_that_replaces_a_lost_node(tmp_path, tmp_path_factory):
    workstation = tmp_path / "workstation"
    for machine in ["workstation", *NODES]:
        (tmp_path / machine).mkdir()
    shutil.copy(*built_packages(tmp_path_factory).glob("*.deb"), workstation)

    with terminal(tmp_path) as run:
        outputs = []
        for language, title, text in blocks():
            if language == "sh":
                outputs.append("".join(run(machine, text) for machine in MACHINES[title]))
            else:
                (workstation / title).write_text(text)
        *_, started, admitted, _, degraded, _, replaced = outputs
        assert "healthy: 3 brokers" in started and "healthy: 3 brokers" in replaced
        assert orders(admitted) == ["first"]
        assert orders(degraded) == orders(replaced) == ["first", "second"]
        assert re.search(r"(broker|node) 3", degraded), degraded

        denied = norn("topic", "delete", "orders", "--command-config", workstation / "shop.properties")
        assert denied.returncode == 1 and "norn acl add" in denied.stderr, denied.stderr
        prometheus = yaml.safe_load((workstation / "prometheus.yml").read_text())
        assert (workstation / "usr/share/norn" / prometheus["rule_files"][0]).exists()
        for target in prometheus["scrape_configs"][0]["static_configs"][0]["targets"]:
            metrics = get(target, "/metrics")[1]
            assert "norn_authorizer_enforcing 1" in metrics and not re.search(r'transport="plaintext"} [1-9]', metrics)

        stored = run(NODES[2], "sudo systemctl stop norn; for log in /var/lib/norn/orders-*; do norn log dump --records $log; done")
        assert orders(stored) == ["first", "second"]

    logs = [(tmp_path / node / "log").read_text() for node in NODES]
    assert [log.count("created a new data directory") for log in logs] == [1, 1, 2]
    assert (workstation / "admin.password").read_text().strip() not in "".join(logs)
