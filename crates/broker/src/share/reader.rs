//! Finds the batches for a member of a share group.
//!
//! Unlike a Fetch, this reads them: the leader must know their offsets, and which of them have no records for consumers. It also
//! verifies each, since a Java consumer rejects the records of a corrupt batch, which would archive them for the whole group. The
//! response still names ranges of files, so that a slow client holds no memory.

use std::sync::Arc;

use norn_core::share::{count, Offsets, Plan, Span};
use norn_env::disk::File;
use norn_log::{FileRange, ReadError};
use norn_protocol::{
    batch::{BatchHeader, BatchIter},
    fetch::Part,
    types::{Offset, ProducerId},
    ErrorCode,
};

use super::{context::Led, message::Want};
use crate::partition::View;

/// The bounds of one read. A longer batch is read as a whole.
const READ_BYTES_MIN: u64 = 16 << 10;
const READ_BYTES_MAX: u64 = 1 << 20;
/// The bytes that one request reads of one partition, also if none are for its member.
const SCANNED_BYTES_MAX: u64 = 16 << 20;

/// The batches within a plan.
#[derive(Default)]
pub(super) struct Found {
    pub spans: Vec<Span>,
    /// For each span: the index of its read in `files`, its position and its length.
    places: Vec<(usize, u64, u64)>,
    files: Vec<File>,
    /// The records within the plan, and the bytes of their batches.
    pub records: usize,
    pub bytes: u64,
    /// Whether a limit has ended the search, and not the plan's end.
    pub is_full: bool,
}

impl Found {
    /// The batches of these spans.
    pub fn parts(&self, spans: &[usize]) -> Vec<Part<File>> {
        let mut ranges: Vec<(usize, u64, u64)> = vec![];
        for (read, pos, len) in spans.iter().map(|index| self.places[*index]) {
            match ranges.last_mut() {
                Some(last) if last.0 == read && last.1 + last.2 == pos => last.2 += len,
                _ => ranges.push((read, pos, len)),
            }
        }
        ranges
            .into_iter()
            .map(|(read, pos, len)| Part::File { file: self.files[read].clone(), pos, len })
            .collect()
    }
}

pub(super) struct Reader {
    pub led: Arc<Led>,
    pub view: Arc<View>,
    pub plan: Plan,
    pub want: Want,
    /// A guess, so that one read is usually enough.
    pub bytes_per_record: u64,
}

impl Reader {
    /// After some batches, an error only ends the search. The next request meets it.
    pub async fn find(self) -> Result<Found, ErrorCode> {
        let (mut found, mut scanned) = (Found::default(), 0);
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
        found: &mut Found,
        scanned: &mut u64,
    ) -> Result<Option<Offset>, ErrorCode> {
        let (partition, view) = (&self.led.partition, &self.view);
        let end = match self.want.settings.share_read_committed {
            true => partition.committed_end(view, offset)?,
            false => view.high_watermark,
        };
        let missing = (self.plan.records_max - found.records) as u64;
        let len = missing.saturating_mul(self.bytes_per_record).min(self.want.bytes_max).max(*scanned);
        let len = (len + READ_BYTES_MIN).min(READ_BYTES_MAX);
        let located = view.log.locate(offset, len, view.high_watermark_at, true).await;
        let Some(range) = located.map_err(|cause| self.failed(cause))? else { return Ok(None) };
        let budget = self.led.context.budgets.fetch_conversion(partition.dir());
        let _memory = budget.ok_or(ErrorCode::KafkaStorageError)?.acquire(range.len as usize).await;
        *scanned += range.len;
        match view.log.read_range_verified(&range).await {
            Ok(batches) => Ok(self.take(&range, &batches, end, found)),
            Err(ReadError::Corrupt { first, .. }) => Err(match view.log.corrupt_range(first).await {
                Ok(Some(range)) if !view.log.is_truncated() => self.failed(range.into()),
                // The batch has been repaired or truncated since, or the disk fails. The client asks again.
                _ => ErrorCode::KafkaStorageError,
            }),
            Err(cause) => Err(self.failed(cause)),
        }
    }

    /// Adds those batches of `range` below `end` that the plan names. Returns the offset after them, unless the search is over.
    fn take(&self, range: &FileRange, bytes: &[u8], end: Offset, found: &mut Found) -> Option<Offset> {
        let read = found.files.len();
        found.files.push(range.file.clone());
        let aborted = self.aborted(range.offset, bytes);
        let (mut next, mut pos) = (range.offset, range.pos);
        for (header, batch) in BatchIter::new(bytes).map_while(Result::ok) {
            let (offsets, len) = (header.base_offset..header.next_offset(), batch.len() as u64);
            let ranges = self.ranges_from(offsets.start);
            if offsets.end > end || ranges.is_empty() {
                return None;
            }
            let overlapping = ranges.iter().take_while(|range| range.start < offsets.end);
            let planned: usize =
                overlapping.map(|it| count(&(it.start.max(offsets.start)..it.end.min(offsets.end)))).sum();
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
                found.places.push((read, pos, len));
            }
            pos += len;
            if found.records >= self.plan.records_max {
                found.is_full = true;
                return None;
            }
        }
        Some(next)
    }

    /// Says of each of these batches whether it is to be skipped as aborted. The first contains `from`.
    fn aborted(&self, from: Offset, batches: &[u8]) -> impl Fn(&BatchHeader) -> bool {
        let mut transactions: Vec<(ProducerId, Offset, Offset)> = vec![];
        if self.want.settings.share_read_committed && !self.view.aborted.is_empty() {
            let to =
                BatchIter::new(batches).map_while(Result::ok).map(|(header, _)| header.next_offset()).max();
            let overlapping = self.view.aborted.overlapping(from, to.unwrap_or(from));
            transactions.extend(overlapping.map(|it| (it.producer_id, it.marker, it.first)));
            transactions.sort_unstable();
        }
        move |header: &BatchHeader| {
            let (producer, last) = (header.producer_id, header.last_offset());
            let next = transactions.partition_point(|(id, marker, _)| (*id, *marker) < (producer, last));
            header.is_transactional()
                && transactions.get(next).is_some_and(|(id, _, first)| *id == producer && *first <= last)
        }
    }

    /// The errors are those of a Fetch. Corrupt records are never skipped.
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
