"""Runs applications side by side, and fails if the check of one fails."""

import argparse
from concurrent.futures import ThreadPoolExecutor

import audit
import invoices
import ledger
import mailer
import payments
from scenario import Scenario

APPLICATIONS = {"payments": payments.run, "audit": audit.run, "mailer": mailer.run, "ledger": ledger.run, "invoices": invoices.run}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("form", choices=["mistaken", "corrected"], help="run the applications with or without their mistakes")
    parser.add_argument("protocol", choices=["classic", "consumer"], help="the value of group.protocol")
    parser.add_argument("applications", nargs="+", choices=APPLICATIONS, help="the applications to run")
    options = parser.parse_args()

    def run(name: str) -> None:
        APPLICATIONS[name](Scenario(name, options.protocol, has_mistake=options.form == "mistaken"))
        print(f"{name}: passed\n", end="", flush=True)

    with ThreadPoolExecutor(len(options.applications)) as threads:
        list(threads.map(run, options.applications))


if __name__ == "__main__":
    main()
