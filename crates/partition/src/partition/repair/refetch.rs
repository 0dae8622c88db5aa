//! Detects that a consumer fetches the same records repeatedly, which suggests that it finds them corrupt. The broker might not
//! notice otherwise, because a Fetch checks only the headers of pages that another process has loaded or changed.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use norn_env::clock::{Duration, Instant};
use norn_protocol::types::Offset;

/// The number of fetch offsets that are remembered. Several consumers may read in turn.
const SLOTS: usize = 8;
/// The minimum interval between re-verifications of a partition's records. Consumers that read in step fetch the same offsets.
const VERIFY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(in crate::partition) struct Refetches {
    /// The offset of the last fetch in each slot.
    offsets: [AtomicI64; SLOTS],
    created: Instant,
    /// When records were verified last, in ms since the creation.
    verified_ms: AtomicU64,
}

impl Refetches {
    pub fn new(now: Instant) -> Self {
        Refetches {
            offsets: std::array::from_fn(|_| AtomicI64::new(-1)),
            created: now,
            verified_ms: AtomicU64::new(0),
        }
    }

    /// Notes a fetch from `offset`. Returns whether the records there should be verified, since they were fetched before.
    pub fn add(&self, offset: Offset, now: impl FnOnce() -> Instant) -> bool {
        let slot = &self.offsets[offset.0.rem_euclid(SLOTS as i64) as usize];
        if slot.swap(offset.0, Relaxed) != offset.0 {
            return false;
        }
        let now_ms = now().saturating_duration_since(self.created).as_millis() as u64;
        let is_due = now_ms >= self.verified_ms.load(Relaxed) + VERIFY_INTERVAL.as_millis() as u64;
        if is_due {
            self.verified_ms.store(now_ms, Relaxed);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_are_fetched_again_are_verified_once_a_second() {
        let start = norn_env::clock::now();
        let refetches = Refetches::new(start);
        let at = |offset, ms| refetches.add(Offset(offset), || start + Duration::from_millis(ms));
        assert!(!at(5, 2000) && !at(100, 2000));
        assert!(at(5, 2001) && !at(5, 2500) && !at(100, 2900));
        assert!(at(100, 3001) && !at(101, 9000));
    }
}
