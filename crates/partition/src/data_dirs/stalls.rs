//! Tracks whether the disk of a data directory responds, as observed by its partitions.
//!
//! One stalled partition does not show whether its log or the whole directory hangs. A flush that began after the stalled operation
//! and has completed shows that the directory works. Without such a flush, the directory counts as hung.

use std::sync::Arc;

use norn_env::{clock::Instant, sync::Mutex};
use tokio::sync::watch;

/// Counts the partitions of one data directory that have waited for `log.dir.stall.timeout.ms`. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct DirStalls {
    count: watch::Sender<usize>,
    latest: Arc<Mutex<LatestStarts>>,
}

/// The latest start times of the directory's operations, by their outcome.
#[derive(Debug, Default)]
struct LatestStarts {
    /// Among the operations that have exceeded the stall timeout.
    timed_out: Option<Instant>,
    /// Among the flushes that have completed.
    flushed: Option<Instant>,
}

/// Counts a partition as stalled until it is dropped.
pub struct DirStall(DirStalls);

impl DirStalls {
    pub fn begin(&self) -> DirStall {
        self.count.send_modify(|count| *count += 1);
        DirStall(self.clone())
    }

    /// Records that an operation that started at `began` has exceeded the stall timeout.
    pub fn timed_out(&self, began: Instant) {
        let mut latest = self.latest.lock();
        latest.timed_out = latest.timed_out.max(Some(began));
    }

    /// Records that a flush that started at `began` has completed.
    pub fn flushed(&self, began: Instant) {
        let mut latest = self.latest.lock();
        latest.flushed = latest.flushed.max(Some(began));
    }

    /// Whether a partition is stalled, and no flush that began since has completed.
    pub fn is_hung(&self) -> bool {
        let latest = self.latest.lock();
        latest.timed_out > latest.flushed && self.is_any()
    }

    /// Whether a partition is stalled.
    pub fn is_any(&self) -> bool {
        *self.count.borrow() > 0
    }

    /// Waits until a partition is stalled.
    pub async fn until_any(&self) {
        // The wait cannot fail, since `self` is a sender.
        let _ = self.count.subscribe().wait_for(|count| *count > 0).await;
    }
}

impl Drop for DirStall {
    fn drop(&mut self) {
        let DirStall(dir) = self;
        dir.count.send_modify(|count| *count -= 1);
    }
}
