"""The report of `make bench-all`."""

import subprocess
import sys

from broker import NORN, ROOT, norn

WITH_FAKE_SECTIONS = """
import all as bench

bench.SECTIONS = {
    "fails": bench.Section("sh -c 'echo partial; echo reason >&2; exit 3'", 60),
    "hangs": bench.Section("sleep 600", 1),
    "unwanted": bench.Section("true", 60),
    "passes": bench.Section("echo figures", 60),
}
bench.main()
"""


def test_failed_sections_are_recorded_and_the_others_still_run(tmp_path):
    (tmp_path / "kafka-clients-1.2.3.jar").touch()
    report = tmp_path / "report.md"
    options = ["--norn", NORN.absolute(), "--kafka", tmp_path, "--report", report, "--sections", "fails", "hangs", "passes"]
    result = subprocess.run([sys.executable, "-c", WITH_FAKE_SECTIONS, *options], cwd=ROOT / "tests/bench", capture_output=True, text=True)

    assert (result.returncode, result.stderr) == (1, "These sections failed: fails hangs\n")
    heading, fails, hangs, passes = report.read_text().split("\n## ")
    assert norn("version").stdout in heading and "Kafka 1.2.3" in heading and "cores of" in heading
    assert "**Failed** with status 3" in fails and "\npartial\n" in fails
    assert (tmp_path / "report-fails.log").read_text() == "reason\n"
    assert "**Failed** with a timeout" in hangs
    assert "    echo figures\n" in passes and "\nfigures\n" in passes and "Failed" not in passes
