//! The metrics of this broker's transaction coordinators.

use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

#[derive(Default)]
pub struct TxnCoordinatorMetrics {
    pub ids: Gauge,
    pub open: Gauge,
    pub committed: Counter,
    pub aborted: Counter,
    pub timed_out: Counter,
    pub marker_retries: Counter,
    pub overdue: Gauge,
    pub blocked_loads: Gauge,
}

impl TxnCoordinatorMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let gauges = [
            ("norn_transactional_ids", "Transactional ids that this broker coordinates", &self.ids),
            (
                "norn_transactions_open",
                "Ongoing and prepared transactions that this broker coordinates",
                &self.open,
            ),
            (
                "norn_transactions_overdue",
                "Prepared transactions that have lacked markers for 30 s",
                &self.overdue,
            ),
            (
                "norn_transaction_coordinators_blocked",
                "Transaction coordinators that cannot read a part of their log",
                &self.blocked_loads,
            ),
        ];
        for (name, help, gauge) in gauges {
            registry.register(name, help, gauge.clone());
        }
        let counters = [
            (
                "norn_transactions_committed",
                "Transactions that were completed with a commit",
                &self.committed,
            ),
            ("norn_transactions_aborted", "Transactions that were completed with an abort", &self.aborted),
            (
                "norn_transactions_timed_out",
                "Transactions that were aborted after their timeout",
                &self.timed_out,
            ),
            (
                "norn_transaction_marker_retries",
                "Repeated attempts to write the markers of a transaction",
                &self.marker_retries,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }
}

/// One owner's contribution to a gauge that is a sum. Dropping the value subtracts the contribution.
pub struct GaugeShare {
    gauge: Gauge,
    value: i64,
}

impl GaugeShare {
    pub fn new(gauge: &Gauge, value: usize) -> GaugeShare {
        let mut share = GaugeShare { gauge: gauge.clone(), value: 0 };
        share.set(value);
        share
    }

    pub fn set(&mut self, value: usize) {
        let before = std::mem::replace(&mut self.value, value as i64);
        // Most calls change nothing, and must not write to memory that all threads share.
        if self.value != before {
            self.gauge.inc_by(self.value - before);
        }
    }
}

impl Drop for GaugeShare {
    fn drop(&mut self) {
        self.set(0);
    }
}
