"""Keeps an audit trail without gaps. The mistake: with acks=1, a leader may acknowledge an event and die before replicating it."""

from scenario import RECORDS, Scenario, check_at_least_once, send, work


def run(scenario: Scenario) -> None:
    producer = scenario.producer({"acks": 1} if scenario.has_mistake else {"acks": "all", "enable.idempotence": True})
    for event in range(RECORDS):
        work()
        send(producer, scenario.name, event)
    producer.flush()

    check_at_least_once(scenario.read_all(scenario.name))
