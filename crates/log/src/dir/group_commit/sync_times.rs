//! The metrics of one disk's group commits: how long their syncs take, and which method they use.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use norn_env::clock;
use norn_env::sync::Mutex;

/// The upper bounds of the buckets, in microseconds. The last bucket has all longer syncs.
const BOUNDS_US: [u64; 14] = [
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    1_000_000,
    5_000_000,
    30_000_000,
    u64::MAX,
];

/// The histogram of one disk's sync durations. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct SyncTimes(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    buckets: [AtomicU64; BOUNDS_US.len()],
    sum_us: AtomicU64,
    totals: Mutex<Totals>,
}

/// The totals of a disk's group commits since startup.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Bytes of segments that became durable through the journal.
    pub copied_bytes: u64,
    /// Bytes of segments that became durable through an fsync of their own file.
    pub in_place_bytes: u64,
    /// The time for which logs waited for the disk while the journal had no space.
    pub journal_full: Duration,
}

impl SyncTimes {
    /// Awaits a sync, and counts its time.
    pub(super) async fn measure<T>(self, sync: impl Future<Output = T>) -> T {
        let began = clock::now();
        let done = sync.await;
        self.add(clock::now() - began);
        done
    }

    fn add(&self, time: Duration) {
        let us = time.as_micros() as u64;
        self.0.buckets[BOUNDS_US.partition_point(|bound| *bound < us)].fetch_add(1, Relaxed);
        self.0.sum_us.fetch_add(us, Relaxed);
    }

    pub(super) fn set_totals(&self, totals: Totals) {
        *self.0.totals.lock() = totals;
    }

    pub fn totals(&self) -> Totals {
        *self.0.totals.lock()
    }

    /// The time of all syncs together.
    pub fn sum(&self) -> Duration {
        Duration::from_micros(self.0.sum_us.load(Relaxed))
    }

    /// Each bucket's upper bound, `None` for the last one, with the number of syncs in it alone.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<Duration>, u64)> {
        let bounds = BOUNDS_US.into_iter().map(|us| (us < u64::MAX).then(|| Duration::from_micros(us)));
        bounds.zip(self.0.buckets.iter().map(|count| count.load(Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_counts_in_the_first_bucket_that_is_not_below_it() {
        let times = SyncTimes::default();
        let ms = Duration::from_millis;
        for time in [1, 2, 2, 60_000] {
            times.add(ms(time));
        }
        let used: Vec<_> = times.buckets().filter(|(_, count)| *count > 0).collect();
        assert_eq!(used, [(Some(ms(1)), 1), (Some(ms(5) / 2), 2), (None, 1)]);
        assert_eq!(times.sum(), ms(60_005));
    }
}
