"""Describes the machine that a benchmark runs on, so that its figures can be recorded with their hardware."""

import argparse
import os
import platform
import subprocess
from pathlib import Path

UNKNOWN = "unknown"


def print_machine(data: Path) -> None:
    """Prints the processor, the memory, the kernel, and the disk of the directory `data`, which need not exist yet."""
    print(f"machine: {describe_machine()}")
    print(f"data: {disk_of(data)}\n", flush=True)


def describe_machine() -> str:
    cores = len(os.sched_getaffinity(0))
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return f"{cores} cores of {cpu_model()}, {memory_gib:.1f} GiB of memory, Linux {platform.release()}"


def cpu_model() -> str:
    """The processor's name, or its architecture where Linux gives no name, as on ARM."""
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        key, _, value = line.partition(":")
        if key.strip() == "model name":
            return value.strip()
    return platform.machine()


def disk_of(directory: Path) -> str:
    """The file system, the device and the disk's model. Virtual disks often have no model."""
    existing = directory.resolve()
    while not existing.exists():
        existing = existing.parent

    file_system = last_line("findmnt", "--noheadings", "--output", "FSTYPE", "--target", str(existing))
    device = last_line("findmnt", "--noheadings", "--nofsroot", "--output", "SOURCE", "--target", str(existing))
    model = last_line("lsblk", "--noheadings", "--inverse", "--output", "MODEL", device)
    return f"{file_system} on {device}, disk model {model}"


def last_line(*command: str) -> str:
    """The last line that a command prints. A missing or failing command must not stop a benchmark."""
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return UNKNOWN
    lines = result.stdout.strip().splitlines()
    return lines[-1].strip() if lines else UNKNOWN


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, default=Path(), help="where the brokers keep their data")
    print_machine(parser.parse_args().data)


if __name__ == "__main__":
    main()
