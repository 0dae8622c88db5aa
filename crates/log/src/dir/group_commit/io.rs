//! Performs the I/O that the planner requests, and turns completions into planner events.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, OptionFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use norn_env::clock::{self, Duration};
use norn_env::disk::{Disk, File};
use norn_env::watched_task::WatchedTask;

use super::background::BackgroundDone;
use super::planner::{Action, Event, SyncFailure, Synced};
use super::sync_times::SyncTimes;
use super::syncs::SYNCS_MAX;
use crate::dir::journal::ring::{BackgroundTask, SegmentKey};
use crate::dir::journal::ring_files;
use crate::durability::{LogKey, SyncError};
use crate::error::is_full;
use crate::observation::Observation;

/// The longest that the syncs of a set wait for its write-back to start, since any of the files may hang.
const SET_TIMEOUT: Duration = Duration::from_millis(100);

/// The pause before a background sync tries again to write a tail.
const WRITE_PAUSE: Duration = Duration::from_secs(1);
const WRITE_FAILURES_MAX: usize = 5;

/// The I/O in flight on one disk. The planner bounds it.
pub(super) struct InFlight {
    disk: Disk,
    times: SyncTimes,
    syncs: FuturesUnordered<BoxFuture<'static, Synced>>,
    journal: Option<BoxFuture<'static, io::Result<()>>>,
    background: FuturesUnordered<BoxFuture<'static, BackgroundDone>>,
}

impl InFlight {
    pub fn new(disk: Disk, times: SyncTimes) -> Self {
        norn_env::observe!(Observation::Recovered { root: disk.root().to_owned() });
        InFlight {
            disk,
            times,
            syncs: FuturesUnordered::new(),
            journal: None,
            background: FuturesUnordered::new(),
        }
    }

    /// Adds an operation, which [`Self::next`] drives.
    pub fn begin(&mut self, action: Action) {
        match action {
            Action::Sync { log, key, file, before } => {
                self.syncs.push(self.times.clone().measure(sync(log, key, file, before)).boxed())
            }
            Action::WriteJournal { file, position, buffers, synced } => {
                norn_env::observe!(self.writes_journal(&file, position, &buffers));
                let write = ring_files::write(self.disk.clone(), file, position, buffers, synced);
                let write = if synced { self.times.clone().measure(write).boxed() } else { write.boxed() };
                self.journal = Some(write);
            }
            Action::Background(work) => {
                self.background.push(ready_next_file(work, self.disk.clone()).boxed())
            }
            Action::SyncSet { files, syncs } => self.begin_set(files, syncs),
        }
    }

    /// Starts the write-back of all files before their fdatasyncs, so that the file system commits its own log about once instead of
    /// once for every few files. Each file still gets its own fdatasync, which also reports a failed write-back.
    fn begin_set(&mut self, files: Vec<File>, syncs: Vec<Action>) {
        norn_env::sometimes!("segments synced as a set");
        let deadline = clock::now() + SET_TIMEOUT;
        let disk = self.disk.clone();
        let write_back = async move {
            let start = async {
                // Each sync repeats a failed write, and reports its error.
                let _failed = join_all(files.iter().map(File::write_tail)).await;
                disk.start_write_back(&files).await;
            };
            let _may_hang = clock::wait_until(deadline, start).await;
        };
        let write_back = write_back.boxed().shared();

        for action in syncs {
            let started = write_back.clone();
            match action {
                Action::Sync { log, key, file, before } => {
                    let sync = self.times.clone().measure(sync(log, key, file, before));
                    self.syncs.push(started.then(|()| sync).boxed());
                }
                Action::Background(work) => {
                    let sync = ready_next_file(work, self.disk.clone());
                    self.background.push(started.then(|()| sync).boxed());
                }
                Action::WriteJournal { .. } | Action::SyncSet { .. } => unreachable!("a set has only syncs"),
            }
        }
    }

    fn writes_journal(&self, file: &File, position: u64, buffers: &[Bytes]) -> Observation {
        let root = self.disk.root().to_owned();
        let path = file.path().to_owned();
        Observation::WritesJournal { root, path, position, bytes: buffers.concat() }
    }

    /// Waits until an operation completes. Pending forever if there is none. Cancel-safe.
    pub async fn next(&mut self) -> Event {
        let Self { syncs, journal, background, .. } = self;
        norn_env::select! {
            Some(done) = OptionFuture::from(journal.as_mut()) => {
                *journal = None;
                Event::JournalWritten(done)
            }
            Some(synced) = syncs.next(), if !syncs.is_empty() => Event::Synced(synced),
            Some(done) = background.next(), if !background.is_empty() => Event::Background(done),
            never = std::future::pending() => never,
        }
    }

    /// Waits for the background tasks that have begun.
    pub async fn finish_background(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.background).map(Event::Background).collect().await
    }

    /// Describes the present operations, for the wait-for report.
    pub fn description(&self) -> impl Fn() -> String + use<> {
        let syncs = self.syncs.len();
        let writes = self.journal.is_some();
        move || format!("group commit: {syncs} syncs, journal write: {writes}")
    }
}

/// Syncs a segment in place.
async fn sync(log: LogKey, key: SegmentKey, file: File, before: u64) -> Synced {
    let result = match file.write_tail().await {
        Err(error) => Err(SyncFailure::Write(error)),
        Ok(()) => file.sync_written().await.map_err(SyncFailure::Fsync),
    };
    Synced { log, key, before, result }
}

/// Syncs a segment whose ranges are durable in the journal. After an error the journal must keep them until the next startup, so a
/// failed write of the tail is repeated: a few times, or for as long as the disk is full.
async fn sync_in_background(file: File, disk: &Disk) -> io::Result<()> {
    let mut failures = 0;
    while let Err(error) = file.write_tail().await {
        norn_env::sometimes!("rare: journal keeps a tail that cannot be written");
        failures += usize::from(!is_full(&error));
        // No replay could restore a file that another process has deleted.
        if failures > 0 && disk.was_deleted(file.path()).await {
            break;
        }
        if failures == WRITE_FAILURES_MAX {
            return Err(error);
        }
        clock::idle_for(WRITE_PAUSE).await;
    }
    file.sync_written().await
}

/// Frees or prepares the next file of the journal's ring.
async fn ready_next_file(work: BackgroundTask, disk: Disk) -> BackgroundDone {
    let _watched_task = WatchedTask::new("journal checkpoints");
    match work {
        BackgroundTask::Prepare(index, bytes) => {
            BackgroundDone::Prepared(index, bytes.end, ring_files::prepare(&disk, index, bytes).await)
        }
        BackgroundTask::Sync { before, key, file } => {
            let result = sync_in_background(file, &disk).await;
            if result.is_ok() {
                norn_env::observe!({
                    let root = disk.root().to_owned();
                    Observation::SegmentSynced { root, log: key.0.to_string(), segment: key.1, before }
                });
            }
            BackgroundDone::Synced { before, key, result }
        }
    }
}

/// Syncs all of these segments.
pub(super) async fn sync_all(segments: BTreeMap<SegmentKey, File>) -> Result<(), SyncError> {
    let syncs = segments.into_iter().map(|((log, segment), file)| async move {
        let failed = |error| format!("sync of segment {} of {log} failed: {error}", segment.0);
        file.sync_data().await.map_err(|error| SyncError::new(failed(error)))
    });
    let syncs: Vec<_> = futures::stream::iter(syncs).buffer_unordered(SYNCS_MAX).collect().await;
    syncs.into_iter().collect()
}
