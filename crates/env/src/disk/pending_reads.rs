//! Finds the reads that a disk does not answer.
//!
//! A caller cannot time its own reads reliably. It may also wait for a socket or for memory, give up early, or not be polled while
//! its client is slow. So each read that misses the page cache is registered here, until the device has answered it.
//!
//! The queue of a saturated disk is long, but it moves. A queued read therefore hangs only if no other read begins either.
//!
//! A read of a closed file first waits in another queue, for the file to open. That queue is registered in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::clock::{self, Duration, Instant};
use crate::sync::Mutex;

/// The reads in one queue that have not ended.
#[derive(Default)]
pub(crate) struct PendingReads {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    reads: BTreeMap<u64, Read>,
    next_id: u64,
    /// When a read last left the queue.
    moved_at: Option<Instant>,
}

struct Read {
    path: Arc<str>,
    queued_at: Instant,
    /// When the read left the queue.
    began_at: Option<Instant>,
}

/// Keeps a read registered until it is dropped. It belongs to the disk's job, which outlives a cancelled caller.
pub(crate) struct PendingRead {
    reads: Arc<PendingReads>,
    id: u64,
}

impl PendingReads {
    pub fn add(self: &Arc<Self>, path: &str) -> PendingRead {
        let read = Read { path: path.into(), queued_at: clock::now(), began_at: None };
        let id = self.state.lock().add(read);
        PendingRead { reads: self.clone(), id }
    }

    /// The paths of the files with a read that has made no progress for `timeout`.
    pub fn hanging(&self, timeout: Duration) -> BTreeSet<Arc<str>> {
        self.state.lock().hanging(timeout, clock::now())
    }

    /// The least time until a present or future read hangs. Zero if one does.
    pub fn hangs_in(&self, timeout: Duration) -> Duration {
        let state = self.state.lock();
        let now = clock::now();
        let longest = state.reads.values().map(|read| state.waited(read, now)).max();
        timeout.saturating_sub(longest.unwrap_or_default())
    }
}

impl State {
    fn add(&mut self, read: Read) -> u64 {
        self.next_id += 1;
        self.reads.insert(self.next_id, read);
        self.next_id
    }

    /// How long a read has made no progress.
    fn waited(&self, read: &Read, now: Instant) -> Duration {
        let queue_moved_at = self.moved_at.map_or(read.queued_at, |at| at.max(read.queued_at));
        now.saturating_duration_since(read.began_at.unwrap_or(queue_moved_at))
    }

    fn hanging(&self, timeout: Duration, now: Instant) -> BTreeSet<Arc<str>> {
        let hanging = self.reads.values().filter(|read| self.waited(read, now) >= timeout);
        hanging.map(|read| read.path.clone()).collect()
    }
}

impl PendingRead {
    /// Records that the read has left its queue.
    pub fn begin(&self) {
        let now = clock::now();
        let mut state = self.reads.state.lock();
        state.moved_at = Some(now);
        if let Some(read) = state.reads.get_mut(&self.id) {
            read.began_at = Some(now);
        }
    }
}

impl Drop for PendingRead {
    fn drop(&mut self) {
        self.reads.state.lock().reads.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::run;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn a_queued_read_hangs_only_if_the_queue_does_not_move() {
        run(|| async {
            let start = clock::now();
            let mut state = State::default();
            state.add(Read { path: "queued".into(), queued_at: start, began_at: None });
            state.add(Read { path: "running".into(), queued_at: start, began_at: Some(start + TIMEOUT) });
            state.moved_at = Some(start + TIMEOUT * 2);

            let hanging = |timeouts: u32| -> Vec<String> {
                let paths = state.hanging(TIMEOUT, start + TIMEOUT * timeouts);
                paths.iter().map(|path| path.to_string()).collect()
            };
            assert!(hanging(1).is_empty());
            assert_eq!(hanging(2), ["running"]);
            assert_eq!(hanging(3), ["queued", "running"]);
        });
    }

    #[cfg(madsim)]
    #[test]
    fn a_read_is_reported_after_its_caller_has_left_and_until_the_disk_responds() {
        use crate::disk::{Disk, Open};

        crate::testing::run_on_hanging_disk(|device| async move {
            let root = std::path::Path::new("/data");
            let disk = Disk::open(root).unwrap();
            let file = disk.open_file("f", Open::Create).await.unwrap();

            device.hang(root);
            let began = clock::now();
            assert!(clock::timeout_at(began + TIMEOUT / 10, file.read_at(0, 1)).await.is_err());
            assert!(disk.hanging_reads(TIMEOUT).paths.is_empty());
            clock::sleep(TIMEOUT).await;
            assert!(disk.hanging_reads(TIMEOUT).paths.contains("f"));

            device.go_on();
            clock::sleep(TIMEOUT).await;
            assert!(disk.hanging_reads(TIMEOUT).paths.is_empty());
        });
    }
}
