//! Truncates a log at its end, where its records differ from the leader's.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::Arc;

use norn_protocol::types::Offset;

use super::{view, FilePosition, PartitionLog};
use crate::cleaning::checkpoint::CleanerCheckpoint;
use crate::durability::FileChange;
use crate::epoch_changes::EpochChange;
use crate::error::LogError;
use crate::segment::batch_scanner::{BatchScanner, Next, CHUNK_LONG};
use crate::segment::index::floor_by_offset;
use crate::segment::validation::Check;
use crate::segment::writer::Writer;
use crate::segment::{path, Segment, INDEX_SUFFIX, LOG_SUFFIX};

/// The end of a batch in a segment.
struct BatchEnd {
    /// Position in the file.
    position: u64,
    /// Offset after the batch.
    offset: Offset,
    /// Largest timestamp of the segment up to here.
    max_ts: i64,
    /// Corrupt or missing records follow, up to this position. They hide the batch boundary that was asked for.
    corrupt_until: Option<u64>,
}

impl BatchEnd {
    /// The file ends here. If that is before `offset`, the records between are missing.
    fn of_file(self, offset: Offset) -> BatchEnd {
        BatchEnd { corrupt_until: (self.offset < offset).then_some(self.position), ..self }
    }
}

impl PartitionLog {
    /// Removes all records from `offset` on, and the whole batch that contains it. Epochs that start at the new end or
    /// later are removed, even if no record is (KAFKA-10706). Durable when it returns: no replay of the journal restores
    /// the removed records.
    ///
    /// Returns the new end, which pending tickets do not exceed either. If the log start offset was in the removed batch,
    /// it becomes the new end too. Fails, and changes nothing, below the [reach](CleanerCheckpoint::reach) of the cleaner.
    pub async fn truncate_to(&mut self, offset: Offset) -> Result<Offset, LogError> {
        if offset < self.start {
            return Err(LogError::OutOfRange { offset, start: self.start, end: self.end });
        }
        if offset < self.cleaning.reach {
            return Err(LogError::Cleaned { offset, reach: self.cleaning.reach });
        }
        self.begin_operation()?;
        self.remove_from(offset).await?;
        if self.end < self.start {
            self.save_start(self.end).await?;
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
        if Arc::make_mut(&mut self.epochs).truncate_from_end(offset.min(self.end)) {
            self.change_epochs(EpochChange::Truncated { end: offset.min(self.end) });
            self.flush_epochs().await?;
        }
        self.high_watermark = self.high_watermark.min(self.end);
        Ok(())
    }

    /// Removes all records. The next one gets the offset `start`, wherever the log was before: a replica that its leader cannot
    /// continue begins anew. Durable when it returns.
    ///
    /// After a crash within it, the log begins at its former start or at the new one. A log that had reached `start` still does: its
    /// replica may be eligible as leader, and must not give committed offsets to other records.
    pub async fn restart(&mut self, start: Offset) -> Result<(), LogError> {
        self.begin_operation()?;
        if *self.cleaning != CleanerCheckpoint::default() {
            Box::pin(self.restart_cleaned(start)).await?;
            self.in_operation = false;
            return Ok(());
        }
        if self.start < start && start <= self.end {
            self.empty_at(start).await?;
        }
        let base = self.segments[0].base();
        self.remove_from(base).await?;
        self.remove_snapshots(|_| true).await?;
        // The saved start never lies before the first segment, which a start would take for a loss.
        if start > base || start == base && start != self.start {
            self.save_start(start).await?;
        }
        self.start = start;
        if start != base {
            norn_env::sometimes!("log begins anew at its leader's start");
            self.writer.seal().await;
            (self.end, self.flushed_offset) = (start, start);
            self.shared.truncations().push(start);
            self.begin_segment(start, vec![]).await?;
            self.dirty.remove(base);
            self.remove_file(&path(&self.dir, base, LOG_SUFFIX)).await?;
            self.remove_file(&path(&self.dir, base, INDEX_SUFFIX)).await?;
            self.disk.sync_dir(&self.dir).await.map_err(|e| self.failed("sync", &self.dir, e))?;
            self.record_file_change(FileChange::Deleted { segment: base }).await?;
        }
        if start < base {
            self.save_start(start).await?;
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
        self.remove_snapshots(|_| true).await?;
        if self.writer.segment().base() < start {
            self.roll_segment().await?;
        }
        self.remove_first_segments(self.segments.len() - 1).await
    }

    async fn truncate_segments(&mut self, offset: Offset) -> Result<(), LogError> {
        let kept = self.segments.partition_point(|s| s.base() <= offset).max(1);
        let segment = self.segments[kept - 1].clone();
        let BatchEnd { position, offset: valid_end, max_ts, corrupt_until } =
            self.batch_end_before(&segment, offset).await?;
        // Corrupt records before `offset` may be committed. They stay, until a repair replaces them.
        let (len, end) = corrupt_until.map_or((position, valid_end), |len| (len, offset));
        self.truncations_begun.fetch_add(1, Relaxed);
        self.truncate_files(&segment, kept, len, end).await?;
        tracing::debug!(log = %self.id, from = self.end.0, to = end.0, "log truncated");

        segment.truncate(len, end, max_ts);
        self.dirty.truncate(segment.base(), len);
        self.recent.retain(|(at, _)| *at <= end);
        self.end = end;
        self.flushed_offset = self.flushed_offset.min(end);
        self.shared.truncations().push(end);
        let first_ts = first_timestamp(&segment).await;
        let first_ts = first_ts.map_err(|e| self.failed("read", segment.file().path(), e))?;
        self.writer = Writer::resume(segment, &self.disk, first_ts, 0, 0);
        self.segments = self.segments[..kept].into();
        // The base of the next segment says where the corrupt records end.
        match corrupt_until {
            // A seal would hide the missing records from the next start.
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
        // Recorded first: if the process dies from here on, the flushed offset is `end` at most.
        self.record_file_change(FileChange::Truncating { segment: base, len, end }).await?;
        norn_env::sometimes!("truncation recorded, before the files change");
        for later in self.segments[kept..].iter().rev() {
            self.remove_file(&path(&self.dir, later.base(), LOG_SUFFIX)).await?;
            self.remove_file(&path(&self.dir, later.base(), INDEX_SUFFIX)).await?;
        }
        self.remove_file(&path(&self.dir, base, INDEX_SUFFIX)).await?;
        self.remove_snapshots(|at| at > end).await?;
        let file = segment.file();
        file.truncate(len).await.map_err(|e| self.failed("truncate", file.path(), e))?;
        file.sync_data().await.map_err(|e| self.failed("sync", file.path(), e))?;
        self.disk.sync_dir(&self.dir).await.map_err(|e| self.failed("sync", &self.dir, e))?;
        self.record_file_change(FileChange::Truncated { segment: base, len, end }).await
    }

    /// The exact file position of `offset`, or of the last batch boundary before it.
    pub async fn find_position(&self, offset: Offset) -> Result<FilePosition, LogError> {
        let segment = view::segment_of(&self.segments, offset).unwrap_or(&self.segments[0]);
        let end = self.batch_end_before(segment, offset).await?;
        Ok(FilePosition { segment: segment.base(), byte: end.position })
    }

    /// The end of the last batch that has no records at or after `offset`.
    async fn batch_end_before(&self, segment: &Arc<Segment>, offset: Offset) -> Result<BatchEnd, LogError> {
        let file = segment.file();
        let io = || LogError::io("read", file.path());
        segment.load().await.map_err(io())?;
        let entries = segment.entries_from(0);
        let delta = u32::try_from(offset.0 - segment.base().0).unwrap_or(u32::MAX);
        let Some(entry) = floor_by_offset(&entries, delta).map(|at| entries[at]) else {
            let start = BatchEnd { position: 0, offset: segment.base(), max_ts: -1, corrupt_until: None };
            return Ok(start.of_file(offset));
        };
        let position = u64::from(entry.position);
        let first = segment.base().plus(i64::from(entry.delta));
        let mut end = BatchEnd { position, offset: first, max_ts: entry.max_ts_before, corrupt_until: None };
        let mut scanner = BatchScanner::new(file, position, first, segment.size(), CHUNK_LONG);
        loop {
            match scanner.next(Check::Crc).await.map_err(io())? {
                Next::Batch { header, .. } if header.next_offset() <= offset => {
                    let max_ts = end.max_ts.max(header.records_max_timestamp());
                    end = BatchEnd {
                        position: scanner.position(),
                        offset: header.next_offset(),
                        max_ts,
                        ..end
                    };
                }
                // Corrupt bytes stay in the log if valid batches below `offset` follow them.
                Next::Corrupt if scanner.resync(offset).await.map_err(io())? => {}
                Next::Corrupt if end.offset < offset => {
                    // They also stay if a batch at `offset` follows them: another replica has them.
                    let mut after =
                        BatchScanner::new(file, end.position, end.offset, segment.size(), CHUNK_LONG);
                    let is_found = after.resync(Offset(i64::MAX)).await.map_err(io())?;
                    return Ok(match is_found && after.expected_offset() == offset {
                        true => BatchEnd { position: after.position(), offset, ..end },
                        false => BatchEnd { corrupt_until: Some(after.position()), ..end },
                    });
                }
                Next::End => return Ok(end.of_file(offset)),
                Next::Batch { .. } | Next::Corrupt => return Ok(end),
            }
        }
    }
}

/// The timestamp of a segment's first batch, if that is valid and has records.
pub(super) async fn first_timestamp(segment: &Segment) -> std::io::Result<Option<i64>> {
    let chunk_len = norn_protocol::batch::HEADER_LEN;
    let mut scanner = BatchScanner::new(segment.file(), 0, segment.base(), segment.size(), chunk_len);
    match scanner.next(Check::Header).await? {
        Next::Batch { header, .. } => Ok((!header.is_empty()).then_some(header.max_timestamp)),
        Next::Corrupt | Next::End => Ok(None),
    }
}
