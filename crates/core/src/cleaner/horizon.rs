//! The delete horizon: the offset below which tombstones and markers may be removed.
//!
//! A replica that has not cleaned past a tombstone may still have an older value of its key, and one that lacks a marker has an
//! open transaction. So `delete.retention.ms` counts from the time at which all replicas had cleaned past the record.

use norn_protocol::types::Offset;

use crate::Millis;

/// The maximum number of entries of [`Passed`] that a log keeps. Beyond that, entries with close times are merged, which only
/// delays removals.
const PASSED_MAX: usize = 32;

/// An offset that all replicas had cleaned up to, and the time in Unix ms at which this replica learned so. In a list of these
/// pairs, the entries are in ascending order.
pub type Passed = (Offset, i64);

/// The delete horizon according to these times.
pub(super) fn horizon(passed: &[Passed], now: Millis, retention_ms: i64) -> Offset {
    let expired = passed.iter().filter(|(_, at)| now.since(Millis(*at)) >= retention_ms);
    expired.map(|(offset, _)| *offset).max().unwrap_or(Offset::ZERO)
}

/// Returns the list with an added entry, which records that all replicas had cleaned up to `offset` at `now`.
pub(super) fn with_passed(passed: &[Passed], offset: Offset, now: Millis, retention_ms: i64) -> Vec<Passed> {
    let horizon = horizon(passed, now, retention_ms);
    let mut passed: Vec<_> = passed.iter().copied().filter(|(earlier, _)| *earlier >= horizon).collect();
    passed.push((offset, now.0));
    if passed.len() > PASSED_MAX {
        // The offsets of a dropped entry take the later time of the next entry. The first entry is kept, since it may be the
        // horizon.
        let delay = |at: &usize| passed[at + 1].1.saturating_sub(passed[at - 1].1);
        if let Some(closest) = (1..passed.len() - 1).min_by_key(delay) {
            passed.remove(closest);
        }
    }
    passed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_times_keep_the_horizon_moving_and_never_early() {
        let retention_ms = 1000;
        let mut passed = Vec::new();
        for now in 1..5000 {
            passed = with_passed(&passed, Offset(now), Millis(now), retention_ms);
            assert!(passed.len() <= PASSED_MAX);
            let exact = (now - retention_ms).max(0);
            let found = horizon(&passed, Millis(now), retention_ms).0;
            assert!((exact - retention_ms / 4..=exact).contains(&found), "{found} at {now}");
        }
    }
}
