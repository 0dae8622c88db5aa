//! Finds records in a segment. Readers get only bytes that this process wrote, or whose CRCs it has verified.
//!
//! Those bytes may be sent with `sendfile`. All others are first read and verified, one index interval at a time, and a bit per
//! interval records that. Corruption makes only the affected offsets unreadable: the batches around it are located one by one.
//! Before bytes are sent without being read, their headers are also compared with the interval's [`Digest`]. An interval
//! without one is verified again.

use std::ops::Range;
use std::sync::Arc;

use norn_env::disk::File;
use norn_env::task;
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::Offset;

use super::batch_scanner::{BatchScanner, CHUNK_LONG, CHUNK_SHORT, Next};
use super::digest::{Digest, HeaderReader};
use super::index::{Entry, floor_by_offset, floor_by_position};
use super::validation::{Check, confirmed_boundary, valid_prefix};
use super::{Interval, Segment};
use crate::epoch_cache::EpochCache;
use crate::error::ReadError;

/// Bytes that one read of a range verifies. Longer ranges take several requests.
const CHECK_BYTES_MAX: u64 = 1 << 20;
/// From this many bytes on, a thread for blocking work verifies them: the CRC takes about 10 µs.
const CHECK_INLINE_MAX: usize = 64 << 10;

/// Complete, verified batches in a segment's file, to be sent as they are.
#[derive(Clone, Debug)]
pub struct FileRange {
    pub file: File,
    /// First byte.
    pub pos: u64,
    /// Length in bytes.
    pub len: u64,
    /// The requested offset, which lies in the first batch.
    pub offset: Offset,
}

/// The parameters of a read from a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub offset: Offset,
    pub max_bytes: u64,
    /// The reader may see the segment's bytes before this position.
    pub end: u64,
    /// Whether the first batch is returned even if it is larger than `max_bytes` (KIP-74).
    pub min_one: bool,
    /// Set if headers are compared with their digests. The reader has just done that for this many bytes at the beginning.
    pub compare_after: Option<u64>,
}

impl Segment {
    /// The batch with the requested offset and as many after it as fit. `None` if the first does not fit either, or
    /// lies at or after `wanted.end`.
    pub(crate) async fn locate(
        &self,
        wanted: Wanted,
        epochs: &Arc<EpochCache>,
    ) -> Result<Option<FileRange>, ReadError> {
        let Some(home) = self.home_interval(wanted.offset).await? else {
            return Err(self.corrupt(0, self.base, self.next_offset()));
        };
        if home.start >= wanted.end {
            return Ok(None);
        }

        let last = home.start.saturating_add(wanted.max_bytes.max(1)).min(wanted.end);
        let verified_to = match wanted.compare_after {
            None => self.verify(home, last, epochs).await?,
            Some(compared) => {
                // The first batch begins within this distance of its index entry.
                let last = last.saturating_add(u64::from(self.interval)).min(wanted.end);
                self.compare_headers(home, last, home.start.saturating_add(compared), epochs).await?
            }
        };
        if verified_to <= home.start {
            return self.locate_among_corrupt(home, wanted, epochs).await;
        }

        let end = verified_to.min(wanted.end);
        let Some(first) = self.find(home, wanted.offset).await? else {
            return self.locate_among_corrupt(home, wanted, epochs).await;
        };
        if first.position >= end {
            return Ok(None);
        }

        let target = first.position.saturating_add(wanted.max_bytes);
        let end = if end <= target { end } else { self.whole_batches(home, &first, target, end).await? };
        let oversized = end > target && !wanted.min_one;
        if oversized {
            return Ok(None);
        }
        Ok(Some(self.range(first.position, end, wanted.offset)))
    }

    /// The position that a range of valid batches reaches at least: that of the last index entry within the reader's limits.
    /// `None` if the index is not in memory.
    pub(crate) fn end_min(&self, range: &FileRange, wanted: Wanted) -> Option<u64> {
        let entry_before = |byte: u64| Some(self.interval(|entries| floor_by_position(entries, byte))?.start);
        entry_before(entry_before(range.pos)?.saturating_add(wanted.max_bytes).min(wanted.end))
    }

    fn range(&self, pos: u64, end: u64, offset: Offset) -> FileRange {
        FileRange { file: self.file.clone(), pos, len: end - pos, offset }
    }

    /// An offset above the records before position `byte`: the end of their interval, or of the segment if its index is not in memory.
    pub(crate) fn offset_above(&self, byte: u64) -> Offset {
        let last = self.interval(|entries| floor_by_position(entries, byte.saturating_sub(1)));
        last.map_or_else(|| self.next_offset(), |last| last.next)
    }

    /// The interval that contains `offset`. `None` if the segment has no valid batch.
    pub(super) async fn home_interval(&self, offset: Offset) -> Result<Option<Interval>, ReadError> {
        let delta = u32::try_from(offset.0.saturating_sub(self.base.0)).unwrap_or(u32::MAX);
        self.loaded_interval(|entries| floor_by_offset(entries, delta)).await
    }

    /// The interval whose index entry `find` picks, with the index loaded if needed.
    pub(super) async fn loaded_interval(
        &self,
        find: impl Fn(&[Entry]) -> Option<usize>,
    ) -> Result<Option<Interval>, ReadError> {
        loop {
            self.load().await.map_err(ReadError::io(self.file.path()))?;
            let found = self.interval(&find);
            // The owner may have unloaded the index again in the meantime.
            if found.is_some() || self.is_loaded() {
                return Ok(found);
            }
        }
    }

    /// Verifies intervals from `from` on, until one ends at or after byte `to`. Returns the position up to which all
    /// are valid.
    async fn verify(&self, from: Interval, to: u64, epochs: &Arc<EpochCache>) -> Result<u64, ReadError> {
        let mut slot = from.slot;
        let mut checked_to = 0;
        loop {
            let (verified_to, unverified) = self.verified_run(slot, to);
            let verified_to = verified_to.max(checked_to);
            let Some(unverified) = unverified.filter(|unverified| unverified.start < to) else {
                return Ok(verified_to);
            };
            let run = self.run_from(unverified, to, |next| !next.verified);
            let valid = self.verify_run(&run, epochs).await?;
            match (run.get(valid), run.last()) {
                (Some(corrupt), _) => return Ok(corrupt.start),
                (None, Some(last)) => {
                    slot = last.slot + 1;
                    checked_to = last.end;
                }
                (None, None) => return Ok(verified_to),
            }
        }
    }

    /// Like [`Segment::verify`], and also verifies the intervals whose headers do not match their digests. Headers before byte
    /// `compared_to` are not read again.
    async fn compare_headers(
        &self,
        mut from: Interval,
        to: u64,
        compared_to: u64,
        epochs: &Arc<EpochCache>,
    ) -> Result<u64, ReadError> {
        loop {
            let run = self.run_from(from, to, |_| true);
            let last = run.last().copied().unwrap_or(from);
            let unchanged = HeaderReader::new(&self.file, last.end).count_unchanged(&run, compared_to).await;
            let unchanged = &run[..unchanged.map_err(ReadError::io(self.file.path()))?];
            let doubtful = &run[self.count_with_digests(unchanged)..];
            let valid = self.verify_run(doubtful, epochs).await?;
            if let Some(corrupt) = doubtful.get(valid) {
                return Ok(corrupt.start);
            }

            let Some(next) = self.interval_after(last, to) else { return Ok(last.end) };
            from = next;
            // Reads from the page cache never yield.
            tokio::task::yield_now().await;
        }
    }

    /// How many of these intervals, from the first on, still have a digest. Reading their headers may have loaded pages.
    fn count_with_digests(&self, run: &[Interval]) -> usize {
        let state = self.state_after_loads();
        let has_digest = |interval: &&Interval| {
            state.interval_of(interval.slot, self.base).is_some_and(|current| current.digest.is_some())
        };
        run.iter().take_while(has_digest).count()
    }

    /// Returns whether these bytes are still valid. They belong to a range that [`Segment::locate`] has found for `offset`.
    pub(crate) async fn is_unchanged(
        &self,
        bytes: Range<u64>,
        offset: Offset,
        epochs: &Arc<EpochCache>,
    ) -> Result<bool, ReadError> {
        let first = self.interval_at(bytes.start).await?;
        let verified_to = self.compare_headers(first, bytes.end, 0, epochs).await?;
        if verified_to >= bytes.end {
            return Ok(true);
        }

        // The invalid batches of an interval may lie outside the range.
        let home = self.interval_at(verified_to).await?;
        let offset = offset.max(home.first);
        let wanted =
            Wanted { offset, max_bytes: u64::MAX, end: bytes.end, min_one: true, compare_after: None };
        let valid = self.locate_among_corrupt(home, wanted, epochs).await?;
        Ok(valid.is_some_and(|valid| valid.pos + valid.len >= bytes.end))
    }

    /// The interval that contains the byte at `position`.
    async fn interval_at(&self, position: u64) -> Result<Interval, ReadError> {
        let found = self.loaded_interval(|entries| floor_by_position(entries, position)).await?;
        found.ok_or(ReadError::Truncated)
    }

    /// `first` and the intervals that follow it while they `belong`, until one ends at or after byte `to`, or they fill one read.
    fn run_from(&self, first: Interval, to: u64, belong: impl Fn(&Interval) -> bool) -> Vec<Interval> {
        let to = to.min(first.start + CHECK_BYTES_MAX);
        std::iter::successors(Some(first), |last| self.interval_after(*last, to).filter(&belong)).collect()
    }

    /// The interval that begins where `last` ends, if that is before byte `to`.
    fn interval_after(&self, last: Interval, to: u64) -> Option<Interval> {
        if last.end >= to {
            return None;
        }
        self.interval(|_| Some(last.slot + 1)).filter(|next| next.start == last.end)
    }

    /// Reads adjacent intervals. Returns how many of them, from the first on, are valid, and marks those as verified.
    async fn verify_run(&self, run: &[Interval], epochs: &Arc<EpochCache>) -> Result<usize, ReadError> {
        let (Some(first), Some(last)) = (run.first(), run.last()) else { return Ok(0) };
        norn_env::sometimes!("records-checked-before-read");
        let start = first.start;
        let len = (last.end - start) as usize;
        let bytes = self.file.read_at(start, len).await.map_err(ReadError::io(self.file.path()))?;
        let loads = self.state_after_loads().loads;

        let run = run.to_vec();
        let epochs = epochs.clone();
        let check = move || {
            let if_valid = |interval: Interval| {
                let bytes = bytes.get((interval.start - start) as usize..(interval.end - start) as usize)?;
                let (len, next) = valid_prefix(bytes, interval.first, Check::CrcAndEpoch(&epochs));
                let is_valid = len == bytes.len() && next == interval.next;
                is_valid.then(|| Interval { digest: Some(Digest::from_batches(bytes)), ..interval })
            };
            run.into_iter().map_while(if_valid).collect::<Vec<_>>()
        };
        let valid =
            if len > CHECK_INLINE_MAX { task::blocking("check records", check).await } else { check() };
        self.mark_verified(&valid, loads);
        Ok(valid.len())
    }

    /// The batch with `offset` in a verified interval. `None` if its headers contradict one another: bits that
    /// flipped since the check may make one batch claim the offsets of the next.
    async fn find(&self, home: Interval, offset: Offset) -> Result<Option<BatchPosition>, ReadError> {
        if offset == home.first {
            return Ok(Some(BatchPosition { position: home.start, len: None }));
        }
        let mut scanner = BatchScanner::new(&self.file, home.start, home.first, home.end, CHUNK_SHORT);
        loop {
            match scanner.next(Check::Header).await.map_err(ReadError::io(self.file.path()))? {
                Next::Batch { position, header } if header.next_offset() > offset => {
                    let next = scanner.next(Check::Header).await.map_err(ReadError::io(self.file.path()))?;
                    let agrees = match next {
                        Next::Batch { .. } => true,
                        Next::End => header.next_offset() == home.next,
                        Next::Corrupt => false,
                    };
                    let found = BatchPosition { position, len: Some(header.total_len() as u64) };
                    return Ok(agrees.then_some(found));
                }
                Next::Batch { .. } => {}
                Next::Corrupt | Next::End => return Ok(None),
            }
        }
    }

    /// The end of the last complete batch before byte `target`, or of the first batch if it does not fit. All bytes
    /// up to `end`, which lies after `target`, are valid.
    async fn whole_batches(
        &self,
        home: Interval,
        first: &BatchPosition,
        target: u64,
        end: u64,
    ) -> Result<u64, ReadError> {
        // Index entries are at batch boundaries.
        let boundary = self.interval(|entries| floor_by_position(entries, target));
        if let Some(boundary) = boundary.filter(|b| b.start > first.position) {
            return Ok(boundary.start.min(end));
        }
        let first_len = match first.len {
            Some(len) => len,
            None => {
                let mut scanner = BatchScanner::new(&self.file, home.start, home.first, end, CHUNK_SHORT);
                match scanner.next(Check::Header).await.map_err(ReadError::io(self.file.path()))? {
                    Next::Batch { header, .. } => header.total_len() as u64,
                    Next::Corrupt | Next::End => {
                        return Err(self.corrupt(home.start, home.first, home.next));
                    }
                }
            }
        };
        self.last_boundary(first.position, first_len, target, end).await
    }

    /// The last batch boundary at or before `target`, but at least the end of the batch at `position`.
    async fn last_boundary(&self, position: u64, len: u64, target: u64, end: u64) -> Result<u64, ReadError> {
        let mut boundary = position + len;
        while boundary < end.min(target) {
            let len = (end - boundary).min(CHUNK_SHORT as u64) as usize;
            let bytes = self.file.read_at(boundary, len).await.map_err(ReadError::io(self.file.path()))?;
            let before = boundary;
            while let Ok(header) = BatchHeader::parse(&bytes[(boundary - before) as usize..]) {
                let next = boundary + header.total_len() as u64;
                if next > target.min(end) {
                    return Ok(boundary);
                }
                boundary = next;
                if boundary - before >= bytes.len() as u64 {
                    break;
                }
            }
            if boundary == before {
                break;
            }
        }
        Ok(boundary.min(end))
    }

    /// Like [`Segment::locate`], in an interval with corrupt batches: verifies batch by batch.
    async fn locate_among_corrupt(
        &self,
        home: Interval,
        wanted: Wanted,
        epochs: &Arc<EpochCache>,
    ) -> Result<Option<FileRange>, ReadError> {
        let check = Check::CrcAndEpoch(epochs);
        let mut scanner = BatchScanner::new(&self.file, home.start, home.first, home.end, CHUNK_LONG);
        let first = match self.seek(&mut scanner, home, wanted.offset, check).await? {
            Ok(position) => position,
            Err(range) => return Err(self.corrupt(range.position, range.first, range.next)),
        };
        let mut end = scanner.position();
        if first >= wanted.end || (end - first > wanted.max_bytes && !wanted.min_one) {
            return Ok(None);
        }

        let io = || ReadError::io(self.file.path());
        while let Next::Batch { position, .. } = scanner.next(check).await.map_err(io())? {
            if scanner.position() - first > wanted.max_bytes || position >= wanted.end {
                break;
            }
            end = scanner.position();
        }
        Ok(Some(self.range(first, end, wanted.offset)))
    }

    /// The end of the last batch before `offset`, if the page cache has what is needed to find it and no header is corrupt; else an
    /// earlier batch boundary.
    pub(crate) fn cached_boundary(&self, offset: Offset) -> u64 {
        if offset >= self.next_offset() {
            return self.size();
        }
        let delta = u32::try_from(offset.0.saturating_sub(self.base.0)).unwrap_or(u32::MAX);
        let Some(home) = self.interval(|entries| floor_by_offset(entries, delta)) else { return 0 };
        let read =
            |at: u64| self.file.read_cached(at, (home.end - at).min(CHUNK_SHORT as u64) as usize)?.ok();
        confirmed_boundary(home.start..home.end, home.first, offset, read)
    }

    pub(super) fn corrupt(&self, position: u64, first: Offset, next: Offset) -> ReadError {
        norn_env::sometimes!("corrupt-records-refused");
        ReadError::Corrupt { file: self.file.path().to_owned(), position, first, next }
    }
}

/// A batch in the file.
#[derive(Clone, Copy, Debug)]
struct BatchPosition {
    position: u64,
    /// The batch's length, if the search has read its header.
    len: Option<u64>,
}
