//! The metrics of this broker's share coordinators.

use norn_protocol::ErrorCode;
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};
use tracing::warn;

#[derive(Default)]
pub struct ShareCoordinatorMetrics {
    pub partitions: Gauge,
    pub corrupt: Gauge,
    pub writes: Counter,
    failed_writes: Counter,
}

impl ShareCoordinatorMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Share-partitions whose state this broker stores as their share coordinator";
        registry.register("norn_share_states", help, self.partitions.clone());
        let help =
            "Partitions of __share_group_state in which this broker skipped unreadable records while loading";
        registry.register("norn_share_state_corrupt_partitions", help, self.corrupt.clone());
        let help = "Snapshots and tombstones that this broker's share coordinators have appended";
        registry.register("norn_share_state_writes", help, self.writes.clone());
        let help = "Appends of share coordinators that __share_group_state has rejected";
        registry.register("norn_share_state_failed_writes", help, self.failed_writes.clone());
    }

    /// Counts a request that a coordinator failed with this error. Callers retry immediately, so only a few failures are logged.
    pub fn note_failure(&self, error: ErrorCode) {
        if error != ErrorCode::NotCoordinator && (self.failed_writes.inc() + 1).is_power_of_two() {
            warn!(
                "share consumers wait, since a partition of __share_group_state rejects their state: {error}"
            );
        }
    }
}
