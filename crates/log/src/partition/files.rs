//! Access to the files of one log: its directory, and the journal that records their changes. The first failure of a change takes
//! the log offline.

use std::io;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use norn_env::budget::Budget;
use norn_env::disk::Disk;
use norn_protocol::types::Offset;

use super::open::OpenLog;
use crate::config::FlushMode;
use crate::durability::{DeferredWrite, FileChange, GroupCommitHandle, LogKey, SyncError};
use crate::error::{LogError, is_full, none_if_missing};
use crate::log_id::LogId;
use crate::observation::LogObservation;
use crate::segment::Segment;

/// The reason why a log is offline, once set. The log shares it with its flush futures.
#[derive(Clone, Default)]
pub(super) struct Fault(Arc<OnceLock<SyncError>>);

impl Fault {
    pub fn get(&self) -> Option<SyncError> {
        self.0.get().cloned()
    }

    /// Fails if the log is offline.
    pub fn check(&self) -> Result<(), LogError> {
        self.get().map_or(Ok(()), |error| Err(error.into()))
    }

    /// Takes the log offline. Returns the first error, which stays.
    pub fn set(&self, error: SyncError) -> SyncError {
        self.0.get_or_init(|| error).clone()
    }
}

/// Where a log is stored. Its components borrow this to write their files.
#[derive(Clone)]
pub(super) struct LogFiles {
    pub id: LogId,
    /// The log's key in its disk's group commits.
    pub key: LogKey,
    pub disk: Disk,
    /// The log's directory, below the disk's root.
    pub dir: Arc<str>,
    pub group_commit: GroupCommitHandle,
    /// See [`OpenLog::removals`].
    pub removals: Budget,
    pub fault: Fault,
    /// Whether the checkpoint of the log start offset may be missing or outdated, because the disk was full.
    pub has_unsaved_start: bool,
    /// The offsets of the marker files that stand in for that checkpoint.
    pub start_markers: Vec<Offset>,
}

impl LogFiles {
    pub fn new(open: &OpenLog) -> LogFiles {
        LogFiles {
            id: open.id.clone(),
            key: open.key,
            disk: open.disk.clone(),
            dir: open.dir.clone(),
            group_commit: open.group_commit.clone(),
            removals: open.removals.clone(),
            fault: Fault::default(),
            has_unsaved_start: false,
            start_markers: Vec::new(),
        }
    }

    /// Takes the log offline.
    pub fn failed(&self, operation: &'static str, path: &str, source: io::Error) -> LogError {
        let reason = format!("{operation} {path}: {source}").into();
        self.fault.set(SyncError { reason, is_full: is_full(&source) });
        LogError::Io { operation, path: path.to_owned(), source }
    }

    /// Takes the log offline, unless the operation found the disk full and has changed nothing.
    pub fn failed_unless_full(&self, operation: &'static str, path: &str, source: io::Error) -> LogError {
        if is_full(&source) {
            LogError::io(operation, path)(source)
        } else {
            self.failed(operation, path, source)
        }
    }

    /// Adds `pieces` to a segment's file at its end, which is `position`. Returns the tail's copy of them, if their write was deferred.
    pub async fn append(
        &self,
        segment: &Segment,
        position: u64,
        pieces: &[Bytes],
        flush: FlushMode,
    ) -> Result<Option<Bytes>, LogError> {
        let file = segment.file();
        let failed = |error| self.failed("write", file.path(), error);
        // With `async`, an append must survive a kill without a group commit.
        if flush == FlushMode::Sync {
            if self.group_commit.claim_early_sync(pieces.iter().map(|piece| piece.len() as u64).sum()) {
                Box::pin(file.write_and_begin_sync(position, pieces.to_vec())).await.map_err(failed)?;
                return Ok(None);
            }
            let deferred = self.group_commit.defer_write(&self.dir, segment.base(), file, position, pieces);
            if let Some(DeferredWrite { bytes, is_tail_due }) = deferred {
                norn_env::sometimes!("append deferred, before its tail is written");
                if is_tail_due {
                    file.write_tail().await.map_err(failed)?;
                }
                return Ok(Some(bytes));
            }
        }
        Box::pin(file.write_with_others(position, pieces.to_vec())).await.map_err(failed)?;
        Ok(None)
    }

    pub async fn sync_dir(&self) -> Result<(), LogError> {
        self.disk.sync_dir(&self.dir).await.map_err(|e| self.failed("sync", &self.dir, e))
    }

    /// Removes a file, which may be missing.
    pub async fn remove_file(&self, path: &str) -> Result<(), LogError> {
        none_if_missing(self.disk.remove(path).await).map_err(|e| self.failed("remove", path, e))?;
        Ok(())
    }

    /// Records the creation, truncation or removal of a segment in the journal, durably.
    pub async fn record_file_change(&self, change: FileChange) -> Result<(), LogError> {
        norn_env::observe!(LogObservation::Changes(change).for_log(&self.id));
        self.group_commit.change_file(self.key, change).await.map_err(|error| {
            self.fault.set(error.clone());
            LogError::from(error)
        })
    }
}
