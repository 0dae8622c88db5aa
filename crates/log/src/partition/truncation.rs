//! Removes records from a log: at its end, where they differ from the leader's; at its start, for retention or on a DeleteRecords
//! request; or all of them.
//!
//! A removal changes several files, and a crash can interrupt it at any step. Each kind of removal therefore
//! makes its intent durable first, so that recovery can tell a removal from a loss of records.
//!
//! At the end of the log, the journal may still contain the removed records, and a replay would write them
//! back. `truncate_files` records `Truncating` in the journal before it changes a file, so a replay repeats
//! the truncation. It records `Truncated` once the files are synced. From then on a replay does not truncate
//! the file, which would destroy the records that were appended afterwards.
//!
//! At the start of the log, the new log start offset is saved before any segment is deleted. The files are then
//! removed in the background (`removal`), or else by recovery. A full disk may have no space for that offset,
//! and `detach_first_segments` describes the fallback.

use std::sync::Arc;

use norn_protocol::types::Offset;

use super::batch_search::{BatchEnd, batch_end_before, first_timestamp};
use super::{Deleted, PartitionLog, log_start, removal, retention};
use crate::cleaning::checkpoint::CleanerCheckpoint;
use crate::durability::FileChange;
use crate::error::LogError;
use crate::segment::writer::Writer;
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, Segment, path};

impl PartitionLog {
    /// Removes all records from `offset` on, and the whole batch that contains it. Epochs that start at the new end or
    /// later are removed, even if no record is (KAFKA-10706). Durable when it returns: no replay of the journal restores
    /// the removed records.
    ///
    /// Returns the new end, which pending flush futures do not exceed either. If the log start offset was in the removed batch,
    /// it becomes the new end too. Fails, and changes nothing, below the [reach](CleanerCheckpoint::reach) of the cleaner.
    pub async fn truncate_to(&mut self, offset: Offset) -> Result<Offset, LogError> {
        if offset < self.start {
            return Err(LogError::OutOfRange { offset, start: self.start, end: self.end });
        }
        if offset < self.cleaning().reach {
            return Err(LogError::Cleaned { offset, reach: self.cleaning().reach });
        }
        self.begin_operation()?;
        self.remove_from(offset).await?;
        if self.end < self.start {
            log_start::save(&mut self.files, self.end).await?;
            self.start = self.end;
        }
        self.in_operation = false;
        Ok(self.end)
    }

    /// Removes records and epochs. The log start offset stays, even if it lies above the new end.
    async fn remove_from(&mut self, offset: Offset) -> Result<(), LogError> {
        if offset < self.end {
            self.truncate_segments(offset).await?;
        }
        self.epochs.truncate_from_end(&self.files, offset.min(self.end)).await?;
        self.high_watermark = self.high_watermark.min(self.end);
        Ok(())
    }

    /// Removes all records, so that the next record gets offset `start`, wherever the log ended before. This resets a replica
    /// that cannot continue from its leader's log. The change is durable when this returns.
    ///
    /// After a crash during this call, the log begins at either its old or its new start offset. A log that had reached `start`
    /// still reaches it, because its replica may be eligible as leader, and must not assign committed offsets to other records.
    pub async fn restart(&mut self, start: Offset) -> Result<(), LogError> {
        self.begin_operation()?;
        // An earlier start offset would make deleted segments part of the log again.
        self.finish_removals().await?;
        if *self.cleaning() != CleanerCheckpoint::default() {
            Box::pin(self.restart_cleaned(start)).await?;
            self.in_operation = false;
            return Ok(());
        }
        if self.start < start && start <= self.end {
            self.empty_at(start).await?;
        }

        let base = self.segments[0].base();
        self.remove_from(base).await?;
        self.snapshots.clear(&self.files).await?;
        // The saved log start offset must never lie before the first segment, or recovery would report a loss.
        if start > base || (start == base && start != self.start) {
            log_start::save(&mut self.files, start).await?;
        }
        self.start = start;

        if start != base {
            norn_env::sometimes!("log begins anew at its leader's start");
            self.writer.seal().await;
            self.end = start;
            self.flushed_offset = start;
            self.truncations.ended_at(start);
            self.begin_segment(start, vec![]).await?;
            self.dirty.remove(base);
            self.files.remove_file(&path(&self.files.dir, base, LOG_SUFFIX)).await?;
            self.files.remove_file(&path(&self.files.dir, base, INDEX_SUFFIX)).await?;
            self.files.sync_dir().await?;
            self.files.record_file_change(FileChange::Deleted { segment: base }).await?;
        }
        if start < base {
            log_start::save(&mut self.files, start).await?;
        }

        self.recent.clear();
        self.high_watermark = start;
        self.in_operation = false;
        Ok(())
    }

    /// Removes the records from `start` on, and then all before it in one step: the saved log start offset. So the log never ends
    /// before `start`, and never begins there with records or producers that the leader may lack.
    async fn empty_at(&mut self, start: Offset) -> Result<(), LogError> {
        self.remove_from(start).await?;
        if self.end < start {
            // A batch had records on both sides, so this log differed from the leader's before `start`.
            return Ok(());
        }
        norn_env::sometimes!("log is emptied where it begins anew");
        self.snapshots.clear(&self.files).await?;
        if self.writer.segment().base() < start {
            self.roll_segment().await?;
        }

        // Only the checkpoint removes all records in one step. A marker does not, so a restart fails on a full disk instead.
        let saved = log_start::raise(&mut self.files, start).await;
        if saved.as_ref().is_err_and(LogError::is_full) {
            norn_env::sometimes!("rare: restart of a log finds no space for its start");
        }
        saved?;
        self.start = start;
        self.remove_first_segments(self.segments.len() - 1).await
    }

    async fn truncate_segments(&mut self, offset: Offset) -> Result<(), LogError> {
        let kept = self.segments.partition_point(|s| s.base() <= offset).max(1);
        let segment = self.segments[kept - 1].clone();
        let BatchEnd { position, offset: valid_end, max_ts, corrupt_until } =
            batch_end_before(&segment, offset).await?;
        // Corrupt records before `offset` may be committed. They stay, until a repair replaces them.
        let (len, end) = corrupt_until.map_or((position, valid_end), |len| (len, offset));
        if corrupt_until == Some(position) {
            norn_env::sometimes!("rare: truncation ends within missing records");
        }
        self.truncations.begin();
        self.truncate_files(&segment, kept, len, end).await?;
        tracing::debug!(log = %self.id(), from = self.end.0, to = end.0, "log truncated");

        segment.truncate(len, end, max_ts);
        self.dirty.truncate(segment.base(), len);
        self.recent.truncate(end);
        self.end = end;
        self.flushed_offset = self.flushed_offset.min(end);
        self.truncations.ended_at(end);
        let first_ts = first_timestamp(&segment).await;
        let first_ts = first_ts.map_err(|e| self.files.failed("read", segment.file().path(), e))?;
        self.writer = Writer::resume(segment, &self.files.disk, first_ts, 0, 0);
        self.segments = self.segments[..kept].into();
        // The base of the next segment says where the corrupt records end.
        match corrupt_until {
            // A sealed index would hide the missing records from the next startup.
            Some(until) if until == position => self.begin_segment(end, self.segments.to_vec()).await,
            Some(_) => self.roll_segment().await,
            None => Ok(()),
        }
    }

    /// Truncates the segment's file to `len` bytes, and removes the segments after it, of which `kept` is the first.
    async fn truncate_files(
        &mut self,
        segment: &Segment,
        kept: usize,
        len: u64,
        end: Offset,
    ) -> Result<(), LogError> {
        let base = segment.base();
        // A full disk must not stop a truncation that is recorded. The log would open again, and a replay would truncate it later.
        self.write_tails().await?;
        // Recorded first: if the process dies from here on, the flushed offset is `end` at most.
        self.files.record_file_change(FileChange::Truncating { segment: base, len, end }).await?;
        norn_env::sometimes!("truncation recorded, before the files change");
        for later in self.segments[kept..].iter().rev() {
            self.files.remove_file(&path(&self.files.dir, later.base(), LOG_SUFFIX)).await?;
            self.files.remove_file(&path(&self.files.dir, later.base(), INDEX_SUFFIX)).await?;
        }
        self.files.remove_file(&path(&self.files.dir, base, INDEX_SUFFIX)).await?;
        self.snapshots.remove(&self.files, |at| at > end).await?;

        let file = segment.file();
        file.truncate(len).await.map_err(|e| self.files.failed("truncate", file.path(), e))?;
        file.sync_data().await.map_err(|e| self.files.failed("sync", file.path(), e))?;
        self.files.sync_dir().await?;
        self.files.record_file_change(FileChange::Truncated { segment: base, len, end }).await
    }

    /// Raises the log start offset to `offset`, at most to the log end offset, and removes the segments that lie
    /// completely before it (DeleteRecords, KIP-107). Returns the log start offset, which is durable. The files may
    /// be removed later.
    ///
    /// If a full disk has no checkpoint to overwrite, the segments are removed first. The call fails if that frees no space
    /// for the checkpoint yet, and the segments stay removed.
    pub async fn delete_before(&mut self, offset: Offset) -> Result<Offset, LogError> {
        if offset > self.end {
            return Err(LogError::OutOfRange { offset, start: self.start, end: self.end });
        }
        if offset <= self.start {
            return Ok(self.start);
        }
        self.begin_operation()?;
        log_start::try_save(&mut self.files, offset).await?;
        if self.files.has_unsaved_start {
            // A marker does not delete the records before `offset` in the first remaining segment. Only the checkpoint does.
            self.remove_segments_before(offset).await?;
            if self.start < offset {
                log_start::raise(&mut self.files, offset).await?;
            }
        }
        norn_env::sometimes!("log start saved, before segments go");
        self.start = offset;
        self.epochs.truncate_from_start(offset);

        self.remove_segments_before(offset).await?;
        self.in_operation = false;
        Ok(self.start)
    }

    /// Returns whether a producer snapshot covers all records before `offset`.
    pub fn has_snapshot_from(&self, offset: Offset) -> bool {
        self.snapshots.latest() >= Some(offset)
    }

    /// Removes the oldest segments that the configuration no longer retains, but no records at or above `limit`, the
    /// high watermark. If all segments expire, the log continues in a new, empty one. If the disk is too full to create that,
    /// the active segment stays until a later run. `now_ms` is the wall clock.
    ///
    /// Also unloads indexes that no reader has used since the last run.
    pub async fn retain(&mut self, now_ms: i64, limit: Offset) -> Result<Deleted, LogError> {
        self.begin_operation()?;
        log_start::retry_save(&mut self.files, self.start).await?;
        let (mut count, mut bytes) = retention::expired(&self.view(), &self.config, now_ms, limit);
        if count == self.segments.len() {
            norn_env::sometimes!("all segments expired");
            if !self.roll_unless_full().await? {
                count -= 1;
                bytes -= self.writer.segment().size();
            }
        } else if retention::is_oversized(self.writer.segment(), &self.config) {
            self.roll_unless_full().await?;
        }
        self.delete_first_segments(count).await?;
        self.unload_idle_indexes();
        self.in_operation = false;
        Ok(Deleted { segments: count, bytes, start: self.start })
    }

    /// Returns whether [`PartitionLog::retain`] would remove or roll a segment, or save the log start offset. If not, this call has
    /// already done the rest of its work without blocking.
    pub fn check_retention(&mut self, now_ms: i64, limit: Offset) -> Result<bool, LogError> {
        self.begin_operation()?;
        let (count, _) = retention::expired(&self.view(), &self.config, now_ms, limit);
        if count == 0 {
            self.unload_idle_indexes();
        }
        self.in_operation = false;
        let is_oversized = retention::is_oversized(self.writer.segment(), &self.config);
        Ok(count > 0 || is_oversized || self.files.has_unsaved_start)
    }

    fn unload_idle_indexes(&self) {
        let closed = self.segments.len() - 1;
        for segment in &self.segments[..closed] {
            segment.unload_idle_index();
        }
    }

    /// The first offset that the segments still have. The log starts there again if the checkpoint of its start is lost.
    pub fn first_stored(&self) -> Offset {
        self.segments[0].base()
    }

    /// Deletes the segments that lie completely before `offset`. If the disk is too full for a roll, the active segment stays
    /// until a later run of retention.
    async fn remove_segments_before(&mut self, offset: Offset) -> Result<(), LogError> {
        let active = self.writer.segment();
        let is_emptied = offset == self.end && active.base() < offset;
        if is_emptied || retention::has_deleted_bytes(active, offset) {
            self.roll_unless_full().await?;
        }
        let count = self.segments[1..].partition_point(|next| next.base() <= offset);
        self.delete_first_segments(count).await
    }

    /// Deletes the first `count` segments, and leaves their files to the remover. Readers that have them open can continue to read.
    async fn delete_first_segments(&mut self, count: usize) -> Result<(), LogError> {
        if count == 0 {
            return Ok(());
        }
        let segments = self.detach_first_segments(count).await?;
        if self.files.has_unsaved_start {
            return self.remove_detached(segments).await;
        }
        self.remover.add(&self.files, segments);
        Ok(())
    }

    /// Like [`PartitionLog::delete_first_segments`], but the files are durably removed when this returns.
    pub(super) async fn remove_first_segments(&mut self, count: usize) -> Result<(), LogError> {
        if count == 0 {
            return Ok(());
        }
        let segments = self.detach_first_segments(count).await?;
        self.remove_detached(segments).await
    }

    /// Takes the first `count` segments out of the log, but never the active one, and saves the log start offset after them.
    ///
    /// That offset tells recovery to delete the segments that it still finds. If a full disk prevents saving it, a marker tells
    /// recovery that the missing segments were not lost. The offset is then saved once there is space.
    async fn detach_first_segments(&mut self, count: usize) -> Result<Vec<Arc<Segment>>, LogError> {
        assert!(count < self.segments.len(), "the active segment of {} stays", self.id());
        let first_kept = self.segments[count].base();
        if self.start < first_kept {
            log_start::try_save(&mut self.files, first_kept).await?;
        }
        // The flushed offset must not pass unsynced records while their file exists.
        if self.dirty.ranges().iter().any(|range| range.segment < first_kept) {
            self.sync_in_background();
        }

        let detached = self.segments[..count].to_vec();
        self.segments = self.segments[count..].into();
        self.start = self.start.max(first_kept);
        self.epochs.truncate_from_start(self.start);
        Ok(detached)
    }

    /// Removes the files of detached segments now, after those of all older segments.
    async fn remove_detached(&mut self, segments: Vec<Arc<Segment>>) -> Result<(), LogError> {
        self.finish_removals().await?;
        let bases = removal::remove_files(&self.files, segments).await?;
        log_start::retry_save(&mut self.files, self.start).await?;
        removal::record_removed(&self.files, bases).await
    }

    /// Waits until the files of all deleted segments are durably removed.
    pub async fn finish_removals(&mut self) -> Result<(), LogError> {
        self.remover.finish(&self.files).await
    }

    /// Leaves the remaining files of deleted segments to recovery. The owner awaits this or [`PartitionLog::finish_removals`] before
    /// it drops the log, because a removal in progress could delete a file of the next log with this name.
    pub async fn stop_removals(&mut self) {
        self.remover.stop().await;
    }

    /// Begins a new segment if the last one must not be continued: it has lost durable records at its end, or the
    /// whole log lies before the log start offset.
    pub(super) async fn begin_after_loss(&mut self, lost_tail: bool) -> Result<(), LogError> {
        let is_before_start = self.end < self.start;
        if !lost_tail && !is_before_start {
            return Ok(());
        }
        let old = self.segments.len();
        self.end = self.end.max(self.start);
        self.flushed_offset = self.end;
        // The old segment gets no seal, which would hide its loss from the next startup.
        self.begin_segment(self.end, self.segments.to_vec()).await?;
        if is_before_start {
            self.remove_first_segments(old).await?;
        }
        Ok(())
    }
}
