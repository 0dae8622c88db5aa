//! Defers the segment writes of a busy data directory.
//!
//! The journal makes small appends durable, so their segments can get them later, many with one write. Until then they are in the
//! [tail](File::append_to_tail) of the segment's file. The journal, followers and consumers share that one copy. A tail is written
//! before each fsync of its file, when it is long, when memory is short, and otherwise once per [`PERIOD`].
//!
//! A kill loses the tails, which leaves the logs in a state that a power loss could leave too. So the lock file is marked while there
//! may be tails, and no longer has the boot id. The next startup then recovers as after a power loss, in each release.
//!
//! That makes the journal indispensable. A quiet directory would gain nothing for it, and therefore writes each append at once. So
//! does one that is short of space. Logs with `flush.mode=async` have no tails, so a kill still costs them nothing.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::StreamExt;
use norn_env::budget::Budget;
use norn_env::clock::{self, Duration};
use norn_env::disk::File;
use norn_env::sync::Mutex;
use norn_env::task;
use norn_protocol::types::Offset;
use tokio::sync::Notify;

use super::boot_note;
use super::files::Files;
use super::journal::ring::{SegmentKey, segments_of};
use crate::durability::{COPIED_RANGE_BYTES_MAX, DeferredWrite};
use crate::{error, reserve};

/// How often the rate of appends is measured, and all tails are written.
const PERIOD: Duration = Duration::from_secs(1);
/// From this many small appends per period on, their writes take a noticeable share of a core.
const BUSY_APPENDS: u64 = 200;
/// A longer tail would save almost no further time per byte.
const TAIL_BYTES_MAX: usize = 256 << 10;
/// The memory that an append uses beside its bytes.
const OVERHEAD_BYTES: usize = 128;
/// Concurrent periodic writes. The journal's next write queues behind them.
const WRITES_MAX: usize = 32;
/// A write that takes longer continues without counting against [`WRITES_MAX`], so that a hanging file delays no others.
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);

/// The limits of deferred writes; see [`LogDir::defer_writes`](super::LogDir::defer_writes).
#[derive(Clone, Debug)]
pub struct TailLimits {
    /// The memory for all tails of the node. Unwritten bytes take about half of it at most.
    pub memory: Budget,
    /// With less free space on the disk, no write is deferred.
    pub min_free_bytes: u64,
}

/// The tails of one data directory.
#[derive(Debug, Default)]
pub(super) struct Tails {
    limits: OnceLock<TailLimits>,
    /// The small appends in this period.
    appends: AtomicU64,
    first_append: Notify,
    /// Changes only while `files` is locked, so that no tail begins after the last one was seen to be written.
    is_deferring: AtomicBool,
    /// Whether this process has marked the lock file.
    is_marked: AtomicBool,
    /// Has every file with a tail to write, also of logs that are no longer open.
    files: Mutex<BTreeMap<SegmentKey, File>>,
}

/// Returns whether the next period defers writes, given the appends of the last one.
fn is_busy(appends: u64, was_deferring: bool) -> bool {
    let busy = norn_env::limit!("appends of a busy disk", BUSY_APPENDS as usize, 2..10) as u64;
    appends >= if was_deferring { busy / 2 } else { busy }
}

impl Tails {
    pub fn allow(&self, limits: TailLimits) {
        let _first_call_counts = self.limits.set(limits);
    }

    /// See [`GroupCommit::defer_write`](crate::durability::GroupCommit::defer_write).
    pub fn defer(
        &self,
        log: &Arc<str>,
        segment: Offset,
        file: &File,
        position: u64,
        pieces: &[Bytes],
    ) -> Option<DeferredWrite> {
        let memory = &self.limits.get()?.memory;
        let len: usize = pieces.iter().map(Bytes::len).sum();
        if len as u64 > COPIED_RANGE_BYTES_MAX {
            return None;
        }
        if self.appends.fetch_add(1, Relaxed) == 0 {
            self.first_append.notify_one();
        }
        if !self.is_deferring.load(Relaxed) {
            return None;
        }

        // The pieces are parts of a request, whose memory must not wait for the write.
        let bytes = memory.try_count(len + OVERHEAD_BYTES)?.attach(pieces.concat());
        let mut files = self.files.lock();
        if !self.is_deferring.load(Relaxed) {
            return None;
        }
        let tail = file.append_to_tail(position, bytes.clone());
        if tail.len == len as u64 {
            files.insert((log.clone(), segment), file.clone());
        }
        drop(files);

        let is_long = tail.len >= norn_env::limit!("bytes of a tail", TAIL_BYTES_MAX, 200..4_000) as u64;
        let is_short_of_memory = memory.in_flight() > memory.limit() / 2;
        Some(DeferredWrite { bytes, is_tail_due: is_long || is_short_of_memory || tail.has_failed })
    }

    /// Writes the tails of a log that is not open. Its next opening would not find those records otherwise.
    pub async fn write_of(&self, log: &Arc<str>, dir: &Files) -> io::Result<()> {
        let keys = segments_of(log, Offset(i64::MIN));
        let files: Vec<File> = self.files.lock().range(keys).map(|(_, file)| file.clone()).collect();
        for file in files {
            write(&file, dir).await.inspect_err(|_| norn_env::sometimes!("rare: log waits for its tail"))?;
        }
        Ok(())
    }

    /// Runs as long as the directory's group commits do.
    pub async fn run(self: Arc<Self>, dir: Files) {
        loop {
            task::idle(|| "tails: a small append".to_owned(), self.first_append.notified()).await;
            // The free space does not show a lack of quota.
            let mut is_full = false;
            loop {
                clock::idle_for(PERIOD).await;
                let appends = self.appends.swap(0, Relaxed);
                let is_busy = is_busy(appends, self.is_deferring.load(Relaxed))
                    || (appends > 0 && norn_env::buggify!("a quiet disk defers writes", 0.9));
                let defers = is_busy && !is_full && self.has_space(&dir).await && self.mark(&dir).await;
                self.set_deferring(defers);

                is_full = self.write_all(&dir).await;
                if !defers {
                    self.unmark(&dir).await;
                }
                if appends == 0 && !self.is_marked.load(Relaxed) {
                    break;
                }
            }
        }
    }

    /// Must be called when [`Tails::run`] is cancelled.
    pub fn stop(&self) {
        self.set_deferring(false);
    }

    /// Releases the tails of a directory that has ended. The lock file keeps its mark, so the next startup replays them.
    pub fn abandon(&self) {
        self.files.lock().clear();
    }

    /// Returns whether the lock file has the mark.
    async fn mark(&self, dir: &Files) -> bool {
        let is_marked = self.is_marked.load(Relaxed) || boot_note::mark(dir).await.unwrap_or(false);
        self.is_marked.store(is_marked, Relaxed);
        is_marked
    }

    /// Removes this process's mark from the lock file, unless a tail remains.
    pub async fn unmark(&self, dir: &Files) {
        if self.is_marked.load(Relaxed) && self.unwritten().is_empty() {
            // After an error the mark may be gone too. If it is not, it stays until the next startup, and nothing is deferred.
            self.is_marked.store(false, Relaxed);
            let _may_fail = boot_note::unmark(dir).await;
        }
    }

    fn set_deferring(&self, defers: bool) {
        let _files = self.files.lock();
        self.is_deferring.store(defers, Relaxed);
    }

    async fn has_space(&self, dir: &Files) -> bool {
        let Some(limits) = self.limits.get() else { return false };
        dir.disk.free_space().await.is_ok_and(|free| free > limits.min_free_bytes)
    }

    fn unwritten(&self) -> Vec<File> {
        let mut files = self.files.lock();
        files.retain(|_, file| file.has_tail_to_write());
        files.values().cloned().collect()
    }

    /// Returns whether the disk is full. A failed write is repeated in the next period, and the log learns of it from its next append.
    async fn write_all(&self, dir: &Files) -> bool {
        let finds_full = |file: File| async move {
            if file.is_writing_tail() {
                norn_env::sometimes!("rare: write of a tail outlasts a period");
                return false;
            }
            let written = clock::wait_until(clock::now() + WRITE_TIMEOUT, write(&file, dir)).await;
            matches!(written, Ok(Err(cause)) if error::is_full(&cause))
        };
        let writes = futures::stream::iter(self.unwritten()).map(finds_full).buffer_unordered(WRITES_MAX);
        writes.collect::<Vec<bool>>().await.contains(&true)
    }
}

/// Writes a tail, if necessary into the space of the reserve. Until then its log cannot open again, and so cannot free any space.
async fn write(file: &File, dir: &Files) -> io::Result<()> {
    match file.write_tail().await {
        Err(cause) if error::is_full(&cause) => {
            norn_env::sometimes!("rare: tail finds the disk full");
            let _may_fail = reserve::free(&dir.disk).await;
            file.write_tail().await
        }
        written => written,
    }
}

#[cfg(test)]
mod tests;
