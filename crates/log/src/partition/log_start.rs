//! Raises the log start offset, on a DeleteRecords request or for retention, and removes the segments before it.

use std::sync::Arc;

use norn_protocol::types::Offset;

use super::{PartitionLog, START_FILE};
use crate::checkpoint_file;
use crate::durability::FileChange;
use crate::error::{self, LogError};
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX};

impl PartitionLog {
    /// Raises the log start offset to `offset`, at most to the log end offset, and removes the segments that lie
    /// completely before it (DeleteRecords, KIP-107). Durable when it returns. Returns the log start offset.
    pub async fn delete_before(&mut self, offset: Offset) -> Result<Offset, LogError> {
        if offset > self.end {
            return Err(LogError::OutOfRange { offset, start: self.start, end: self.end });
        }
        if offset <= self.start {
            return Ok(self.start);
        }
        self.begin_operation()?;
        self.save_start(offset).await?;
        norn_env::sometimes!("log start saved, before segments go");
        self.start = offset;
        Arc::make_mut(&mut self.epochs).truncate_from_start(offset);
        let count = self.segments.iter().skip(1).take_while(|next| next.base() <= offset).count();
        self.remove_first_segments(count).await?;
        self.in_operation = false;
        Ok(self.start)
    }

    /// The first offset that the segments still have. The log starts there again if the checkpoint of its start is lost.
    pub fn first_stored(&self) -> Offset {
        self.segments[0].base()
    }

    /// Writes the log start offset to its checkpoint file, durably.
    pub(super) async fn save_start(&self, start: Offset) -> Result<(), LogError> {
        self.write_start(start).await.map_err(|e| self.failed("write the start of", &self.dir, e))
    }

    /// As [`PartitionLog::save_start`], for a start that does not fall. On a full disk it overwrites the file in place, and returns
    /// false if that is impossible too.
    pub(super) async fn try_save_start(&self, start: Offset) -> Result<bool, LogError> {
        let written = match self.write_start(start).await {
            Err(e) if error::is_full(&e) => {
                checkpoint_file::overwrite(&self.disk, &self.dir, START_FILE, &encode_start(start)).await
            }
            written => written,
        };
        match written {
            Ok(()) => Ok(true),
            Err(e) if error::is_full(&e) || e.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(e) => Err(self.failed("write the start of", &self.dir, e)),
        }
    }

    async fn write_start(&self, start: Offset) -> std::io::Result<()> {
        checkpoint_file::write(&self.disk, &self.dir, START_FILE, &encode_start(start)).await
    }

    /// Removes the first `count` segments, but never the active one. Readers that have them open can continue to read.
    pub(super) async fn remove_first_segments(&mut self, count: usize) -> Result<(), LogError> {
        assert!(count < self.segments.len(), "the active segment of {} stays", self.id);
        if count == 0 {
            return Ok(());
        }
        let segments = self.segments.clone();
        let (removed, kept) = segments.split_at(count);
        // After a power loss some removed segments may reappear. The persisted log start offset tells recovery to delete
        // them again. If a full disk prevents that, each removal is synced before the next, oldest first. The next start
        // then takes the segments for lost, until another replica shows that they were deleted.
        let is_saved = self.start >= kept[0].base() || self.try_save_start(kept[0].base()).await?;
        self.segments = kept.into();
        self.start = self.start.max(kept[0].base());
        Arc::make_mut(&mut self.epochs).truncate_from_start(self.start);
        for segment in removed {
            norn_env::sometimes!("oldest segment is removed");
            self.dirty.remove(segment.base());
            for suffix in [INDEX_SUFFIX, LOG_SUFFIX] {
                self.remove_file(&segment.name().path(&self.dir, suffix)).await?;
                if !is_saved {
                    self.disk.sync_dir(&self.dir).await.map_err(|e| self.failed("sync", &self.dir, e))?;
                }
            }
        }
        self.disk.sync_dir(&self.dir).await.map_err(|e| self.failed("sync", &self.dir, e))?;
        // One group commit records them all, since appends wait meanwhile.
        let deleted =
            removed.iter().map(|it| self.record_file_change(FileChange::Deleted { segment: it.base() }));
        futures::future::join_all(Vec::from_iter(deleted)).await.into_iter().collect()
    }

    /// Removes a file, which may be missing.
    pub(super) async fn remove_file(&self, path: &str) -> Result<(), LogError> {
        error::none_if_missing(self.disk.remove(path).await).map_err(|e| self.failed("remove", path, e))?;
        Ok(())
    }
}

/// The content of the checkpoint file. All have the same length, so that one can overwrite another.
fn encode_start(start: Offset) -> Vec<u8> {
    format!("{:020}", start.0).into_bytes()
}
