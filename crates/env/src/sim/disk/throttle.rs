//! The limits of bandwidth and operations per second that a cloud volume has.
//!
//! Syncs are served in order. Each costs one operation and the unsynced bytes of its file, and waits until both budgets have paid
//! for it. All disks of a node share the budgets. Other operations are free.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// The unused budget of this much time can be spent at once.
const BURST: Duration = Duration::from_millis(100);

/// The throughput limits of a node's disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throughput {
    pub bytes_per_s: NonZeroU32,
    pub operations_per_s: NonZeroU32,
}

impl Throughput {
    /// The longest wait for the budgets. Any cost beyond it is forgiven. The limits suit the small records of simulated clients,
    /// so preallocating a file or catching up would otherwise take as long as a hanging disk.
    pub const WAIT_MAX: Duration = Duration::from_millis(100);
}

/// The budgets of a node's disks.
#[derive(Debug)]
pub(super) struct Throttle {
    bytes: Budget,
    operations: Budget,
}

impl Throttle {
    pub(super) fn new(limits: Throughput, now: Instant) -> Throttle {
        Throttle {
            bytes: Budget { per_s: limits.bytes_per_s, refilled_at: now },
            operations: Budget { per_s: limits.operations_per_s, refilled_at: now },
        }
    }

    /// Charges bytes that the next sync has to wait for.
    pub(super) fn charge_bytes(&mut self, bytes: u64, now: Instant) {
        self.bytes.charge(bytes, now);
    }

    /// Charges one operation, and returns how long it waits for its turn.
    pub(super) fn enqueue(&mut self, now: Instant) -> Duration {
        self.operations.charge(1, now);
        let refilled_at = self.bytes.refilled_at.max(self.operations.refilled_at);
        refilled_at.saturating_duration_since(now + BURST)
    }
}

/// A token bucket that can be overdrawn.
#[derive(Debug)]
struct Budget {
    per_s: NonZeroU32,
    /// When the bucket is full again. It is overdrawn while that time is more than [`BURST`] away.
    refilled_at: Instant,
}

impl Budget {
    fn charge(&mut self, amount: u64, now: Instant) {
        let cost = Duration::from_secs(amount) / self.per_s.get();
        let latest = now + BURST + Throughput::WAIT_MAX;
        self.refilled_at = (self.refilled_at.max(now) + cost).min(latest);
    }
}
