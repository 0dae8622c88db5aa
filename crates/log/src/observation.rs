//! The events that logs and journals report to the simulator, which checks each flush against the content of its disks.

use std::path::PathBuf;

use norn_protocol::types::{Offset, TopicId};

use crate::segment::reader::FileRange;
use crate::{FileChange, FlushMode, LogId};

/// The value of an `observe!` in this crate. `root` is a data directory, and paths are relative to it.
#[derive(Debug)]
pub enum Observation {
    /// The directory has replayed its journal, and begins its group commits.
    Recovered { root: PathBuf },
    /// A write to a file of the journal begins.
    WritesJournal { root: PathBuf, path: String, position: u64, bytes: Vec<u8> },
    /// A background sync has ended, so the journal may discard the segment's ranges in the frames before the sequence `before`.
    SegmentSynced { root: PathBuf, log: String, segment: Offset, before: u64 },
    /// A log is about to be opened or created.
    Opens { root: PathBuf, id: LogId },
    /// An observation of the log of this partition.
    Log(TopicId, i32, LogObservation),
}

/// An event that an open log reports to the simulator.
#[derive(Debug)]
pub enum LogObservation {
    /// The records before `end` were appended to the segment with this base offset.
    Wrote { segment: Offset, position: u64, bytes: Vec<u8>, end: Offset, flush: FlushMode },
    /// The log submits a change of its files.
    Changes(FileChange),
    /// A flush future has resolved with this flushed offset.
    Flushed(Offset),
}

/// A data directory is being opened, and has decided whether to rely on the unsynced writes of the last process.
#[derive(Debug)]
pub struct LastProcessFound {
    pub root: PathBuf,
    /// The last process left no clean-shutdown marker, and all its writes count as intact.
    pub trusts_page_cache: bool,
}

/// The files that a journal does not use when it begins, relative to the data directory `root`.
#[derive(Debug)]
pub struct UnusedJournalFiles {
    pub root: PathBuf,
    pub paths: Vec<String>,
}

/// A read of a segment has found records.
#[derive(Debug)]
pub struct Located {
    pub range: FileRange,
    /// The position that the range must reach, unless records are corrupt.
    pub end_min: u64,
}

impl LogObservation {
    pub(crate) fn for_log(self, log: &LogId) -> Observation {
        Observation::Log(log.topic_id, log.partition, self)
    }
}
