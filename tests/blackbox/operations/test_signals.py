"""Tests of signals to a broker."""

import signal


def test_repeated_signals_cause_a_clean_shutdown(broker):
    """Sends signals like GNU `timeout`: to its child and then to the process group."""
    for _ in range(3):
        broker.process.send_signal(signal.SIGTERM)
    assert broker.process.wait(20) == 0, broker.log()
    assert "clean shutdown" in broker.log()


def test_a_broker_serves_after_sighup_and_then_shuts_down_cleanly(broker):
    broker.process.send_signal(signal.SIGHUP)
    broker.wait_for_log("ignored SIGHUP")
    assert broker.answers()
    assert broker.stop() == 0 and "clean shutdown" in broker.log()
