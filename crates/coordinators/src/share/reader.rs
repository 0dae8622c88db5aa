//! Finds the batches for a member of a share group.
//!
//! Unlike a Fetch, this reads the batches: the leader must know their offsets, and which of them have no records for consumers.
//! It also verifies each batch, since a Java consumer rejects the records of a corrupt batch, which would archive them for the
//! whole group. The response still refers to file ranges, so that a slow client holds no memory. Tiered records are slices of
//! their cached chunks.

use std::sync::Arc;

use norn_core::{
    producer::Aborted,
    share::{Offsets, Plan, Span, count},
};
use norn_env::disk::File;
use norn_log::ReadError;
use norn_partition::{
    partition::View,
    remote::{OnMiss, Records, is_remote},
};
use norn_protocol::{
    ErrorCode,
    batch::{BatchHeader, BatchIter},
    fetch::Part,
    types::{Offset, ProducerId},
};

use super::{
    context::Led,
    message::{Waker, Want},
};

/// The bounds of one read. A longer batch is read as a whole.
const READ_BYTES_MIN: u64 = 16 << 10;
const READ_BYTES_MAX: u64 = 1 << 20;
/// The maximum number of bytes that one request scans in one partition, even if it finds nothing for its member.
const SCANNED_BYTES_MAX: u64 = 16 << 20;

/// The source of the batches of one read: a file or a cached chunk.
enum Home {
    File(File),
    Tier(Arc<Records>),
}

/// A range of bytes within one read.
#[derive(Clone, Copy)]
struct ByteRange {
    /// The index of the read in `LocatedBatches::homes`.
    read: usize,
    pos: u64,
    len: u64,
}

/// The batches that were found within the planned offset ranges.
#[derive(Default)]
pub(super) struct LocatedBatches {
    pub spans: Vec<Span>,
    /// Where the batch of each span is.
    places: Vec<ByteRange>,
    homes: Vec<Home>,
    /// The records within the plan, and the bytes of their batches.
    pub records: usize,
    pub bytes: u64,
    /// Whether a limit has ended the search, and not the plan's end.
    pub is_full: bool,
    /// Whether the search has ended at tiered records that the cache lacks.
    pub is_uncached: bool,
}

impl LocatedBatches {
    /// The batches of these spans.
    pub fn parts(&self, spans: &[usize]) -> Vec<Part<File>> {
        let mut ranges: Vec<ByteRange> = vec![];
        for index in spans {
            let next = self.places[*index];
            match ranges.last_mut() {
                Some(last) if last.read == next.read && last.pos + last.len == next.pos => {
                    last.len += next.len
                }
                _ => ranges.push(next),
            }
        }
        ranges
            .into_iter()
            .map(|ByteRange { read, pos, len }| match &self.homes[read] {
                Home::File(file) => Part::File { file: file.clone(), pos, len },
                Home::Tier(records) => Part::Bytes(records.part(pos as usize..(pos + len) as usize)),
            })
            .collect()
    }
}

pub(super) struct Reader {
    pub led: Arc<Led>,
    pub view: Arc<View>,
    pub plan: Plan,
    pub want: Want,
    /// Wakes the member's session when tiered records are loaded.
    pub waker: Option<Waker>,
    /// A guess, so that one read is usually enough.
    pub bytes_per_record: u64,
}

impl Reader {
    /// Finds the batches of the plan. If some batches were already found, an error only ends the search, and the next request
    /// gets that error.
    pub async fn find(self) -> Result<LocatedBatches, ErrorCode> {
        let mut found = LocatedBatches::default();
        let mut scanned = 0;
        let mut from = Offset::ZERO;
        while let Some(offset) = self.ranges_from(from).first().map(|range| range.start.max(from)) {
            if scanned > 0 {
                tokio::task::yield_now().await;
            }
            match self.read(offset, &mut found, &mut scanned).await {
                Ok(Some(next)) if scanned < SCANNED_BYTES_MAX => from = next,
                Ok(None) => break,
                Err(error) if found.spans.is_empty() => return Err(error),
                Ok(Some(_)) | Err(_) => {
                    found.is_full = true;
                    break;
                }
            }
        }
        Ok(found)
    }

    /// The plan's ranges that end above `offset`.
    fn ranges_from(&self, offset: Offset) -> &[Offsets] {
        &self.plan.ranges[self.plan.ranges.partition_point(|range| range.end <= offset)..]
    }

    /// Adds the batches of one read. Returns the offset after them, unless the search is over.
    async fn read(
        &self,
        offset: Offset,
        found: &mut LocatedBatches,
        scanned: &mut u64,
    ) -> Result<Option<Offset>, ErrorCode> {
        let partition = &self.led.partition;
        let view = &self.view;
        let end = if self.want.settings.share_read_committed {
            partition.committed_end(view, offset)?
        } else {
            view.high_watermark
        };
        if is_remote(view, offset) {
            return self.read_tiered(offset, end, found, scanned);
        }

        let missing = (self.plan.records_max - found.records) as u64;
        let estimate = missing.saturating_mul(self.bytes_per_record);
        let len = estimate.min(self.want.bytes_max).max(*scanned);
        let len = (len + READ_BYTES_MIN).min(READ_BYTES_MAX);
        let limit = view.committed_limit(offset).await.map_err(|cause| self.failed(cause))?;
        let at_least_one_batch = true;
        let located_bytes = 0;
        let located = view.log.locate_to_send(offset, len, limit, at_least_one_batch, located_bytes).await;
        let Some(range) = located.map_err(|cause| self.failed(cause))? else { return Ok(None) };
        let budget = self.led.context.budgets.fetch_conversion(partition.dir());
        let _memory = budget.ok_or(ErrorCode::KafkaStorageError)?.acquire(range.len as usize).await;
        *scanned += range.len;
        match view.log.read_range_verified(&range).await {
            Ok(batches) => {
                found.homes.push(Home::File(range.file));
                Ok(self.take(range.offset..end, range.pos, &batches, &view.aborted, found))
            }
            Err(ReadError::Corrupt { first, .. }) => Err(match view.log.corrupt_range(first).await {
                Ok(Some(range)) if !view.log.is_truncated() => self.failed(range.into()),
                // The batch has been repaired or truncated since, or the disk fails. The client asks again.
                _ => ErrorCode::KafkaStorageError,
            }),
            Err(cause) => Err(self.failed(cause)),
        }
    }

    /// Like [`Self::read`], but below the local log start offset. A chunk that is not cached ends the search, so that the
    /// member's other partitions can still respond.
    fn read_tiered(
        &self,
        offset: Offset,
        end: Offset,
        found: &mut LocatedBatches,
        scanned: &mut u64,
    ) -> Result<Option<Offset>, ErrorCode> {
        let log = self.led.remote(&self.view);
        let on_miss = if self.want.may_load {
            self.waker.as_ref().map_or(OnMiss::Load, |waker| OnMiss::Wake(&waker.ready, waker.slot))
        } else {
            OnMiss::Nothing
        };
        let Some(records) = log.records(offset, on_miss)? else {
            found.is_full = true;
            found.is_uncached = true;
            return Ok(None);
        };
        let batches = BatchIter::new(&records.batches).map_while(Result::ok);
        let pos: usize = batches
            .take_while(|(header, _)| header.next_offset() <= offset)
            .map(|(_, batch)| batch.len())
            .sum();
        *scanned += records.batches.len() as u64;
        found.homes.push(Home::Tier(records.clone()));

        let next = self.take(offset..end, pos as u64, &records.batches[pos..], &records.aborted, found);
        if found.spans.last().is_some_and(|last| last.offsets.end == records.chunk.next) {
            log.passed(&records.chunk);
        }
        Ok(next)
    }

    /// Adds the batches within `readable` that the plan covers. `bytes` start at `pos` in the last entry of `LocatedBatches::homes`.
    /// Returns the offset after them, unless the search is over.
    fn take(
        &self,
        readable: Offsets,
        mut pos: u64,
        bytes: &[u8],
        aborted: &Aborted,
        found: &mut LocatedBatches,
    ) -> Option<Offset> {
        debug_assert!(
            self.want.settings.share_read_committed || self.ranges_from(readable.end).is_empty(),
            "only read_committed withholds planned records"
        );
        let read = found.homes.len() - 1;
        let mut next = readable.start;
        let end = readable.end;
        let aborted = self.aborted(aborted, next, bytes);
        for (header, batch) in BatchIter::new(bytes).map_while(Result::ok) {
            let offsets = header.base_offset..header.next_offset();
            let len = batch.len() as u64;
            let ranges = self.ranges_from(offsets.start);
            if offsets.end > end || ranges.is_empty() {
                return None;
            }

            let overlapping = ranges.iter().take_while(|range| range.start < offsets.end);
            let planned: usize = overlapping
                .map(|range| count(&(range.start.max(offsets.start)..range.end.min(offsets.end))))
                .sum();
            let has_records = !header.is_control() && !header.is_empty() && !aborted(&header);
            if planned > 0 && has_records {
                let is_first = found.bytes == 0 && self.want.at_least_one_batch;
                if found.bytes + len > self.want.bytes_max && !is_first {
                    found.is_full = true;
                    return None;
                }
                found.bytes += len;
                found.records += planned.min(header.record_count as usize);
            }
            next = offsets.end;
            if planned > 0 {
                found.spans.push(Span { offsets, has_records });
                found.places.push(ByteRange { read, pos, len });
            }
            pos += len;
            if found.records >= self.plan.records_max {
                found.is_full = true;
                return None;
            }
        }
        Some(next)
    }

    /// Returns a predicate that says whether one of these batches is aborted and must be skipped. The first batch contains
    /// `from`.
    fn aborted(&self, all: &Aborted, from: Offset, batches: &[u8]) -> impl Fn(&BatchHeader) -> bool + use<> {
        let mut transactions: Vec<(ProducerId, Offset, Offset)> = vec![];
        if self.want.settings.share_read_committed && !all.is_empty() {
            let to =
                BatchIter::new(batches).map_while(Result::ok).map(|(header, _)| header.next_offset()).max();
            let overlapping = all.overlapping(from, to.unwrap_or(from));
            transactions
                .extend(overlapping.map(|aborted| (aborted.producer_id, aborted.marker, aborted.first)));
            transactions.sort_unstable();
        }
        move |header: &BatchHeader| {
            let producer = header.producer_id;
            let last = header.last_offset();
            let next = transactions.partition_point(|(id, marker, _)| (*id, *marker) < (producer, last));
            header.is_transactional()
                && transactions.get(next).is_some_and(|(id, _, first)| *id == producer && *first <= last)
        }
    }

    /// Maps a read error to the error code that a Fetch would get. Corrupt records are never skipped.
    fn failed(&self, cause: ReadError) -> ErrorCode {
        let code = match &cause {
            ReadError::OutOfRange { .. } | ReadError::Truncated => return ErrorCode::NotLeaderOrFollower,
            ReadError::Corrupt { first, .. } => {
                self.led.context.metrics.corrupt_batch();
                self.view.corrupt_code(*first)
            }
            ReadError::Io { .. } => ErrorCode::KafkaStorageError,
        };
        self.led.partition.log_read_error(&cause);
        code
    }
}
