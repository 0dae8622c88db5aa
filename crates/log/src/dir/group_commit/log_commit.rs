//! One log's part of a group commit: its submissions, and the flush futures that wait for them. Pure.

use super::balance::Committed;
use super::cost::DirtyBytes;
use super::queue::Submission;
use crate::dir::journal::entry::{Change, GroupCommitEncoder};
use crate::dir::log_state::{LogState, RecoveryPoint};
use crate::durability::{DirtyRange, FileChange, LogKey, SyncError, SyncRequest};
use crate::epoch_changes::EpochChange;
use norn_env::clock::Instant;
use norn_env::disk::File;
use norn_protocol::types::Offset;
use smallvec::SmallVec;
use std::sync::Arc;

/// A segment with dirty ranges.
#[derive(Debug)]
pub(super) struct DirtyFile {
    pub segment: Offset,
    pub file: File,
    pub dirty: DirtyBytes,
    /// Whether the journal gets its ranges. Otherwise it is synced in place.
    pub is_copied: bool,
    /// Whether the journal gets its ranges only while the disk has bandwidth to spare.
    pub is_optional: bool,
}

/// Everything that a log had submitted when the group commit began.
#[derive(Debug)]
pub(super) struct LogCommit {
    pub key: LogKey,
    pub log: Arc<str>,
    /// The log's submissions. The journal records them in this order, and their flush futures resolve in the same order.
    submissions: Vec<Submission>,
    pub files: SmallVec<[DirtyFile; 1]>,
    /// Writes and syncs that have not completed.
    pub pending_io: usize,
    /// Whether an I/O operation has failed, which fails all flush futures.
    pub failed: bool,
    /// The log was opened since its last group commit.
    pub opened: bool,
    /// The log's directory is about to be removed.
    pub deletes: bool,
    /// Bytes of the log's ranges.
    pub bytes: u64,
    /// Whether the journal must record the log's file changes before the flush futures resolve. Once true it stays true, because the
    /// journal may already hold entries that the changes invalidate.
    pub must_record: bool,
    /// The journal's write that the log waits for also records its flushed offset.
    pub records_flushed: bool,
    pub taken_at: Instant,
}

impl LogCommit {
    pub fn new(key: LogKey, log: Arc<str>, submissions: Vec<Submission>, taken_at: Instant) -> LogCommit {
        let mut commit = LogCommit {
            key,
            log,
            submissions: Vec::new(),
            files: SmallVec::new(),
            pending_io: 0,
            failed: false,
            opened: false,
            deletes: false,
            bytes: 0,
            must_record: false,
            records_flushed: false,
            taken_at,
        };
        for submission in &submissions {
            match submission {
                Submission::Sync(request, _) => {
                    for range in &request.ranges {
                        commit.add_range(range);
                    }
                }
                Submission::Opened(_) => commit.opened = true,
                Submission::Delete(_) => commit.deletes = true,
                Submission::FileChange(..) | Submission::Epochs(..) | Submission::Describe(_) => {}
            }
        }
        commit.submissions = submissions;
        commit
    }

    fn add_range(&mut self, range: &DirtyRange) {
        let copyable = range.bytes.iter().map(|piece| piece.len() as u64).sum::<u64>() == range.len;
        match self.files.iter_mut().rfind(|file| file.segment == range.segment) {
            Some(DirtyFile { dirty, .. }) => {
                dirty.bytes += range.len;
                dirty.copyable &= copyable;
            }
            None => {
                let file = range.file.clone();
                let dirty = DirtyBytes { bytes: range.len, copyable };
                let segment = range.segment;
                self.files.push(DirtyFile { segment, file, dirty, is_copied: false, is_optional: false });
            }
        }
        self.bytes += range.len;
    }

    /// Returns whether the journal gets any of the ranges.
    pub fn has_copies(&self) -> bool {
        self.files.iter().any(|file| file.is_copied)
    }

    /// Returns whether no file is synced in place.
    pub fn is_all_copied(&self) -> bool {
        self.files.iter().all(|file| file.is_copied)
    }

    /// The bytes that the journal gets.
    pub fn copied_bytes(&self) -> u64 {
        self.files.iter().filter(|file| file.is_copied).map(|file| file.dirty.bytes).sum()
    }

    /// The measurements of this commit, if it completes now.
    pub fn measure(&self, now: Instant) -> Committed {
        let optional = self.files.iter().filter(|file| file.is_optional);
        Committed {
            bytes: self.bytes,
            optional_bytes: optional.map(|file| file.dirty.bytes).sum(),
            copied_bytes: self.copied_bytes(),
            latency: now - self.taken_at,
        }
    }

    /// Marks all files to be synced in place, since the journal cannot take their ranges now.
    pub fn sync_in_place(&mut self) {
        for file in &mut self.files {
            file.is_copied = false;
        }
    }

    /// Returns whether the log changes its files, or is removed.
    pub fn changes_files(&self) -> bool {
        self.deletes || self.file_changes().next().is_some()
    }

    /// The changes of the log's files.
    pub fn file_changes(&self) -> impl Iterator<Item = &FileChange> {
        self.submissions.iter().filter_map(|submission| match submission {
            Submission::FileChange(change, _) => Some(change),
            _ => None,
        })
    }

    /// The log's recovery point after this group commit, given the one before.
    pub fn flushed_after(&self, flushed: Option<RecoveryPoint>) -> Option<RecoveryPoint> {
        self.submissions.iter().fold(flushed, |flushed, submission| match submission {
            Submission::Sync(request, _) => reached_by(request).or(flushed),
            Submission::Opened(point) => Some(*point),
            Submission::FileChange(change, _) => match truncated_to(change) {
                Some(end) => flushed.map(|flushed| flushed.limited_to(end)),
                None => flushed,
            },
            Submission::Delete(_) => None,
            Submission::Epochs(..) | Submission::Describe(_) => flushed,
        })
    }

    /// Adds this log's entries to the journal frame. They are the ranges of the copied files, the flushed offset if all ranges
    /// are copied, and all file changes, because those may invalidate the other entries.
    pub fn add_entries(&self, frame: &mut GroupCommitEncoder) {
        let log = &self.log;
        let all_copied = self.is_all_copied();
        let copied = |segment| self.files.iter().any(|file| file.segment == segment && file.is_copied);
        for submission in &self.submissions {
            match submission {
                Submission::Sync(request, _) => {
                    for range in request.ranges.iter().filter(|range| copied(range.segment)) {
                        frame.put_range(log, range.segment, range.position, &range.bytes);
                    }
                    match reached_by(request) {
                        Some(point) if all_copied => frame.put(log, &Change::Flushed(point)),
                        _ => {}
                    }
                }
                Submission::Opened(point) if all_copied => frame.put(log, &Change::Flushed(*point)),
                Submission::FileChange(change, _) => frame.put(log, &Change::File(*change)),
                Submission::Epochs(change, _) => frame.put(log, &Change::Epochs(*change)),
                Submission::Delete(_) => frame.put(log, &Change::LogDeleted),
                _ => {}
            }
        }
    }

    /// Returns whether the log has entries for the journal.
    pub fn needs_journal(&self) -> bool {
        self.must_record || self.has_copies() || self.has_epochs()
    }

    /// Returns whether the log has changed its epochs, which only the journal records.
    pub fn has_epochs(&self) -> bool {
        self.epoch_changes().next().is_some()
    }

    /// The changes of the log's epochs.
    pub fn epoch_changes(&self) -> impl Iterator<Item = &EpochChange> {
        self.submissions.iter().filter_map(|submission| match submission {
            Submission::Epochs(change, _) => Some(change),
            _ => None,
        })
    }

    /// Declines to record the log's epoch changes in the journal, so the log must write its epoch checkpoint file instead.
    pub fn decline_epochs(&mut self) {
        for declined in self.submissions.extract_if(.., |item| matches!(item, Submission::Epochs(..))) {
            if let Submission::Epochs(_, reply) = declined {
                // A caller that dropped its flush future does not care.
                let _ = reply.send(Ok(false));
            }
        }
    }

    /// Everything is durable: resolves all flush futures, in order. `state` is the log's state now.
    pub fn resolve(self, state: Option<&LogState>) {
        for submission in self.submissions {
            // A caller that dropped its flush future does not care.
            let _ = match submission {
                Submission::Sync(request, reply) => reply.send(Ok(request.end)).is_ok(),
                Submission::FileChange(_, reply) | Submission::Delete(reply) => reply.send(Ok(())).is_ok(),
                Submission::Epochs(_, reply) => reply.send(Ok(true)).is_ok(),
                Submission::Describe(reply) => reply.send(state.cloned().unwrap_or_default()).is_ok(),
                Submission::Opened(_) => true,
            };
        }
    }

    /// A write or sync has failed: fails all flush futures.
    pub fn fail(&mut self, error: &SyncError) {
        self.failed = true;
        for submission in self.submissions.drain(..) {
            let _ = match submission {
                Submission::Sync(_, reply) => reply.send(Err(error.clone())).is_ok(),
                Submission::FileChange(_, reply) | Submission::Delete(reply) => {
                    reply.send(Err(error.clone())).is_ok()
                }
                Submission::Epochs(_, reply) => reply.send(Err(error.clone())).is_ok(),
                // A caller that waits for the state learns of the failure from the closed channel.
                Submission::Describe(_) | Submission::Opened(_) => true,
            };
        }
    }
}

/// The log's recovery point once the request's ranges are durable, if it has any.
fn reached_by(request: &SyncRequest) -> Option<RecoveryPoint> {
    let last = request.ranges.last()?;
    Some(RecoveryPoint { segment: last.segment, position: last.position + last.len, end: request.end })
}

/// Returns whether a file change lowers this recovery point.
pub(super) fn lowers(change: &FileChange, flushed: Option<RecoveryPoint>) -> bool {
    flushed.zip(truncated_to(change)).is_some_and(|(flushed, to)| flushed.limited_to(to) != flushed)
}

/// The highest recovery point that can remain after a file change. A log creates segments only at its end, so it had no records
/// from a new segment's base offset on.
pub(super) fn truncated_to(change: &FileChange) -> Option<RecoveryPoint> {
    match change {
        FileChange::Truncating { segment, len, end } | FileChange::Truncated { segment, len, end } => {
            Some(RecoveryPoint { segment: *segment, position: *len, end: *end })
        }
        FileChange::Created { segment } => {
            Some(RecoveryPoint { segment: *segment, position: 0, end: *segment })
        }
        FileChange::Deleted { .. } => None,
    }
}
