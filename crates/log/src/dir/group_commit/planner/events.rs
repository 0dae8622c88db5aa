//! The planner's inputs and outputs.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use norn_env::disk::File;

use crate::dir::group_commit::background::BackgroundDone;
use crate::dir::group_commit::queue::{HighWatermark, Submission};
use crate::dir::journal::ring::{BackgroundTask, SegmentKey};
use crate::durability::LogKey;

/// A completed sync of a segment.
pub(in crate::dir::group_commit) struct Synced {
    pub log: LogKey,
    pub key: SegmentKey,
    /// The journal's next sequence when the sync began.
    pub before: u64,
    pub result: Result<(), SyncFailure>,
}

/// Why a segment's ranges are not durable.
pub(in crate::dir::group_commit) enum SyncFailure {
    /// The write of the file's tail has failed. It can be repeated, and no fsync has begun.
    Write(io::Error),
    Fsync(io::Error),
}

/// An event for the planner.
pub(in crate::dir::group_commit) enum Event {
    /// Submissions of logs that the planner [accepts](super::Planner::accepts), with their directory names.
    Submitted(Vec<(LogKey, Arc<str>, Vec<Submission>)>),
    HighWatermarks(Vec<HighWatermark>),
    Synced(Synced),
    /// The journal's write has completed, with its sync if it had one.
    JournalWritten(io::Result<()>),
    Background(BackgroundDone),
    /// Time has passed.
    Tick,
    /// The directory is closing. The clean-shutdown marker will hold the state that the journal no longer records.
    Closing,
}

/// An I/O operation that the planner requests.
pub(in crate::dir::group_commit) enum Action {
    /// Sync a segment in place.
    Sync { log: LogKey, key: SegmentKey, file: File, before: u64 },
    /// Write to the journal, with a sync if `synced`. One write at a time.
    WriteJournal { file: File, position: u64, buffers: Vec<Bytes>, synced: bool },
    /// Free or prepare a file of the journal.
    Background(BackgroundTask),
    /// Start the write-back of the files, and then perform the `syncs`.
    SyncSet { files: Vec<File>, syncs: Vec<Action> },
}
