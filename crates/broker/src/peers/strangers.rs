//! Logs and counts the refusals of processes that have this cluster's ids, but are not its present nodes.

use std::{
    fmt::{self, Display},
    sync::Arc,
};

use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::{Mutex, MutexGuard};
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric},
    metrics::{counter::ConstCounter, MetricType},
};
use tracing::warn;

/// The least time between two warnings. A refused process tries again for as long as it runs.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The refusals since the start of this process. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Strangers(Arc<Mutex<Refusals>>);

#[derive(Debug, Default)]
struct Refusals {
    count: u64,
    warned_at: Option<Instant>,
}

impl Strangers {
    // Never locked across an await.
    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.0.lock()
    }

    /// Notes that a process was refused which claims to be this node.
    pub fn refused(&self, node: impl Display, reason: impl Display) {
        let (mut refusals, now) = (self.refusals(), clock::now());
        refusals.count += 1;
        if refusals.warned_at.is_none_or(|at| at + LOG_INTERVAL <= now) {
            refusals.warned_at = Some(now);
            warn!("refused a process that claims to be node {node}: {reason}");
        }
    }
}

impl Collector for Strangers {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let help = "Refused connections and calls of processes that have a node's ids but are not that node, such as copies";
        let counter = encoder.encode_descriptor("norn_peer_strangers", help, None, MetricType::Counter)?;
        ConstCounter::new(self.refusals().count).encode(counter)
    }
}
