//! Writes the records that the cleaner retains from one or more adjacent segments.

use std::sync::Arc;

use bytes::BytesMut;
use norn_protocol::batch::Batch;

use super::error::RewriteError;
use super::step::{Change, CleaningStep, Swap};
use super::temporary::TemporaryFile;
use crate::config::LogConfig;
use crate::partition::view::LogView;
use crate::segment::{OFFSETS_MAX, Segment, age::Arrivals};

/// The prefix of the names of temporary files.
const PREFIX: &str = "cleaned-";

/// A segment that is being written, and is not part of its log yet.
pub struct CleanedSegment {
    temporary: TemporaryFile,
    /// Tracks the size and the index of the written data.
    written: Segment,
    inputs: Vec<Arc<Segment>>,
    /// The time of its first batch with records.
    first_ts: Option<i64>,
}

impl CleanedSegment {
    /// Begins the replacement of a closed segment. Writes fail if they would leave less than `min_free` bytes on the disk.
    pub async fn create(
        input: &Arc<Segment>,
        config: &LogConfig,
        min_free: u64,
    ) -> Result<CleanedSegment, RewriteError> {
        let temporary = TemporaryFile::create(input, PREFIX, min_free).await?;
        let disk = input.disk().clone();
        let file = temporary.file().clone();
        let written = Segment::created(disk, file, input.base(), config.index_interval_bytes);
        Ok(CleanedSegment { temporary, written, inputs: vec![input.clone()], first_ts: None })
    }

    /// Adds the next closed segment to the inputs, if the result can be one segment. Returns whether it can.
    pub fn merge(&mut self, input: &Arc<Segment>, config: &LogConfig) -> bool {
        // Retention removes whole segments by their newest record. Without a limit, merges would keep old records forever.
        let span_max = match config.retention_ms {
            Some(retention_ms) if config.cleanup.deletes() => retention_ms.min(config.segment_ms),
            _ => i64::MAX,
        };
        let fits = |first_ts: i64| {
            self.written.size() + input.size() <= config.segment_bytes
                && (input.is_ageless() || input.newest_time().saturating_sub(first_ts) <= span_max)
        };
        let offsets = input.next_offset().0 - self.written.base().0;
        let merges = offsets <= OFFSETS_MAX && self.first_ts.is_none_or(fits);
        if merges {
            self.inputs.push(input.clone());
        }
        merges
    }

    /// Writes the next batches. Returns their bytes.
    pub async fn write(&mut self, batches: &[Batch]) -> Result<u64, RewriteError> {
        if batches.is_empty() {
            return Ok(0);
        }

        let mut next = self.written.next_offset();
        let mut bytes = BytesMut::with_capacity(batches.iter().map(|batch| batch.bytes.len()).sum());
        for Batch { header, bytes: batch } in batches {
            assert_eq!(header.base_offset, next, "the offsets of a cleaned segment have no gaps");
            next = header.next_offset();
            if self.first_ts.is_none() && !header.is_empty() {
                self.first_ts = self.inputs.last().map(|input| input.time_of_first(header.max_timestamp));
            }
            bytes.extend_from_slice(batch);
        }

        let len = bytes.len() as u64;
        self.temporary.append(bytes.freeze()).await?;
        self.written.publish(batches.iter().map(|batch| batch.header));
        Ok(len)
    }

    /// Makes the segment durable. Returns the step that puts it in place of its inputs, which are segments of `basis`.
    ///
    /// # Panics
    ///
    /// Panics unless the segment has all offsets of its inputs.
    pub async fn finish(self, basis: &LogView) -> Result<CleaningStep, RewriteError> {
        let CleanedSegment { temporary, written, inputs, .. } = self;
        let end = inputs.last().map(|last| last.next_offset());
        assert_eq!(Some(written.next_offset()), end, "a cleaned segment ends where its inputs do");
        temporary.sync().await?;
        let temporary = temporary.file().path().to_owned();
        let untimed = if written.has_untimed_batches() { Arrivals::for_all(&inputs) } else { None };
        let swap = Swap { temporary, inputs, opened: written.into_opened(), untimed, is_complete: true };
        Ok(CleaningStep::new(basis, Change::Swap(swap)))
    }

    /// Removes the file of a segment that will not be finished.
    pub async fn discard(self) {
        self.temporary.remove().await;
    }

    /// Removes the files of all cleaned segments in this log's directory that were never swapped in, which invalidates their
    /// steps. This lists the directory, so a cleaner pass calls it only when it starts or fails.
    pub async fn remove_abandoned(input: &Segment) {
        let _left_to_the_next_start = TemporaryFile::remove_all(input, PREFIX).await;
    }
}
