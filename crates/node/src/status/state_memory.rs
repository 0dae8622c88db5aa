//! Counts the memory of the state that a node keeps for its clients, and reports the requests that are rejected for lack of it.
//! [`norn_core::state_limit`] decides.

use std::{fmt, sync::Arc};

use norn_core::state_limit::{Growth, Priority, Usage};
use norn_env::{
    clock::{self, Duration},
    log_limit::LogLimit,
    sync::Mutex,
};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::Counter, gauge::Gauge},
};
use tracing::warn;

use super::{Rejected, Rejections, SharedStatus};
use crate::{
    budgets::{COORDINATOR_STATE_SETTING, PRODUCER_STATE_SETTING},
    metrics::{GaugeShare, encode_gauges},
};

/// The least time between two warnings, since clients repeat their requests.
pub(super) const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The memory of one kind of state. Each owner of such state, a coordinator or a partition, has a [share](Self::share) of it.
#[derive(Debug)]
pub struct StateMemory {
    pub(super) limit: Option<u64>,
    pub(super) used: Gauge,
    /// See [`Usage::loaded`].
    loaded: Gauge,
    rejected: Counter,
    // Never locked across an await.
    warnings: Mutex<LogLimit>,
}

impl Default for StateMemory {
    fn default() -> Self {
        StateMemory::new(None)
    }
}

impl StateMemory {
    pub fn new(limit: Option<u64>) -> StateMemory {
        StateMemory {
            limit,
            used: Gauge::default(),
            loaded: Gauge::default(),
            rejected: Counter::default(),
            warnings: Mutex::new(LogLimit::new(WARNING_INTERVAL)),
        }
    }

    /// Counts the state that its owner has loaded, whatever its size, until the share is dropped.
    pub fn share(&self, bytes: usize) -> GaugeShare {
        let share = GaugeShare::new(&self.used, bytes);
        self.loaded.set(self.used.get());
        share
    }

    /// Returns the limit if `growth` exceeds it.
    fn exceeded_by(&self, growth: Growth) -> Option<u64> {
        if growth.bytes == 0 {
            return None;
        }
        let usage = self.usage()?;
        (!usage.admits(growth)).then_some(usage.limit as u64)
    }

    /// Returns the memory that is left for additions to state in use. `None` if there is no limit.
    pub fn capacity(&self) -> Option<usize> {
        Some(self.usage()?.capacity(Priority::Addition))
    }

    fn usage(&self) -> Option<Usage> {
        let limit = self.limit? as usize;
        Some(Usage { limit, used: self.used.get() as usize, loaded: self.loaded.get() as usize })
    }

    pub(super) fn report(&self, rejections: &Rejections, kind: Rejected, text: String) {
        self.rejected.inc();
        if self.warnings.lock().admit(clock::now()) {
            warn!("{text}");
        }
        rejections.note(kind, text);
    }
}

impl SharedStatus {
    /// Returns whether a coordinator may add this much state. Otherwise the caller must reject the request.
    pub fn admits_coordinator_state(&self, growth: Growth) -> bool {
        let fits = self.coordinator_state.exceeded_by(growth).is_none();
        if !fits {
            self.report_full_coordinator_state();
        }
        fits
    }

    /// Reports that a coordinator has rejected a request, or withheld partitions from a group, for lack of memory.
    pub fn report_full_coordinator_state(&self) {
        let Some(limit) = self.coordinator_state.limit else { return };
        let text = format!(
            "groups, committed offsets and transactional ids have reached {COORDINATOR_STATE_SETTING}={limit}, so requests \
             that add to them are rejected, and groups get no further partitions: delete unused groups, raise the setting, or add \
             memory or brokers"
        );
        self.coordinator_state.report(&self.rejections, Rejected::CoordinatorState, text);
    }

    /// Returns whether a partition may add this much producer state. Otherwise the caller must reject the batch.
    pub fn admits_producer_state(&self, growth: Growth) -> bool {
        let Some(limit) = self.producer_state.exceeded_by(growth) else { return true };
        let text = format!(
            "the state of idempotent producers has reached {PRODUCER_STATE_SETTING}={limit}, so new producers are rejected: \
             reuse producers, lower producer.id.expiration.ms, raise the setting, or add memory"
        );
        self.producer_state.report(&self.rejections, Rejected::ProducerState, text);
        false
    }
}

/// Exposes the memory of both kinds of state as metrics.
#[derive(Debug)]
pub struct StateMetrics(pub Arc<SharedStatus>);

impl Collector for StateMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let SharedStatus { coordinator_state: coordinators, producer_state: producers, .. } = &*self.0;
        let limit = |memory: &StateMemory| memory.limit.unwrap_or(0) as i64;
        let gauges = [
            (
                "norn_coordinator_state_bytes",
                "Estimated memory of groups, committed offsets, transactional ids and share-partition states",
                coordinators.used.get(),
            ),
            (
                "norn_coordinator_state_limit_bytes",
                "The value of coordinator.state.max.bytes that applies",
                limit(coordinators),
            ),
            (
                "norn_producer_state_bytes",
                "Estimated memory of the state of idempotent producers",
                producers.used.get(),
            ),
            (
                "norn_producer_state_limit_bytes",
                "The value of producer.state.max.bytes that applies",
                limit(producers),
            ),
        ];
        encode_gauges(&mut encoder, gauges)?;

        let counters = [
            (
                "norn_coordinator_state_rejections",
                "Requests rejected by coordinator.state.max.bytes",
                &coordinators.rejected,
            ),
            (
                "norn_producer_state_rejections",
                "Batches rejected by producer.state.max.bytes",
                &producers.rejected,
            ),
            (
                "norn_producer_state_early_expirations",
                "Producers that a replica has expired early because of producer.state.max.bytes",
                &self.0.early_expiry.expired,
            ),
        ];
        for (name, help, counter) in counters {
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        Ok(())
    }
}
