//! Repairs a compacted log, whose replicas have different bytes for the same offsets: writes a new generation of the segment, with
//! the batches of another replica in place of one corrupt range.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use norn_env::task;
use norn_protocol::batch::{BatchIter, empty_batch, verify_crc};
use norn_protocol::types::Offset;

use super::error::RewriteError;
use super::step::{Change, CleaningStep, Swap};
use super::temporary::TemporaryFile;
use crate::partition::view::LogView;
use crate::segment::recovery_scan::{CorruptRange, KnownState, ScanResult, recovery_scan};
use crate::segment::{Opened, Segment, age::Arrivals};

/// The prefix of the names of temporary files.
const PREFIX: &str = "repaired-";
/// The bytes that are copied, or verified on the executor, at once.
const CHUNK: usize = 1 << 20;

/// A segment that is being written with the batches of another replica.
pub struct RepairedSegment {
    log: LogView,
    input: Arc<Segment>,
    temporary: TemporaryFile,
    /// The offsets of the corrupt range that are not replaced yet.
    missing: Range<Offset>,
    /// The input's bytes after the corrupt range.
    rest: Range<u64>,
}

impl LogView {
    /// Returns the minimum cleaned offset that another replica needs in order to repair this range. A less compacted replica may
    /// hold values whose tombstones this log is about to remove, or aborted records that this log would treat as committed.
    pub fn cleaned_for_repair(&self, range: &CorruptRange) -> Offset {
        let own = if range.first < self.cleaning.reach {
            self.cleaning.cleaned.max(range.next)
        } else {
            Offset::ZERO
        };
        // This log may have copied its records from one that had removed tombstones and markers up to there.
        let everywhere = self.cleaning.notes.everywhere;
        let floor = if range.first < everywhere { everywhere } else { Offset::ZERO };
        own.max(floor)
    }

    /// Returns whether the range's segment is closed and committed. A rewritten segment is never appended to or truncated.
    pub fn can_rewrite(&self, range: &CorruptRange, high_watermark: Offset) -> bool {
        self.closed_segment_of(range).is_some_and(|segment| segment.next_offset() <= high_watermark)
    }

    /// Begins to replace a corrupt range that [can be rewritten](LogView::can_rewrite).
    pub async fn repair_by_rewrite(&self, range: &CorruptRange) -> Result<RepairedSegment, RewriteError> {
        let input = self.closed_segment_of(range).ok_or(RewriteError::Cancelled)?.clone();
        TemporaryFile::remove_all(&input, PREFIX).await?;
        let temporary = TemporaryFile::create(&input, PREFIX, 0).await?;
        let missing = range.first..range.next;
        let rest = range.end..input.size();
        let mut repaired = RepairedSegment { log: self.clone(), input, temporary, missing, rest };
        repaired.copy(0..range.position).await?;
        Ok(repaired)
    }

    fn closed_segment_of(&self, range: &CorruptRange) -> Option<&Arc<Segment>> {
        let is_closed =
            |segment: &Segment| self.segments.last().is_some_and(|last| last.base() > segment.base());
        self.segment_of(range.first)
            .filter(|segment| is_closed(segment) && segment.file().path() == range.file)
    }
}

impl RepairedSegment {
    /// The offset from which batches are needed next; `None` once the range is complete.
    pub fn wanted(&self) -> Option<Offset> {
        (!self.missing.is_empty()).then(|| self.missing.start.max(self.log.start))
    }

    /// Takes batches of another replica, the first of which contains the wanted offset. Returns false if none of them belongs here.
    pub async fn add(&mut self, batches: &Bytes) -> Result<bool, RewriteError> {
        let (taken, next) = task::compute(batches.len() > CHUNK, || self.select(batches));
        if taken.is_empty() {
            return Ok(false);
        }
        self.temporary.append(taken).await?;
        self.missing.start = next;
        Ok(true)
    }

    /// The batches for the next missing offsets, and the offset after them. Each replica merges empty batches in its own way, so
    /// those are shortened to the range.
    fn select(&self, batches: &[u8]) -> (Bytes, Offset) {
        let mut taken = BytesMut::new();
        let mut next = self.missing.start;
        let end = self.missing.end;
        for (header, batch) in BatchIter::new(batches).map_while(Result::ok) {
            let epoch = header.leader_epoch;
            let until = header.next_offset().min(end);
            if until <= next || verify_crc(batch).is_err() {
                break;
            }
            if self.log.epoch_at(until.plus(-1)).is_some_and(|recorded| recorded != epoch) {
                break;
            }
            if next < header.base_offset && header.base_offset <= self.log.start.min(until) {
                // The records before the log start are deleted.
                taken.extend_from_slice(&empty_batch(next, header.base_offset, epoch).bytes);
                next = header.base_offset;
            }
            if header.base_offset == next && header.next_offset() <= end {
                taken.extend_from_slice(batch);
            } else if header.is_empty() && header.base_offset <= next && next < until {
                taken.extend_from_slice(&empty_batch(next, until, epoch).bytes);
            } else {
                break;
            }
            next = until;
        }
        (taken.freeze(), next)
    }

    /// Completes the segment and makes it durable. Returns the step that puts it in place.
    ///
    /// # Panics
    ///
    /// If batches are still wanted.
    pub async fn finish(mut self) -> Result<CleaningStep, RewriteError> {
        assert!(self.missing.is_empty(), "a repaired segment has all offsets of its corrupt range");
        self.copy(self.rest.clone()).await?;
        self.temporary.sync().await?;
        let RepairedSegment { log, input, temporary, .. } = self;
        // The copied bytes may have further corrupt ranges, so the index comes from a scan, and readers verify them.
        let file = temporary.file();
        let end = input.next_offset();
        let known = KnownState { entries: Vec::new(), flushed: end, bound: end, epochs: &log.epochs };
        let scanned =
            recovery_scan(file, input.base(), temporary.size(), known, input.index_interval()).await;
        let ScanResult { entries, size, max_ts, has_empty, corrupt, .. } =
            temporary.remove_after(scanned.map_err(RewriteError::io(file.path()))).await?;
        let opened =
            Opened { size, next: end, max_ts, has_empty, verified_from: u64::MAX, entries: Some(entries) };
        let temporary = file.path().to_owned();
        let is_complete = corrupt.is_empty();
        let untimed =
            if input.has_untimed_batches() { Arrivals::for_all(std::slice::from_ref(&input)) } else { None };
        let swap = Swap { temporary, inputs: vec![input], opened, untimed, is_complete };
        Ok(CleaningStep::new(&log, Change::Repair(swap)))
    }

    /// Removes the partial file. It may be as large as the segment, and there may be no later rewrite to clean it up.
    pub async fn abandon(self) {
        self.temporary.remove().await;
    }

    /// Copies bytes of the input, as far as its file has them.
    async fn copy(&mut self, mut bytes: Range<u64>) -> Result<(), RewriteError> {
        let file = self.input.file();
        while !bytes.is_empty() {
            let read = file.read_at(bytes.start, (bytes.end - bytes.start).min(CHUNK as u64) as usize).await;
            let chunk = self.temporary.remove_after(read.map_err(RewriteError::io(file.path()))).await?;
            if chunk.is_empty() {
                break;
            }
            bytes.start += chunk.len() as u64;
            self.temporary.append(chunk).await?;
        }
        Ok(())
    }
}
