//! One log's part in a group commit: its operations, and the tickets that wait for them. Pure.

use super::cost::DirtyBytes;
use super::queue::Submission;
use crate::dir::journal::entry::{Change, Entry};
use crate::dir::log_state::{LogState, RecoveryPoint};
use crate::durability::{DirtyRange, FileChange, SyncError};
use crate::epoch_changes::EpochChange;
use norn_env::disk::File;
use norn_protocol::types::Offset;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A ticket to resolve, in the log's order.
#[derive(Debug)]
enum Reply {
    Sync(oneshot::Sender<Result<Offset, SyncError>>, Offset),
    FileChange(oneshot::Sender<Result<(), SyncError>>),
    Epochs(oneshot::Sender<Result<bool, SyncError>>),
    Describe(oneshot::Sender<LogState>),
}

/// An operation of the log, in the order in which the journal must record it.
#[derive(Debug)]
enum Operation {
    Range(DirtyRange),
    /// The log's flushed offset once the ranges before are durable.
    Flushed(RecoveryPoint),
    FileChange(FileChange),
    Epochs(EpochChange),
    Delete,
}

/// A segment with dirty ranges.
#[derive(Debug)]
pub(super) struct DirtyFile {
    pub segment: Offset,
    pub file: File,
    pub dirty: DirtyBytes,
    /// Whether the journal gets its ranges. Otherwise it is synced in place.
    pub is_copied: bool,
}

/// Everything that a log had submitted when the group commit began.
#[derive(Debug)]
pub(super) struct LogCommit {
    pub log: Arc<str>,
    operations: Vec<Operation>,
    pub files: Vec<DirtyFile>,
    replies: Vec<Reply>,
    /// Writes and syncs that have not completed.
    pub pending_io: usize,
    /// An I/O operation has failed, and with it all tickets.
    pub failed: bool,
    /// The log was opened since its last group commit.
    pub opened: bool,
    /// The log's directory is about to be removed.
    pub deletes: bool,
    /// Bytes of the log's ranges.
    pub bytes: u64,
    /// The journal must record the log's file changes before the tickets resolve. This never becomes false again: the
    /// journal may already have entries that the changes revoke.
    pub must_record: bool,
    /// The journal's write that the log waits for also records its flushed offset.
    pub records_flushed: bool,
}

impl LogCommit {
    pub fn new(log: Arc<str>, submissions: Vec<Submission>) -> LogCommit {
        let mut commit = LogCommit {
            log,
            operations: Vec::new(),
            files: Vec::new(),
            replies: Vec::new(),
            pending_io: 0,
            failed: false,
            opened: false,
            deletes: false,
            bytes: 0,
            must_record: false,
            records_flushed: false,
        };
        for submission in submissions {
            match submission {
                Submission::Sync(request, reply) => {
                    let reached = request.ranges.last().map(|last| RecoveryPoint {
                        segment: last.segment,
                        position: last.position + last.len,
                        end: request.end,
                    });
                    for range in request.ranges {
                        commit.add_range(range);
                    }
                    if let Some(point) = reached {
                        commit.operations.push(Operation::Flushed(point));
                    }
                    commit.replies.push(Reply::Sync(reply, request.end));
                }
                Submission::FileChange(change, reply) => {
                    commit.operations.push(Operation::FileChange(change));
                    commit.replies.push(Reply::FileChange(reply));
                }
                Submission::Opened(flushed) => {
                    commit.opened = true;
                    commit.operations.push(Operation::Flushed(flushed));
                }
                Submission::Epochs(change, reply) => {
                    commit.operations.push(Operation::Epochs(change));
                    commit.replies.push(Reply::Epochs(reply));
                }
                Submission::Describe(reply) => commit.replies.push(Reply::Describe(reply)),
                Submission::Delete(reply) => {
                    commit.deletes = true;
                    commit.operations.push(Operation::Delete);
                    commit.replies.push(Reply::FileChange(reply));
                }
            }
        }
        commit
    }

    fn add_range(&mut self, range: DirtyRange) {
        let copyable = range.bytes.iter().map(|piece| piece.len() as u64).sum::<u64>() == range.len;
        match self.files.iter_mut().rfind(|file| file.segment == range.segment) {
            Some(DirtyFile { dirty, .. }) => {
                dirty.bytes += range.len;
                dirty.copyable &= copyable;
            }
            None => {
                let file = range.file.clone();
                let dirty = DirtyBytes { bytes: range.len, copyable };
                self.files.push(DirtyFile { segment: range.segment, file, dirty, is_copied: false });
            }
        }
        self.bytes += range.len;
        self.operations.push(Operation::Range(range));
    }

    /// Whether the journal gets any of the ranges.
    pub fn has_copies(&self) -> bool {
        self.files.iter().any(|file| file.is_copied)
    }

    /// Whether no file is synced in place.
    pub fn is_all_copied(&self) -> bool {
        self.files.iter().all(|file| file.is_copied)
    }

    /// Marks all files to be synced in place, since the journal cannot take their ranges now.
    pub fn sync_in_place(&mut self) {
        for file in &mut self.files {
            file.is_copied = false;
        }
    }

    /// The changes of the log's files.
    pub fn file_changes(&self) -> impl Iterator<Item = &FileChange> {
        self.operations.iter().filter_map(|operation| match operation {
            Operation::FileChange(change) => Some(change),
            _ => None,
        })
    }

    /// The log's recovery point after this group commit, given the one before.
    pub fn flushed_after(&self, flushed: Option<RecoveryPoint>) -> Option<RecoveryPoint> {
        self.operations.iter().fold(flushed, |flushed, operation| match operation {
            Operation::Flushed(reached) => Some(*reached),
            Operation::FileChange(change) => match truncated_to(change) {
                Some(end) => flushed.map(|flushed| flushed.min(end)),
                None => flushed,
            },
            Operation::Delete => None,
            Operation::Range(_) | Operation::Epochs(_) => flushed,
        })
    }

    /// The journal's entries for this log: the ranges of the copied files; the file changes, if the journal must
    /// record them or they revoke a part of these ranges; and the flushed offset, if all ranges are copied.
    pub fn add_entries(&self, entries: &mut Vec<Entry>) {
        let all_copied = self.is_all_copied();
        let must_record = self.must_record || self.has_copies();
        let copied = |segment| self.files.iter().any(|file| file.segment == segment && file.is_copied);
        let mut push = |change| entries.push(Entry { log: self.log.clone(), change });
        for operation in &self.operations {
            match operation {
                Operation::Range(DirtyRange { segment, position, bytes, .. }) if copied(*segment) => {
                    push(Change::Range { segment: *segment, position: *position, bytes: bytes.clone() });
                }
                Operation::Flushed(flushed) if all_copied => push(Change::Flushed(*flushed)),
                Operation::FileChange(change) if must_record => push(Change::File(*change)),
                Operation::Epochs(change) => push(Change::Epochs(*change)),
                Operation::Delete if must_record => push(Change::LogDeleted),
                _ => {}
            }
        }
    }

    /// Whether the log has changed its epochs, which only the journal records.
    pub fn has_epochs(&self) -> bool {
        self.epoch_changes() > 0
    }

    /// The number of changes of the log's epochs.
    pub fn epoch_changes(&self) -> usize {
        self.operations.iter().filter(|operation| matches!(operation, Operation::Epochs(_))).count()
    }

    /// The journal does not record the changes of the log's epochs: the log must write their checkpoint file.
    pub fn decline_epochs(&mut self) {
        self.operations.retain(|operation| !matches!(operation, Operation::Epochs(_)));
        for reply in self.replies.extract_if(.., |reply| matches!(reply, Reply::Epochs(_))) {
            if let Reply::Epochs(reply) = reply {
                // A caller that dropped its ticket does not care.
                let _ = reply.send(Ok(false));
            }
        }
    }

    /// Everything is durable: resolves all tickets, in order. `state` is the log's state now.
    pub fn resolve(self, state: Option<&LogState>) {
        for reply in self.replies {
            // A caller that dropped its ticket does not care.
            let _ = match reply {
                Reply::Sync(reply, end) => reply.send(Ok(end)).is_ok(),
                Reply::FileChange(reply) => reply.send(Ok(())).is_ok(),
                Reply::Epochs(reply) => reply.send(Ok(true)).is_ok(),
                Reply::Describe(reply) => reply.send(state.cloned().unwrap_or_default()).is_ok(),
            };
        }
    }

    /// A write or sync has failed: fails all tickets.
    pub fn fail(&mut self, error: &SyncError) {
        self.failed = true;
        for reply in self.replies.drain(..) {
            let _ = match reply {
                Reply::Sync(reply, _) => reply.send(Err(error.clone())).is_ok(),
                Reply::FileChange(reply) => reply.send(Err(error.clone())).is_ok(),
                Reply::Epochs(reply) => reply.send(Err(error.clone())).is_ok(),
                // The closed channel tells the caller.
                Reply::Describe(_) => true,
            };
        }
    }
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
