//! Finds the reads that a disk does not answer.
//!
//! A caller cannot time its own reads reliably. It may also wait for a socket or for memory, give up early, or not be polled while
//! its client is slow. So each read that misses the page cache is registered here, until the device has answered it.
//!
//! The queue of a saturated disk is long, but it moves. A queued read therefore hangs only if no other read ends either.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::Notify;

use crate::clock::{self, Duration, Instant};
use crate::sync::Mutex;

/// The reads of one disk that have not ended.
#[derive(Default)]
pub(crate) struct PendingReads {
    state: Mutex<State>,
    added: Notify,
}

#[derive(Default)]
struct State {
    reads: BTreeMap<u64, Read>,
    next_id: u64,
    /// When a thread last finished a read.
    progressed_at: Option<Instant>,
}

struct Read {
    path: Arc<str>,
    queued_at: Instant,
    /// When a thread took the read from the queue.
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
        self.added.notify_one();
        PendingRead { reads: self.clone(), id }
    }

    /// Waits until a read is pending. Wakes one caller.
    pub async fn until_any(&self) {
        while self.is_empty() {
            self.added.notified().await;
        }
    }

    /// The paths of the files with a read that has made no progress for `timeout`.
    pub fn hanging(&self, timeout: Duration) -> BTreeSet<Arc<str>> {
        self.state.lock().hanging(timeout, clock::now())
    }

    fn is_empty(&self) -> bool {
        self.state.lock().reads.is_empty()
    }
}

impl State {
    fn add(&mut self, read: Read) -> u64 {
        self.next_id += 1;
        self.reads.insert(self.next_id, read);
        self.next_id
    }

    fn hanging(&self, timeout: Duration, now: Instant) -> BTreeSet<Arc<str>> {
        let hangs = |read: &&Read| {
            let queue_moved_at = self.progressed_at.map_or(read.queued_at, |at| at.max(read.queued_at));
            let since = read.began_at.unwrap_or(queue_moved_at);
            now.saturating_duration_since(since) >= timeout
        };
        self.reads.values().filter(hangs).map(|read| read.path.clone()).collect()
    }
}

#[cfg(not(madsim))]
impl PendingRead {
    /// Performs the read on a thread of the disk.
    pub fn run<T>(self, operation: impl FnOnce() -> T) -> T {
        if let Some(read) = self.reads.state.lock().reads.get_mut(&self.id) {
            read.began_at = Some(clock::now());
        }
        let result = operation();
        self.reads.state.lock().progressed_at = Some(clock::now());
        result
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
            state.progressed_at = Some(start + TIMEOUT * 2);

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
            assert!(disk.hanging_reads(TIMEOUT).await.contains("f"));
            assert!(clock::now() >= began + TIMEOUT);

            device.go_on();
            let deadline = clock::now() + TIMEOUT * 2;
            assert!(clock::timeout_at(deadline, disk.hanging_reads(TIMEOUT)).await.is_err());
        });
    }
}
