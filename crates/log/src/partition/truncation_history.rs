//! The truncations of a log since it was opened. After a truncation, the same offsets may refer to different records, so earlier
//! views and flush futures must detect it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use norn_env::sync::Mutex;
use norn_protocol::types::Offset;

#[derive(Default)]
pub(super) struct TruncationHistory {
    /// Shared with the log's readers; see [`LogView::is_truncated`](super::LogView::is_truncated).
    begun: Arc<AtomicUsize>,
    /// The ends that truncations gave the log, in order of time. Shared with its flush futures.
    ends: Arc<Mutex<Vec<Offset>>>,
    /// The length of `ends`, so that issuing a flush future takes no lock.
    ended: usize,
}

impl TruncationHistory {
    /// Counts a truncation as begun. Must be called before the files change.
    pub fn begin(&self) {
        self.begun.fetch_add(1, Relaxed);
    }

    pub fn ended_at(&mut self, end: Offset) {
        self.ended += 1;
        self.ends.lock().push(end);
    }

    /// The number of truncations that have begun.
    pub fn begun(&self) -> usize {
        self.begun.load(Relaxed)
    }

    /// The counter behind [`TruncationHistory::begun`].
    pub fn counter(&self) -> &Arc<AtomicUsize> {
        &self.begun
    }

    /// A function for a flush future that is issued now. It lowers the future's flushed offset to the ends of all later truncations.
    pub fn flush_limit(&self) -> impl FnOnce(Offset) -> Offset + use<> {
        let ends = self.ends.clone();
        let known = self.ended;
        move |flushed| ends.lock().iter().skip(known).fold(flushed, |flushed, end| flushed.min(*end))
    }
}
