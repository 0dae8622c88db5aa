//! Accounts for the memory of the cache. An evicted chunk still counts until the last response that contains part of it is
//! sent.

use std::sync::Arc;

use bytes::Bytes;
use norn_env::clock::{self, Duration};
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;

/// The longest time that one socket write of tiered records may take while a load is waiting for memory.
const STALL_MAX: Duration = Duration::from_secs(3);

/// Tells connections that a load waits for memory. Consumers that stop reading their sockets could otherwise pin all of the
/// cache's memory.
#[derive(Clone, Debug, Default)]
pub struct Shortage(Arc<Notify>);

impl Shortage {
    /// Signals the shortage. The cache's task repeats this for as long as the load waits.
    pub(super) fn announce(&self) {
        self.0.notify_waiters();
    }

    /// Completes once a write that starts now has taken too long while a load is waiting for memory.
    pub async fn stalled(&self) {
        clock::idle_for(STALL_MAX).await;
        self.0.notified().await;
    }
}

pub(super) struct Memory {
    pub limit: u64,
    used: Gauge,
    /// Wakes the cache's task, since a queued load may be able to start.
    pub changed: Notify,
    pub shortage: Shortage,
}

impl Memory {
    pub fn new(limit: u64, used: Gauge) -> Arc<Memory> {
        let memory = Arc::new(Memory { limit, used, changed: Notify::new(), shortage: Shortage::default() });
        norn_env::pending::show_usage("the tier cache", limit, &memory, |memory| memory.used.get() as u64);
        memory
    }

    /// Returns whether `bytes` more fit. A batch larger than half the limit needs only half the limit to be free, or it might
    /// never be read.
    pub fn admits(&self, bytes: u64) -> bool {
        self.used.get() as u64 + bytes.min(self.limit / 2) <= self.limit
    }

    pub fn is_half_used(&self) -> bool {
        self.used.get() as u64 > self.limit / 2
    }

    pub fn charge(self: &Arc<Self>, bytes: u64) -> Charge {
        self.used.inc_by(bytes as i64);
        Charge { memory: self.clone(), bytes }
    }
}

/// Memory of the cache that is in use. Dropping it frees its bytes.
pub(super) struct Charge {
    memory: Arc<Memory>,
    pub bytes: u64,
}

impl Charge {
    /// Raises the charge for memory that is in use already, so the limit does not apply.
    pub fn raise_to(&mut self, bytes: u64) {
        self.memory.used.inc_by(bytes.saturating_sub(self.bytes) as i64);
        self.bytes = self.bytes.max(bytes);
    }

    /// Ties this charge to `bytes`, so that it is held as long as any slice of them exists.
    pub fn attach(self: Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Charged { bytes, _charge: self })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.memory.used.dec_by(self.bytes as i64);
        self.memory.changed.notify_one();
    }
}

struct Charged {
    bytes: Bytes,
    _charge: Arc<Charge>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
