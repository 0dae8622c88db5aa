#!/usr/bin/env python3
"""Checks that the seeds of `norn dev` expose the mistake of each example, and that they never fail a corrected form."""

import argparse
import json
import os
import re
import shlex
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

EXAMPLES = Path(__file__).resolve().parent
ROOT = EXAMPLES.parents[1]
BUILD = ROOT / "target/examples"
JAVA_LIBS = ROOT / "tests/java/target/libs"
CLIENTS = ["python", "java", "go"]
PROTOCOLS = ["classic", "consumer"]
EXPOSING_SEEDS = range(1, 21)
REPEATS = 10
REPEATED_FAILURES_MIN = 8
TIMEOUT_S = 180
CORES = len(os.sched_getaffinity(0))


@dataclass(frozen=True)
class Application:
    name: str
    has_group: bool
    # The output of a run that fails because of the mistake matches this expression. Any other failure proves nothing.
    symptom: str
    # The arguments of `norn dev fault` for the fault that the correction is meant for.
    fault: str
    # Whether `norn dev --app` runs and crashes the application, beside a separate test. Such a service exists only in Python.
    is_service: bool = False


APPLICATIONS = [
    Application("payments", False, r"AssertionError: duplicated", "lose-response --after 5"),
    Application("audit", False, r"AssertionError: lost", "kill-leader --after 5"),
    Application("mailer", True, r"AssertionError: lost", "expire-member --request Fetch"),
    Application("ledger", True, r"AssertionError: duplicated", "rebalance --request Fetch"),
    Application("invoices", True, r"begin_transaction|beginTransaction", "fail-transaction --after 5"),
]
SERVICES = [Application("shipping", True, r"AssertionError: lost", "crash-after-request", is_service=True)]


@dataclass
class Run:
    status: int
    report: dict[str, Any]
    log: Path

    def has_passed(self) -> bool:
        return self.status == 0 and not self.report["incomplete"] and not any(fault["error"] for fault in self.report["faults"])

    def shows(self, symptom: str) -> bool:
        return self.status != 0 and re.search(symptom, self.log.read_text()) is not None


@dataclass
class Case:
    """Applications that run side by side in one process."""

    norn: str
    client: str
    program: list[str]
    form: str
    protocol: str
    applications: list[Application]

    def __str__(self) -> str:
        names = "+".join(application.name for application in self.applications)
        return f"{self.form}-{self.client}-{self.protocol}-{names}"

    def run(self, seed: int | None, repeat: int = 0) -> Run:
        names = [application.name for application in self.applications]
        topics = [*names, "invoices-out"] if "invoices" in names else names
        flags = ["--nodes=3", "--strict", "--json", f"--timeout={TIMEOUT_S}", *(f"--topic={topic}:3:3" for topic in topics)]
        program = [*self.program, self.form, self.protocol, *names]
        is_service = self.applications[0].is_service
        if is_service:
            flags.append(f"--app={shlex.join([*self.program, self.form, self.protocol])}")
            program = [*self.program, "test"]
        if seed is not None:
            flags.append(f"--seed={seed}")
            if is_service:
                flags.append("--crash")
            if len(names) > 1:
                program = self.with_aimed_fault(program, seed)

        command = [self.norn, "dev", *flags, "--", *program]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        log = BUILD / "logs" / f"{self}-{'healthy' if seed is None else seed}-{repeat}.log"
        log.write_text(f"{shlex.join(command)}\n{done.stderr}{done.stdout}")
        report = re.search(r'(?m)^\{"seed":.*', done.stdout)
        return Run(done.returncode, json.loads(report[0]) if report else {}, log)

    def with_aimed_fault(self, program: list[str], seed: int) -> list[str]:
        """The quickest application draws a seed's early faults. So each also gets a fault of its own, for three seeds in a row."""
        target = self.applications[seed // 3 % len(self.applications)]
        arm = [self.norn, "dev", "fault", *target.fault.split(), "--client", target.name]
        return ["sh", "-c", f"{shlex.join(arm)} && exec {shlex.join(program)}"]


def conclude(case: Case, is_good: bool, text: str) -> bool:
    print(f"{'ok    ' if is_good else 'FAILED'} {case}: {text}\n", end="", flush=True)
    return is_good


def check_mistake(case: Case) -> bool:
    healthy = case.run(None)
    if not healthy.has_passed():
        return conclude(case, False, f"fails on a healthy cluster, see {healthy.log}")

    symptom = case.applications[0].symptom
    for seed in EXPOSING_SEEDS:
        if case.run(seed).shows(symptom):
            failures = sum(case.run(seed, repeat).shows(symptom) for repeat in range(1, REPEATS + 1))
            return conclude(case, failures >= REPEATED_FAILURES_MIN, f"exposed by seed {seed}, and in {failures} of {REPEATS} repeats")
    return conclude(case, False, f"exposed by none of {len(EXPOSING_SEEDS)} seeds")


def check_correction(case: Case, seeds: range, threads: ThreadPoolExecutor) -> bool:
    injected: Counter[str] = Counter()
    passed = 0
    for seed, run in zip(seeds, threads.map(case.run, seeds)):
        injected.update(fault["fault"] for fault in run.report.get("faults", []))
        if run.has_passed():
            passed += 1
        else:
            conclude(case, False, f"seed {seed}, see {run.log}")
    faults = ", ".join(f"{count} {kind}" for kind, count in injected.most_common())
    return conclude(case, passed == len(seeds) and bool(injected), f"{passed} of {len(seeds)} seeds passed, with {faults or 'no fault'}")


def build(client: str, norn: str) -> list[str]:
    """Returns the command that runs a client's applications."""
    if client == "java":
        return build_java(norn)
    if client == "go":
        subprocess.run(["go", "build", "-o", BUILD / "invoices", "."], cwd=EXAMPLES / "go", check=True)
        return [str(BUILD / "invoices")]
    return [sys.executable, str(EXAMPLES / "python/main.py")]


def build_java(norn: str) -> list[str]:
    """Most of a short run's CPU time would go into loading and optimising classes, so one run archives them for the others."""
    sources = sorted(EXAMPLES.glob("java/*.java"))
    libraries = [*JAVA_LIBS.glob("kafka-clients-*.jar"), *JAVA_LIBS.glob("slf4j-api-*.jar")]
    if not libraries:
        raise SystemExit("Kafka's client for Java is missing: run `make tools`")
    jar = BUILD / "examples.jar"
    archive = BUILD / "examples.jsa"
    classpath = ":".join(map(str, [jar, *libraries]))
    java = ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-cp", classpath]

    if not archive.exists() or any(path.stat().st_mtime > archive.stat().st_mtime for path in sources + libraries):
        subprocess.run(["javac", "-J-XX:TieredStopAtLevel=1", "-cp", classpath, "-d", BUILD / "classes", *sources], check=True)
        subprocess.run(["jar", "--create", "--file", jar, "-C", BUILD / "classes", "."], check=True)
        archiving = [*java, f"-XX:ArchiveClassesAtExit={archive}", "Main"]
        run = Case(norn, "java", archiving, "corrected", "consumer", APPLICATIONS).run(None)
        if not run.has_passed():
            raise SystemExit(f"the Java applications fail on a healthy cluster, see {run.log}")
    return [*java, f"-XX:SharedArchiveFile={archive}", "Main"]


def cases_of(client: str, options: argparse.Namespace) -> list[Case]:
    norn = str(options.binary.resolve())
    program = build(client, norn)
    chosen = [application for application in APPLICATIONS if application.name in options.applications]
    if client == "go":
        return [Case(norn, client, program, "corrected", "classic", [only]) for only in chosen if only.name == "invoices"]

    cases = []
    for protocol in options.protocols:
        # The group protocol makes no difference to a producer.
        singles = [[application] for application in chosen if application.has_group or protocol == options.protocols[0]]
        cases += [Case(norn, client, program, "mistaken", protocol, single) for single in singles]
        cases += [Case(norn, client, program, "corrected", protocol, some) for some in (singles if options.apart else [chosen]) if some]
        for service in SERVICES:
            if client == "python" and service.name in options.applications:
                script = [sys.executable, str(EXAMPLES / f"python/{service.name}.py")]
                cases += [Case(norn, client, script, form, protocol, [service]) for form in ("mistaken", "corrected")]
    return cases


def seed_range(text: str) -> range:
    first, end = text.split("..")
    return range(int(first), int(end))


def main() -> None:
    names = [application.name for application in APPLICATIONS + SERVICES]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/norn")
    parser.add_argument("--only", choices=["mistaken", "corrected"])
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=CLIENTS)
    parser.add_argument("--protocols", nargs="+", choices=PROTOCOLS, default=PROTOCOLS)
    parser.add_argument("--applications", nargs="+", choices=names, default=names)
    parser.add_argument("--seeds", type=seed_range, default="1..101", help="for the corrected forms; the end is excluded")
    parser.add_argument("--apart", action="store_true", help="give each corrected form its own clusters, in four times as many runs")
    parser.add_argument("--jobs", type=int, default=2 * CORES, help="clusters at once; they mostly wait")
    options = parser.parse_args()
    if not options.binary.is_file():
        parser.error(f"{options.binary} does not exist: run `make build`, or give --binary")

    (BUILD / "logs").mkdir(parents=True, exist_ok=True)
    cases = [case for client in options.clients for case in cases_of(client, options) if options.only in (None, case.form)]
    if not cases:
        parser.error("no example matches these options")
    # A seed repeats only if its clients get the processor in time, so each of these clusters has a core.
    with ThreadPoolExecutor(min(options.jobs, CORES)) as threads:
        results = list(threads.map(check_mistake, [case for case in cases if case.form == "mistaken"]))
    with ThreadPoolExecutor(options.jobs) as threads:
        results += [check_correction(case, options.seeds, threads) for case in cases if case.form == "corrected"]
    print(f"{sum(results)} of {len(results)} checks passed. Each log in {BUILD / 'logs'} begins with its command.")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
