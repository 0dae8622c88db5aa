//! The intervals of a world's tiered storage, and the clocks by which its brokers date deletions.

use std::time::Duration;

use norn_core::tier::{CONFIRMED_INTERVALS, SILENT_CHECKS};
use norn_env::clock;
use norn_env::sim::{ClockCtl, node};

use crate::tape::DELETE_DELAY;
use crate::world::BrokerHost;

/// Each clock and each error of a clock is rounded.
const ROUNDING_MS: i64 = 3;

/// The settings that all brokers of a cluster share.
#[derive(Clone, Copy)]
pub struct Times {
    pub task_interval: Duration,
    pub lease_interval: Duration,
    pub timeout: Duration,
    pub delete_delay: Duration,
}

impl Times {
    pub fn new(broker: &BrokerHost) -> Self {
        let task_interval = broker.duration("remote.log.manager.task.interval.ms", 30_000);
        Self {
            task_interval,
            lease_interval: task_interval.min(broker.duration("remote.log.copy.interval.ms", 900_000)),
            timeout: broker.duration("remote.log.storage.timeout.ms", 60_000),
            delete_delay: broker.duration(DELETE_DELAY, 86_400_000),
        }
    }

    /// Returns the longest time that a cluster waits for the previous owner to stay inactive before it takes over.
    pub fn silence_max(&self) -> Duration {
        self.task_interval * SILENT_CHECKS + self.lease_interval * CONFIRMED_INTERVALS
    }
}

fn true_ms() -> i64 {
    clock::wall_ms() - ClockCtl::current().error_ms(node::current())
}

/// Returns a lower bound on the current wall clocks of these nodes (Unix ms).
pub fn slowest_clock_ms(nodes: &[u64]) -> i64 {
    let errors = nodes.iter().map(|key| ClockCtl::current().error_ms(*key));
    true_ms() + errors.min().unwrap_or_default() - ROUNDING_MS
}

/// Returns an upper bound on all wall clock times that any node has had (Unix ms).
pub fn fastest_clock_ms() -> i64 {
    true_ms() + ClockCtl::current().error_ms_max().max(0) + ROUNDING_MS
}
