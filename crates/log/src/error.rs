//! The errors of a partition's log, with variants that its owner can act on.

use std::io;
use std::sync::Arc;

pub(crate) use norn_env::disk::is_full;
use norn_protocol::types::{Offset, TopicId};

use crate::durability::SyncError;
use crate::segment::recovery_scan::CorruptRange;

/// Why an operation on a log was rejected or failed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// An earlier write or sync of this log failed. What its files contain above the flushed offset is unknown, so
    /// nothing is appended until the log is opened, and thus recovered, again.
    #[error("log is offline: {reason}")]
    Offline { reason: Arc<str> },
    /// An operation on a file or directory failed. If it was to change the log, the log is offline now.
    #[error("{operation} {path}: {source}")]
    Io { operation: &'static str, path: String, source: io::Error },
    /// The directory holds a partition of a deleted topic with the same name.
    #[error("directory {path} belongs to topic id {found}, not {expected}")]
    OtherTopic { path: String, found: TopicId, expected: TopicId },
    /// The directory holds a log without a valid `partition.metadata`; see [`crate::dir::LogDir::identify`].
    #[error(
        "the topic of the log in directory {path} is unknown, since its partition.metadata is missing or corrupt"
    )]
    Unidentified { path: String },
    /// The log has lost durable records, and cannot be repaired in place; see [`crate::dir::LogDir::discard_lost`].
    #[error("{path} has lost records: {what}")]
    RecordsLost { path: String, what: &'static str },
    /// The offset lies below the log start offset or beyond the log end offset.
    #[error("offset {offset} is outside of the log, {start} to {end}")]
    OutOfRange { offset: Offset, start: Offset, end: Offset },
    /// The log cannot be truncated, because compaction may have removed earlier records in favour of those from the offset on. It
    /// can be reset.
    #[error("cannot truncate at offset {offset}, since the log is compacted up to {reach}")]
    Cleaned { offset: Offset, reach: Offset },
}

impl LogError {
    pub(crate) fn io(operation: &'static str, path: impl Into<String>) -> impl FnOnce(io::Error) -> LogError {
        let path = path.into();
        move |source| LogError::Io { operation, path, source }
    }

    /// Returns whether the operation failed because the disk is full.
    pub fn is_full(&self) -> bool {
        matches!(self, LogError::Io { source, .. } if is_full(source))
    }

    /// Returns whether the operation failed because the file system is read-only, as many become after an I/O error.
    pub fn is_read_only(&self) -> bool {
        matches!(self, LogError::Io { source, .. } if source.kind() == io::ErrorKind::ReadOnlyFilesystem)
    }

    /// Returns whether the file system treats the log's name as another log's name.
    pub fn is_name_taken(&self) -> bool {
        let LogError::Io { source, .. } = self else { return false };
        source.get_ref().is_some_and(|cause| cause.is::<NameTaken>())
    }
}

/// The cause of an error for which [`LogError::is_name_taken`] holds.
#[derive(Debug, thiserror::Error)]
#[error(
    "the file system confuses this name with that of another topic's directory, probably because it ignores case. Delete one of the \
     two topics, or put log.dirs on a file system that distinguishes their names"
)]
pub(crate) struct NameTaken;

impl From<SyncError> for LogError {
    fn from(error: SyncError) -> LogError {
        if error.is_full {
            return LogError::io("change", "the log")(io::Error::new(io::ErrorKind::StorageFull, error));
        }
        LogError::Offline { reason: error.reason }
    }
}

/// Why records cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset lies below the log start offset or beyond the log end offset.
    #[error("offset {offset} is outside of the log, {start} to {end}")]
    OutOfRange { offset: Offset, start: Offset, end: Offset },
    /// The bytes on disk are not those that were written. Offsets from `first` up to `next` are lost on this disk;
    /// all others remain readable.
    #[error("{file} is corrupt at byte {position}: offsets {first} up to {next} cannot be read")]
    Corrupt { file: String, position: u64, first: Offset, next: Offset },
    /// The log was truncated after the reader got its view, so the same positions may now hold different data. The file of a
    /// range to send also fails with this error if its bytes have changed for another reason.
    #[error("the log was truncated or changed while it was read")]
    Truncated,
    /// The disk failed to read.
    #[error("read {path}: {source}")]
    Io { path: String, source: io::Error },
}

impl From<CorruptRange> for ReadError {
    fn from(range: CorruptRange) -> ReadError {
        let CorruptRange { file, position, end: _, first, next } = range;
        ReadError::Corrupt { file, position, first, next }
    }
}

impl ReadError {
    /// Converts the error of a read from `path`. The file of a range to send may also report that its bytes have changed.
    pub fn io(path: &str) -> impl FnOnce(io::Error) -> ReadError {
        move |error| error.downcast().unwrap_or_else(|source| ReadError::Io { path: path.to_owned(), source })
    }
}

/// Turns a missing file into `None`, and keeps other errors.
pub(crate) fn none_if_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exceeded_quota_counts_as_a_full_disk() {
        let failed = |kind: io::ErrorKind| LogError::io("write", "t-0")(kind.into());
        assert!(failed(io::ErrorKind::StorageFull).is_full());
        assert!(failed(io::ErrorKind::QuotaExceeded).is_full());
        assert!(!failed(io::ErrorKind::ReadOnlyFilesystem).is_full());
    }
}
