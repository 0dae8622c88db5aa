//! Frees producer state when a node has no memory for more.
//!
//! A partition that finds the memory full wakes the partition manager. That starts a retention round, in which all replicas
//! [expire producers early](ProducerTable::expire_early).
//!
//! A marker adds its producer whatever the limit, since the next round removes it. But a leader remembers its markers for longer,
//! to recognise their copies. So they have a limit of their own, at which producers that are new to a partition have to wait.

use norn_core::producer::{Markers, PRODUCER_BYTES, ProducerTable};
use norn_env::{
    clock::{self, Duration, Instant},
    log_limit::LogLimit,
    sync::Mutex,
};
use prometheus_client::metrics::{counter::Counter, gauge::Gauge};
use tokio::sync::{Notify, watch};
use tracing::warn;

use super::{Rejected, SharedStatus, state_memory::WARNING_INTERVAL};
use crate::{budgets::PRODUCER_STATE_SETTING, metrics::GaugeShare};

/// Remembered markers may use this fraction of the limit. Each is smaller than that fraction of a producer, so they reach it only
/// after their producers have expired.
const MARKERS_DIVISOR: u64 = 4;
const MARKERS_BYTES_MIN: u64 = 4 << 20;

/// The pause between two rounds is this, plus a time for each replica, since a round visits all of them.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
const REPLICA_PAUSE: Duration = Duration::from_millis(1);

/// The state of a node's early expiry of producers.
#[derive(Debug)]
pub struct EarlyExpiry {
    markers: Gauge,
    filled: Notify,
    /// Whether the memory was full when the latest retention round began.
    is_on: watch::Sender<bool>,
    pub(super) expired: Counter,
    // Never locked across an await.
    warnings: Mutex<LogLimit>,
}

impl Default for EarlyExpiry {
    fn default() -> Self {
        EarlyExpiry {
            markers: Gauge::default(),
            filled: Notify::new(),
            is_on: watch::Sender::new(false),
            expired: Counter::default(),
            warnings: Mutex::new(LogLimit::new(WARNING_INTERVAL)),
        }
    }
}

impl EarlyExpiry {
    pub fn is_on(&self) -> bool {
        *self.is_on.borrow()
    }

    /// Waits until a partition finds the memory full, but at least until `earliest`. Cancel-safe.
    pub async fn wanted(&self, earliest: Option<Instant>) {
        if let Some(earliest) = earliest {
            clock::idle_until(earliest).await;
        }
        self.filled.notified().await;
    }

    /// Returns the earliest time of the round after one that begins now.
    pub fn next_round(replicas: usize) -> Instant {
        clock::now() + ROUND_PAUSE + REPLICA_PAUSE * replicas as u32
    }

    /// Reports producers that have expired early.
    pub fn report(&self, producers: usize) {
        self.expired.inc_by(producers as u64);
        if producers > 0 && self.warnings.lock().admit(clock::now()) {
            warn!(
                "the state of idempotent producers has reached {PRODUCER_STATE_SETTING}, so producers expire early, at the latest \
                 after 15 idle minutes: reuse producers, raise the setting, or add memory"
            );
        }
    }
}

/// A partition's part of the node's memory for producer state.
pub struct ProducerShare {
    producers: GaugeShare,
    markers: GaugeShare,
}

impl ProducerShare {
    pub fn new(shared_status: &SharedStatus) -> ProducerShare {
        ProducerShare {
            producers: GaugeShare::new(&shared_status.producer_state.used, 0),
            markers: GaugeShare::new(&shared_status.early_expiry.markers, 0),
        }
    }

    /// Counts the partition's state, and asks for a round if the node's memory is full.
    pub fn set(&mut self, shared_status: &SharedStatus, producers: &ProducerTable, markers: &Markers) {
        self.producers.set(producers.memory_bytes());
        self.markers.set(markers.memory_bytes());
        if shared_status.is_producer_state_full() {
            shared_status.early_expiry.filled.notify_one();
        }
    }
}

impl SharedStatus {
    /// Decides whether producers expire early in the retention round that begins now.
    pub fn begin_retention_round(&self) {
        self.early_expiry.is_on.send_replace(self.is_producer_state_full());
    }

    /// Returns whether a transaction may add its producer to a partition. Otherwise the caller must have the sender retry.
    pub fn admits_transactional_producer(&self) -> bool {
        if !self.are_markers_full() {
            return true;
        }
        let text = format!(
            "recent transaction markers have filled their part of {PRODUCER_STATE_SETTING}, so transactions wait before they add \
             a producer to a partition: reuse transactional ids, raise the setting, or add memory"
        );
        self.producer_state.report(&self.rejections, Rejected::ProducerState, text);
        false
    }

    fn is_producer_state_full(&self) -> bool {
        let Some(limit) = self.producer_state.limit else { return false };
        let with_one_more = self.producer_state.used.get() as u64 + PRODUCER_BYTES as u64;
        with_one_more > limit || self.are_markers_full()
    }

    fn are_markers_full(&self) -> bool {
        let Some(limit) = self.producer_state.limit else { return false };
        let used = self.early_expiry.markers.get() as u64;
        used >= MARKERS_BYTES_MIN.max(limit / MARKERS_DIVISOR)
    }
}
