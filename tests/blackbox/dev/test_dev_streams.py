"""Kafka Streams with its default handlers survives a failed transaction, which it cannot abort by the application's choice."""

import subprocess

from clients import streams_counter
from commands import Commands
from dev_cluster import DevCluster
from waiting import wait_for

RECORDS = 20


def test_streams_counts_exactly_once_after_a_failed_transaction(tmp_path):
    log = tmp_path / "streams.log"
    with DevCluster(tmp_path, "--nodes", 3, "--topic", "input:1", "--topic", "output:1") as dev, log.open("w") as output:
        cli = Commands(dev.address)
        cli.write("input", [str(7 * number) for number in range(RECORDS)])
        _, fault = dev.control("/faults", {"fault": "fail-transaction"})

        command = streams_counter(dev.address, "a", tmp_path)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output) as streams:

            def counts():
                assert streams.poll() is None, log.read_text()
                return [int(value.split()[0]) for value in cli.values("output")]

            assert wait_for(counts, lambda found: len(found) >= RECORDS) == list(range(1, RECORDS + 1))
        assert dev.control(f"/faults/{fault['id']}")[1]["state"] == "healed"
