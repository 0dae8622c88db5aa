//! Logs and counts rejected unknown peers: processes that have this cluster's ids, but are not its current nodes.

use std::{
    fmt::{self, Display},
    sync::Arc,
};

use norn_env::clock::{self, Duration};
use norn_env::log_limit::LogLimit;
use norn_env::sync::{Mutex, MutexGuard};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{MetricType, counter::ConstCounter},
};
use tracing::warn;

/// The least time between two warnings. A refused process tries again for as long as it runs.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The refusals since the start of this process. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct UnknownPeers(Arc<Mutex<Refusals>>);

#[derive(Debug)]
struct Refusals {
    count: u64,
    warnings: LogLimit,
}

impl Default for Refusals {
    fn default() -> Self {
        Refusals { count: 0, warnings: LogLimit::new(LOG_INTERVAL) }
    }
}

impl UnknownPeers {
    // Never locked across an await.
    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.0.lock()
    }

    /// Records the rejection of a process that claims to be `node`.
    pub fn refused(&self, node: impl Display, reason: impl Display) {
        let mut refusals = self.refusals();
        refusals.count += 1;
        if refusals.warnings.admit(clock::now()) {
            warn!("refused a process that claims to be node {node}: {reason}");
        }
    }
}

impl Collector for UnknownPeers {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let help = "Connections and calls refused because the process has a node's ids but is not that node, \
             such as a clone";
        let counter = encoder.encode_descriptor("norn_peer_strangers", help, None, MetricType::Counter)?;
        ConstCounter::new(self.refusals().count).encode(counter)
    }
}
