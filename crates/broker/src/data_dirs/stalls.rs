//! Tracks whether the disk of a data directory responds, as observed by its partitions.

use tokio::sync::watch;

/// Counts the partitions of one data directory that have waited for `log.dir.stall.timeout.ms`. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirStalls(watch::Sender<usize>);

/// Counts a partition as stalled until it is dropped.
pub(crate) struct DirStall(DirStalls);

impl DirStalls {
    pub fn begin(&self) -> DirStall {
        self.0.send_modify(|count| *count += 1);
        DirStall(self.clone())
    }

    /// Whether a partition is stalled.
    pub fn is_any(&self) -> bool {
        *self.0.borrow() > 0
    }

    /// Waits until a partition is stalled.
    pub async fn until_any(&self) {
        // The wait cannot fail, since `self` is a sender.
        let _ = self.0.subscribe().wait_for(|count| *count > 0).await;
    }
}

impl Drop for DirStall {
    fn drop(&mut self) {
        let DirStalls(count) = &self.0;
        count.send_modify(|count| *count -= 1);
    }
}
