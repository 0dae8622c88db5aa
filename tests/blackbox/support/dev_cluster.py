"""Runs `norn dev`, around a command or in the background."""

import json
import os
import re
import subprocess
import urllib.error
import urllib.request

import waiting
from broker import NORN, norn
from waiting import TIMEOUT_S, wait_for


def run_dev(*args, timeout=5 * TIMEOUT_S, **options):
    """Runs `norn dev` to its end. Its own text is on standard error."""
    return norn("dev", *map(str, args), timeout=timeout, **options)


def reports_in(stdout):
    """The reports that `--json` has printed among the command's output, one for each seed."""
    return [json.loads(line) for line in stdout.splitlines() if line.startswith('{"seed":')]


class DevCluster:
    """`norn dev` without a command, on free ports. `address` has the bootstrap servers, and `url` is the control port."""

    def __init__(self, directory, *args, env=None):
        directory.mkdir(parents=True, exist_ok=True)
        self.output = directory / "dev.out"
        self.log = directory / "dev.log"
        self.command = [NORN, "dev", "--port", "0", "--json", *map(str, args)]
        self.env = {**os.environ, "TMPDIR": str(directory), **(env or {})}

    def __enter__(self):
        with self.output.open("w") as output, self.log.open("w") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=output, stderr=log, env=self.env)
        waiting.logs[self.log] = lambda: self.process.poll() is None
        try:
            self.address, self.url = wait_for(self._addresses).groups()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait(TIMEOUT_S)

    def _addresses(self):
        assert self.process.poll() is None, self.log.read_text()
        return re.match(r"KAFKA_BOOTSTRAP_SERVERS=(.+)\nNORN_DEV_URL=(.+)\n", self.output.read_text())

    def control(self, path, body=None, headers=None):
        """The status and the JSON of the control port's answer. A request with a body is a POST."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, {"Content-Type": "application/json", **(headers or {})})
        try:
            with urllib.request.urlopen(request, timeout=2 * TIMEOUT_S) as answer:
                return answer.status, json.load(answer)
        except urllib.error.HTTPError as error:
            return error.code, json.load(error)

    def stop(self):
        """Ends the cluster, and returns its report."""
        self.process.terminate()
        self.process.wait(2 * TIMEOUT_S)
        reports = reports_in(self.output.read_text())
        assert len(reports) == 1, self.log.read_text()
        return reports[0]
