//! Detects data that a log lost while no process had it open: files that were removed, truncated or replaced by older copies.
//!
//! The evidence is what the journal has recorded of the log, and the checkpoint or markers of its start. A loss is one of two kinds:
//!
//! - The leader epochs still describe the whole log. The missing records then count as corrupt, and are repaired in place.
//! - The leader epochs no longer describe it. The log cannot be compared with its leader's, and is not opened:
//!   [`LogError::RecordsLost`].
//!
//! Recovery keeps the evidence of both kinds, so the next startup finds the loss again if this one ends early.
//!
//! The detection has these limits:
//!
//! - Overwritten bytes are found when they are read, not at startup.
//! - A flipped bit in the leader epoch of the last batch of a segment or epoch can look like an older copy,
//!   and is handled as one.
//! - The journal records the end of a log up to 20 ms late. After a kill, a truncation of only those last
//!   records looks like an unfinished write. They are lost if this replica is elected before it has copied
//!   them again.
//! - If the checkpoint of the log start is missing or old, deleted records can become readable again. That
//!   happens only if this replica is elected before it has followed another leader.
//! - A full file system may refuse both that checkpoint and a marker. After a crash before either is written,
//!   deleted segments count as lost, until another replica shows that they were deleted.

use std::io;

use norn_env::disk::{DirEntry, Open};
use norn_protocol::types::Offset;

use super::epoch_recovery::last_batch_before;
use super::open::{LastShutdown, OpenLog, Stored};
use super::segment_recovery::RecoveredSegment;
use crate::config::FlushMode;
use crate::epoch_cache::EpochCache;
use crate::error::LogError;
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, OFFSETS_MAX, SegmentName, path};
use crate::unverified;

impl OpenLog {
    /// The offset up to which the journal knows that records were durable.
    fn recorded_end(&self) -> Offset {
        match self.last_shutdown {
            LastShutdown::Clean(end) => end.unwrap_or(Offset::ZERO),
            LastShutdown::Unclean { flushed } => flushed,
        }
    }

    pub(super) fn lost(&self, what: &'static str) -> LogError {
        LogError::RecordsLost { path: format!("{}/{}", self.disk.root().display(), self.dir), what }
    }

    /// Fails if a log that is about to be created has had records. `entries` are the files in its directory.
    pub(super) fn check_is_new(&self, entries: &[DirEntry]) -> Result<(), LogError> {
        // A process may have been killed when the journal had recorded only the epoch of the log's first records.
        let may_have_unflushed = self.config.flush == FlushMode::Async
            && matches!(self.last_shutdown, LastShutdown::Unclean { .. })
            && !self.epochs.is_empty()
            && !entries.iter().any(|entry| entry.name.ends_with(LOG_SUFFIX));
        if self.recorded_end().max(self.written) > Offset::ZERO || may_have_unflushed {
            Err(self.lost("its directory was removed or emptied"))
        } else {
            Ok(())
        }
    }

    /// Fails if the log is an [`unverified`] replica. `entries` are the files in its directory.
    pub(super) async fn check_is_verified(&self, entries: &[DirEntry]) -> Result<(), LogError> {
        if !entries.iter().any(|entry| entry.name == unverified::FILE) {
            return Ok(());
        }
        if self.is_replicated {
            return Err(self.lost(
                "its newest records come from a corrupt journal and may be outdated, as its file unverified-replay explains",
            ));
        }
        unverified::unmark(&self.disk, &self.dir)
            .await
            .map_err(LogError::io("remove a marker of", &*self.dir))
    }

    /// Inserts an empty segment at the log start offset if `files` begin later, so that the missing records count as corrupt.
    /// Otherwise the log would start later, as after a deletion, and if this replica became the leader, all replicas would delete
    /// those records.
    ///
    /// A log without other replicas cannot restore the records. Its start offset moves forward, unless a leftover index proves
    /// the loss.
    pub(super) async fn replace_first_segments(
        &mut self,
        entries: &[DirEntry],
        mut files: Vec<(Offset, u64)>,
        start: Offset,
    ) -> Result<Vec<(Offset, u64)>, LogError> {
        let first = files.first().map(|(base, _)| *base);
        if first.is_some_and(|first| first <= start) {
            return Ok(files);
        }

        let end = first.unwrap_or(self.recorded_end());
        let fits = end.0 - start.0 < OFFSETS_MAX;
        // The index of a deleted segment is removed before the segment.
        let has_index = entries
            .iter()
            .filter_map(|entry| SegmentName::parse_with(&entry.name, INDEX_SUFFIX))
            .any(|index| index.base < end);
        if self.is_replicated && !fits {
            return Err(
                self.lost("more of its first segments are missing than one placeholder segment can cover")
            );
        }
        if first.is_some() && !self.is_replicated && !(has_index && fits) {
            tracing::warn!(
                log = %self.id,
                "the log begins at offset {end}, and nothing records that the offsets from {start} on were deleted. If its \
                 first segments were removed by mistake, stop the broker and put them back"
            );
            return Ok(files);
        }

        let path = path(&self.dir, start, LOG_SUFFIX);
        if end > start && !has_index {
            norn_env::sometimes!("rare: first segment is lost with its index");
        }
        // A power loss during the creation may leave the metadata file without the segment, whose name is synced with it.
        if end > start {
            tracing::error!(
                code = "segment-missing",
                log = %self.id,
                "the first segment of the log is missing: {path} takes its place"
            );
        }
        self.disk.open_file(&path, Open::Create).await.map_err(LogError::io("create", path.as_str()))?;
        self.disk.sync_dir(&self.dir).await.map_err(LogError::io("sync", &*self.dir))?;
        if let LastShutdown::Unclean { flushed } = &mut self.last_shutdown {
            // Recovery must not treat the empty segment as a torn write, or it would remove the later segments.
            *flushed = end.max(*flushed);
        }
        files.insert(0, (start, 0));
        Ok(files)
    }

    /// Returns whether a replica has lost records that it had written but not synced. If so, they count as flushed from now on,
    /// so that a second recovery reports them. The first recovery has synced the remaining records.
    pub(super) fn expect_written(&mut self, segments: &[RecoveredSegment]) -> bool {
        let is_short = segments.last().is_some_and(|last| last.segment.next_offset() < self.written);
        if is_short && self.is_replicated {
            self.last_shutdown = LastShutdown::Unclean { flushed: self.written };
        }
        is_short && self.is_replicated
    }

    /// Compares the stored epochs of a replica with its records. Returns the epochs to go on with.
    pub(super) async fn check_epochs(
        &self,
        stored: Stored<EpochCache>,
        segments: &[RecoveredSegment],
        start: Offset,
    ) -> Result<Stored<EpochCache>, LogError> {
        if !self.is_replicated {
            return Ok(stored);
        }

        let has_lost = segments.iter().any(|recovered| recovered.is_incomplete);
        let epochs = match &stored {
            // After a corruption of the journal, all epochs are compared with the records anyway.
            Stored::Valid(_) if self.is_journal_corrupt => return Ok(stored),
            Stored::Valid(epochs) => epochs,
            _ if has_lost => return Err(self.lost("records are missing, and so are their leader epochs")),
            Stored::Missing | Stored::Corrupt => return Ok(stored),
        };
        if self.has_other_epochs(epochs, segments).await.map_err(LogError::io("read", &*self.dir))? {
            return Err(self.lost("a segment or leader-epoch-checkpoint was replaced by an older copy"));
        }

        let has_records = segments.last().is_some_and(|last| last.segment.next_offset() > start);
        let lacks_first = has_records && !has_lost && epochs.epoch_at(start).is_none();
        Ok(if lacks_first { Stored::Corrupt } else { stored })
    }

    /// Returns whether any batch's epoch differs from the recorded one. Two logs that agree on a batch agree on all earlier batches.
    /// So this checks only the last batch of the log, of each scanned segment, and of the range that the epoch file covers.
    async fn has_other_epochs(&self, epochs: &EpochCache, segments: &[RecoveredSegment]) -> io::Result<bool> {
        let filled = || segments.iter().filter(|recovered| recovered.segment.size() > 0);
        let suspects = filled().filter(|recovered| recovered.was_scanned).chain(filled().next_back());
        let mut samples: Vec<_> = suspects.map(|recovered| (recovered, Offset(i64::MAX))).collect();
        if !self.epochs.replaces_file()
            && let Some(next) = self.epochs.started().first()
        {
            let last_covered = filled().rfind(|recovered| recovered.segment.base() < next.start);
            if let Some(recovered) = last_covered {
                samples.push((recovered, next.start));
            }
        }

        for (recovered, end) in samples {
            let Some(batch) = last_batch_before(&recovered.segment, end).await? else { continue };
            // The CRC was not checked, so only the base offset is sure. But the log may start within the batch.
            let recorded =
                epochs.epoch_at(batch.base_offset).or_else(|| epochs.epoch_at(batch.last_offset()));
            if recorded.is_some_and(|epoch| epoch != batch.leader_epoch) {
                return Ok(true);
            }
            if epochs.epoch_at(batch.last_offset()).is_some_and(|epoch| epoch != batch.leader_epoch) {
                norn_env::sometimes!("rare: last offset of a batch lies in another epoch");
            }
        }
        Ok(false)
    }
}
