"""Publishes each payment once. The mistake: without idempotence, a retry after a lost response writes the payment again."""

from scenario import RECORDS, Scenario, check_exactly_once, send, work


def run(scenario: Scenario) -> None:
    producer = scenario.producer({"acks": "all", "enable.idempotence": not scenario.has_mistake})
    for payment in range(RECORDS):
        work()
        send(producer, scenario.name, payment)
    producer.flush()

    check_exactly_once(scenario.read_all(scenario.name))
