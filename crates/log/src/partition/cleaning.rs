//! Applies the steps of compaction to a log: saves the cleaner's checkpoint, swaps segments, and empties a cleaned log.
//!
//! A swap renames a durable file, syncs the directory, and only then removes the inputs. After a crash in between, startup finds
//! both, and removes the lower generations. A full disk fails the step, and leaves the log online.
//!
//! # Crash safety
//!
//! Invariant: after recovery from a crash at any step, the log has each removed record's replacement, and
//! exactly one version of each offset.
//!
//! 1. `Flush` makes the log durable before anything is removed. Otherwise a power loss could take a new
//!    record after the cleaner has removed the old one.
//! 2. `Begin` removes the producer snapshots below the end of the pass, and saves that end as the *reach*.
//!    The log is never truncated below its reach. It is emptied instead (`restart_cleaned`).
//! 3. `Swap` replaces some segments by one of a higher generation. Older views keep their open files, so
//!    readers finish with the old bytes.
//! 4. `Finish` saves the new cleaned offset. Until then the log is due for another pass.
//!
//! The cleaner works on a view, while the partition may truncate the log or delete segments. So each step
//! names the state that it was based on, and is cancelled if the log was truncated or an input is gone.
//!
//! The checkpoint also lists the generations that the last pass left. A segment of a lower generation is an
//! old copy, which may have keys whose tombstones are gone, so the replica counts as having lost records. If
//! the checkpoint itself is lost, the next pass cleans the whole log, and the tombstones' retention starts
//! again.

use std::sync::Arc;

use norn_env::disk::Open;
use norn_protocol::types::Offset;

use super::{PartitionLog, log_start};
use crate::cleaning::checkpoint::{CleanerCheckpoint, ReplicaNotes};
use crate::cleaning::step::{Applied, Change, CleaningStep, Swap};
use crate::durability::FileChange;
use crate::error::LogError;
use crate::segment::writer::Writer;
use crate::segment::{LOG_SUFFIX, Rewritten, Segment, SegmentName};

impl PartitionLog {
    /// The state of the log's compaction.
    pub fn cleaning(&self) -> &CleanerCheckpoint {
        self.cleaner.checkpoint()
    }

    /// Saves the replica's notes, durably. After an error for a full disk, the log is still online.
    pub async fn save_replica_notes(&mut self, notes: ReplicaNotes) -> Result<(), LogError> {
        self.begin_operation()?;
        let saved = self.cleaner.change(&self.files, |checkpoint| checkpoint.notes = notes).await;
        self.in_operation = false;
        saved
    }

    /// Applies a step of the cleaner or of a repair. Positions in the log's files may change. After an error the log is offline.
    pub async fn apply_cleaning(&mut self, step: CleaningStep) -> Result<Applied, LogError> {
        self.begin_operation()?;
        let CleaningStep { basis, change } = step;
        let temporary = match &change {
            Change::Swap(swap) | Change::Repair(swap) => Some(swap.temporary.clone()),
            _ => None,
        };
        let is_current =
            Arc::ptr_eq(&basis.truncations_now, self.truncations.counter()) && !basis.is_truncated();
        let applied = if is_current {
            self.apply_change(change, &basis.cleaning).await
        } else {
            Ok(Applied::Cancelled)
        };
        let applied = match applied {
            Err(error) if error.is_full() && self.fault().is_none() => Applied::Full,
            applied => applied?,
        };
        if !applied.is_done()
            && let Some(temporary) = temporary
        {
            let _left_to_the_next_rewrite = self.files.disk.remove(&temporary).await;
        }
        self.in_operation = false;
        Ok(applied)
    }

    async fn apply_change(&mut self, change: Change, basis: &CleanerCheckpoint) -> Result<Applied, LogError> {
        match change {
            Change::Flush if self.flushed_offset < self.end => return Ok(Applied::Flushing(self.sync())),
            Change::Flush => {}
            Change::Begin { reach } => self.begin_pass(reach).await?,
            Change::Swap(swap) => return self.swap(swap).await,
            // The log was cleaned further since the replica to repair from was chosen.
            Change::Repair(_) if basis.cleaned < self.cleaning().cleaned => return Ok(Applied::Cancelled),
            Change::Repair(swap) => return self.swap_repaired(swap).await,
            Change::Finish { cleaned, .. } if !self.cleaner.may_finish_at(cleaned) => {
                return Ok(Applied::Cancelled);
            }
            Change::Finish { cleaned, first_removable } => {
                assert!(
                    cleaned <= self.cleaning().reach,
                    "a cleaner pass over {} ends within the range that may be compacted",
                    self.id()
                );
                let left = self.segments.iter().take_while(|segment| segment.base() < cleaned);
                let mut generations: Vec<_> =
                    left.map(|segment| (segment.base(), segment.name().generation())).collect();
                generations.dedup_by_key(|(_, generation)| *generation);
                let finish = |checkpoint: &mut CleanerCheckpoint| {
                    checkpoint.cleaned = cleaned;
                    checkpoint.first_removable = first_removable;
                    checkpoint.generations = generations;
                };
                self.cleaner.change(&self.files, finish).await?;
            }
            Change::Note { passed } => {
                self.cleaner.change(&self.files, |checkpoint| checkpoint.passed = passed).await?
            }
        }
        Ok(Applied::Done)
    }

    async fn begin_pass(&mut self, reach: Offset) -> Result<(), LogError> {
        assert!(reach <= self.writer.segment().base(), "the cleaner takes closed segments of {}", self.id());
        // A replay from an older snapshot would miss removed markers and sequences, and keep their transactions open.
        if self.snapshots.offsets().first().is_some_and(|oldest| *oldest < reach) {
            self.snapshots.remove(&self.files, |at| at < reach).await?;
            self.files.sync_dir().await?;
        }
        self.cleaner.begin_pass(&self.files, reach).await
    }

    async fn swap_repaired(&mut self, swap: Swap) -> Result<Applied, LogError> {
        // The new generation is never truncated, so the log must not lose anything before its end.
        self.sync().await?;
        self.cleaner.begin_repair(&self.files, swap.opened.next).await?;
        norn_env::sometimes!("segment repaired by a rewrite");
        self.swap(swap).await
    }

    /// Puts a rewritten segment in place of its inputs, unless one of them is gone.
    async fn swap(&mut self, swap: Swap) -> Result<Applied, LogError> {
        let Swap { temporary, inputs, opened, untimed, is_complete } = swap;
        let base = inputs[0].base();
        let end = opened.next;
        let first = self.segments.partition_point(|segment| segment.base() < base);
        let present =
            self.segments[first..].iter().zip(&inputs).filter(|(one, other)| Arc::ptr_eq(one, other));
        if present.count() < inputs.len() {
            return Ok(Applied::Cancelled);
        }
        assert!(
            end <= self.cleaning().reach,
            "rewritten segments of {} lie within the range that may be compacted",
            self.id()
        );

        let generation = inputs.iter().map(|input| input.name().generation()).max().unwrap_or(0) + 1;
        let name = SegmentName { base, rewritten: Some(Rewritten { end, generation }) };
        let path = name.path(&self.files.dir, LOG_SUFFIX);
        match self.files.disk.rename(&temporary, &path).await {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Applied::Cancelled),
            renamed => renamed.map_err(|e| self.files.failed_unless_full("rename a file to", &path, e))?,
        }
        norn_env::sometimes!("cleaner has renamed a segment");
        self.files.sync_dir().await?;

        let file = self.files.disk.open_cached(&path, Open::Write).await;
        let file = file.map_err(|e| self.files.failed("open", &path, e))?;
        let interval = self.config.index_interval_bytes;
        let segment = Arc::new(Segment::opened(self.files.disk.clone(), file, base, interval, opened));
        segment.inherit(untimed);
        // A sealed index would hide corrupt ranges from the next startup.
        if is_complete {
            Writer::new(segment.clone(), &self.files.disk).seal().await;
        }

        let before = &self.segments[..first];
        let after = &self.segments[first + inputs.len()..];
        self.segments = [before, std::slice::from_ref(&segment), after].concat().into();
        self.recent.remove_segments_before(end);

        norn_env::sometimes!("cleaner removes replaced segments");
        self.remove_segments(&inputs).await?;
        self.record_removed(&inputs).await?;
        Ok(Applied::Done)
    }

    /// Removes the files of segments, durably.
    async fn remove_segments(&mut self, segments: &[Arc<Segment>]) -> Result<(), LogError> {
        for segment in segments {
            self.dirty.remove(segment.base());
            self.files.remove_file(&segment.index_path()).await?;
            self.files.remove_file(segment.file().path()).await?;
        }
        self.files.sync_dir().await
    }

    /// Records the removal of segments in one group commit. Rewritten segments are skipped, since the journal does not know
    /// them.
    async fn record_removed(&self, segments: &[Arc<Segment>]) -> Result<(), LogError> {
        let appended = segments.iter().filter(|segment| segment.name().rewritten.is_none());
        let deleted = appended
            .map(|segment| self.files.record_file_change(FileChange::Deleted { segment: segment.base() }));
        futures::future::join_all(deleted.collect::<Vec<_>>()).await.into_iter().collect()
    }

    /// [`PartitionLog::restart`] for a log with a cleaner checkpoint. A partly removed log could lack both a compacted record
    /// and its replacement. So the checkpoint records the restart first, and recovery completes it after a crash.
    pub(super) async fn restart_cleaned(&mut self, start: Offset) -> Result<(), LogError> {
        let decided =
            self.cleaner.change(&self.files, |checkpoint| checkpoint.restart_at = Some(start)).await;
        if let Err(error) = decided {
            self.files.fault.set(crate::SyncError::new(error.to_string()));
            return Err(error);
        }
        norn_env::sometimes!("cleaned log is being emptied");

        self.truncations.begin();
        self.files.record_file_change(FileChange::Truncating { segment: start, len: 0, end: start }).await?;
        self.snapshots.remove(&self.files, |_| true).await?;
        self.remove_segments(&self.segments.clone()).await?;
        self.files.record_file_change(FileChange::Truncated { segment: start, len: 0, end: start }).await?;
        self.record_removed(&self.segments).await?;

        log_start::save(&mut self.files, start).await?;
        self.start = start;
        self.end = start;
        self.flushed_offset = start;
        self.high_watermark = start;
        self.truncations.ended_at(start);
        self.recent.clear();
        self.begin_segment(start, vec![]).await?;

        self.epochs.clear(&self.files).await?;
        self.cleaner.remove(&self.files).await
    }
}
