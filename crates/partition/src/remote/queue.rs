//! The order in which the loads of chunks start. It has no clock and does no I/O.
//!
//! A slow reader's second load needs a reservation in the [`Table`]. It waits for that in a queue of its own, so other loads
//! can overtake it.

use std::collections::VecDeque;

use norn_env::clock::{Duration, Instant};

use super::table::{Key, Table};

/// The maximum number of loads that wait for a reservation. Further loads start without one.
const DEFERRED_MAX: usize = 1024;
/// The interval at which the deferred loads are checked for a fast reader that also needs them.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct ChunkQueue<T> {
    /// The loads in their order, each with its key if it may still be deferred.
    ready: VecDeque<(Option<Key>, T)>,
    deferred: VecDeque<(Key, T)>,
    scanned_at: Option<Instant>,
}

impl<T> ChunkQueue<T> {
    pub fn new() -> Self {
        ChunkQueue { ready: VecDeque::new(), deferred: VecDeque::new(), scanned_at: None }
    }

    /// Returns the total number of queued loads.
    pub fn count(&self) -> usize {
        self.ready.len() + self.deferred.len()
    }

    /// Returns the number of loads that are ahead of a new one.
    pub fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// Adds a load, with its key if it has only one.
    pub fn push(&mut self, key: Option<Key>, load: T) {
        self.ready.push_back((key, load));
    }

    /// Selects the next load, which [`Self::pop`] then returns.
    pub fn select<V: Clone>(&mut self, table: &mut Table<V>, now: Instant) -> Option<&T> {
        while let Some(&(Some(key), _)) = self.ready.front() {
            if self.deferred.len() >= DEFERRED_MAX || !table.is_reload(key) {
                break;
            }
            let load = self.pop()?;
            self.deferred.push_back((key, load));
        }

        // A deferred load has waited in the common queue already.
        if let Some((_, load)) = self.deferred.pop_front_if(|(key, _)| table.reserve(*key, now)) {
            self.ready.push_front((None, load));
        } else if self.scanned_at.is_none_or(|at| at + SCAN_INTERVAL <= now) {
            self.scanned_at = Some(now);
            for (key, load) in std::mem::take(&mut self.deferred) {
                if table.is_urgent(key, now) {
                    self.ready.push_front((None, load));
                } else {
                    self.deferred.push_back((key, load));
                }
            }
        }
        self.ready.front().map(|(_, load)| load)
    }

    pub fn pop(&mut self) -> Option<T> {
        self.ready.pop_front().map(|(_, load)| load)
    }
}
