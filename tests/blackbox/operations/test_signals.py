"""Tests of signals to a broker."""

import signal


def test_repeated_signals_cause_a_clean_shutdown(broker):
    """Sends signals like GNU `timeout`: to its child and then to the process group."""
    for _ in range(3):
        broker.process.send_signal(signal.SIGTERM)
    assert broker.process.wait(20) == 0, broker.log()
    assert "clean shutdown" in broker.log()
