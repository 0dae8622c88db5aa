//! A snapshot of a log for its readers: bounds and segments of one moment, published as one value and cheap to clone.
//! Reads through it need nothing from the log's owner.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use norn_env::task;
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{LeaderEpoch, Offset};
use smallvec::SmallVec;

use super::sent_range::SentRange;
use crate::cleaning::checkpoint::CleanerCheckpoint;
use crate::decoding::Decoding;
use crate::epoch_cache::EpochCache;
use crate::error::ReadError;
use crate::observation::Located;
use crate::segment::Segment;
use crate::segment::reader::{FileRange, Wanted};
use crate::segment::timestamps::TimestampedOffset;
use crate::segment::validation::{Check, valid_prefix};

/// The length in bytes at which verifying batches takes longer than other tasks should wait.
const LONG_BYTES: usize = 8 << 20;

/// The position of a batch boundary in a log's files. Later positions compare greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FilePosition {
    /// Base offset of the segment.
    pub segment: Offset,
    pub byte: u64,
}

/// A log at one moment. Segments that retention or the cleaner removes afterwards remain readable through it.
#[derive(Clone, Debug)]
pub struct LogView {
    /// The log start offset.
    pub start: Offset,
    /// The log end offset: the next record's.
    pub end: Offset,
    /// The segments in rising order of their base offsets; never empty.
    pub segments: Arc<[Arc<Segment>]>,
    pub epochs: Arc<EpochCache>,
    pub cleaning: Arc<CleanerCheckpoint>,
    /// The truncations that had begun.
    pub(super) truncations: usize,
    pub(super) truncations_now: Arc<AtomicUsize>,
}

impl LogView {
    /// Returns whether the log was truncated since this view was taken, or is being truncated. Data beyond the new end no longer
    /// matches the view, and may look corrupt.
    pub fn is_truncated(&self) -> bool {
        self.truncations_now.load(Relaxed) != self.truncations
    }

    /// Replaces a read error that a concurrent truncation may have caused.
    fn checked<T>(&self, read: Result<T, ReadError>) -> Result<T, ReadError> {
        match read {
            Err(ReadError::Corrupt { .. }) if self.is_truncated() => Err(ReadError::Truncated),
            other => other,
        }
    }

    /// Finds the batch that contains `offset` and the complete batches after it, up to `max_bytes` and to `limit`,
    /// the file position of the high watermark. The range may be shorter: it ends with its segment, and where the
    /// next bytes have to be verified first. The first batch may exceed `max_bytes`. `None` if `offset` is at the limit.
    ///
    /// Readers get only bytes that this process wrote, or whose CRCs it has verified.
    pub async fn locate(
        &self,
        offset: Offset,
        max_bytes: u64,
        limit: FilePosition,
    ) -> Result<Option<FileRange>, ReadError> {
        self.locate_range(offset, max_bytes, limit, true, None).await
    }

    /// Like [`LogView::locate`], for a range that the caller sends without verifying it. No header in it has changed, and pages
    /// that came from the disk again were verified. Reads through the range's file fail if the disk returns other bytes later.
    ///
    /// Without `min_one`, the result is also `None` if the first batch is larger than `max_bytes`.
    ///
    /// A request that waits for more records locates a growing range again and again. It passes the length of its last one as
    /// `located_bytes`, whose headers are not read again.
    pub async fn locate_to_send(
        &self,
        offset: Offset,
        max_bytes: u64,
        limit: FilePosition,
        min_one: bool,
        located_bytes: u64,
    ) -> Result<Option<FileRange>, ReadError> {
        self.locate_range(offset, max_bytes, limit, min_one, Some(located_bytes)).await
    }

    async fn locate_range(
        &self,
        offset: Offset,
        max_bytes: u64,
        limit: FilePosition,
        min_one: bool,
        compare_after: Option<u64>,
    ) -> Result<Option<FileRange>, ReadError> {
        if offset < self.start || offset > self.end {
            return Err(ReadError::OutOfRange { offset, start: self.start, end: self.end });
        }
        if offset == self.end {
            return Ok(None);
        }
        let Some(segment) = self.segment_of(offset) else { return Ok(None) };
        if segment.base() > limit.segment {
            return Ok(None);
        }
        let end = if segment.base() == limit.segment { limit.byte } else { segment.size() };
        let wanted = Wanted { offset, max_bytes, end, min_one, compare_after };
        let Some(range) = self.checked(segment.locate(wanted, &self.epochs).await)? else { return Ok(None) };
        norn_env::observe!({
            let end_min = if self.is_truncated() { None } else { segment.end_min(&range, wanted) };
            Located { range: range.clone(), end_min: end_min.unwrap_or(0) }
        });
        let is_sent = compare_after.is_some();
        Ok(Some(if is_sent { SentRange::protect(range, segment, &self.epochs) } else { range }))
    }

    /// Reads the batches that [`LogView::locate`] finds, at least one, and verifies them again: their CRCs, and also their offsets
    /// and leader epochs, which no CRC covers. This is for readers that would spread a flipped bit, such as replication.
    pub async fn read_verified(
        &self,
        offset: Offset,
        max_bytes: u64,
        limit: FilePosition,
    ) -> Result<Option<Bytes>, ReadError> {
        let Some(range) = self.locate(offset, max_bytes, limit).await? else { return Ok(None) };
        self.read_range_verified(&range).await.map(Some)
    }

    /// Like [`LogView::read_verified`], for a range that this view has located. It may end early, before a corrupt batch.
    pub async fn read_range_verified(&self, range: &FileRange) -> Result<Bytes, ReadError> {
        let verified = self.verify(range).await;
        // After a truncation the same place may contain valid records of another leader.
        if self.is_truncated() {
            return Err(ReadError::Truncated);
        }
        verified
    }

    /// The valid batches at the beginning of the range. Fails if the first is corrupt.
    async fn verify(&self, range: &FileRange) -> Result<Bytes, ReadError> {
        let path = range.file.path();
        let offset = range.offset;
        let bytes = range.file.read_at(range.pos, range.len as usize).await.map_err(ReadError::io(path))?;
        let claimed = BatchHeader::parse(&bytes).ok().filter(|first| first.last_offset() >= offset);
        let base = match claimed.map(|first| first.base_offset) {
            // Only the batches before it can confirm that the first one begins earlier.
            Some(base) if base < offset && self.corrupt_range(offset).await?.is_none() => base,
            _ => offset,
        };
        let check = || valid_prefix(&bytes, base, Check::CrcAndEpoch(&self.epochs));
        match task::compute(bytes.len() > LONG_BYTES, check) {
            (0, _) => {
                let file = path.to_owned();
                let position = range.pos;
                Err(ReadError::Corrupt { file, position, first: offset, next: offset.plus(1) })
            }
            (len, _) => Ok(bytes.slice(..len)),
        }
    }

    /// Returns the first record with a timestamp of at least `timestamp` (Unix ms). Corrupt batches are skipped.
    pub async fn offset_for_timestamp(
        &self,
        timestamp: i64,
        decoding: &Decoding,
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        self.search_timestamp(timestamp, decoding, &|_| true).await
    }

    /// Like [`LogView::offset_for_timestamp`], but fails at corrupt batches that a repair may bring back, since the record may be
    /// among them. `is_lost` gets their first offset.
    pub async fn search_timestamp(
        &self,
        timestamp: i64,
        decoding: &Decoding,
        is_lost: &(dyn Fn(Offset) -> bool + Sync),
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        // Batches that were appended since may have an epoch that this view does not know.
        let may_skip = |first: Offset| first >= self.end || is_lost(first);
        for segment in self.segments.iter().filter(|s| s.max_timestamp() >= timestamp) {
            let found =
                segment.find_timestamp(timestamp, self.start, &self.epochs, decoding, &may_skip).await;
            let found = self.checked(found)?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The first record with the largest timestamp of the log (ListOffsets -3, KIP-734). If no record has a
    /// timestamp, this is the first of all, with -1.
    pub async fn max_timestamp(&self, decoding: &Decoding) -> Result<Option<TimestampedOffset>, ReadError> {
        self.search_max_timestamp(decoding, &|_| true).await
    }

    /// Like [`LogView::max_timestamp`], but treats corrupt batches as [`LogView::search_timestamp`] does.
    pub async fn search_max_timestamp(
        &self,
        decoding: &Decoding,
        is_lost: &(dyn Fn(Offset) -> bool + Sync),
    ) -> Result<Option<TimestampedOffset>, ReadError> {
        let Some(max) = self.segments.iter().map(|s| s.max_timestamp()).max() else { return Ok(None) };
        let found = self.search_timestamp(max, decoding, is_lost).await?;
        if found.is_some() {
            return Ok(found);
        }
        // The record with the largest timestamp lies below the log start offset, in a segment that is still there.
        let (first, others) = self.segments.split_first().expect("one of them has the largest timestamp");
        let left = first.max_timestamp_since(self.start, &self.epochs, decoding).await?;
        match left.into_iter().chain(others.iter().map(|s| s.max_timestamp())).max() {
            Some(max) => self.search_timestamp(max, decoding, is_lost).await,
            None => Ok(None),
        }
    }

    /// The largest epoch up to `epoch` and its end offset; see [`EpochCache::end_of_epoch`].
    pub fn end_of_epoch(&self, epoch: LeaderEpoch) -> (LeaderEpoch, Offset) {
        self.epochs.end_of_epoch(epoch, self.end)
    }

    /// The epoch of the record at `offset`.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.epochs.epoch_at(offset)
    }

    /// Returns whether the segment that contains `offset` may have batches without records.
    pub fn has_empty_batches(&self, offset: Offset) -> bool {
        self.segment_of(offset).is_some_and(|segment| segment.has_empty_batches())
    }

    /// The largest timestamp of the first batch with records, from the batch that contains `offset` on. For a batch without one, it
    /// is the time at which the segment got its first such batch. Corrupt bytes hide the rest of their segment.
    pub async fn first_timestamp_from(&self, offset: Offset) -> Result<Option<i64>, ReadError> {
        for segment in self.segments.iter().filter(|segment| segment.next_offset() > offset) {
            let found = segment.first_timestamp_from(offset).await?;
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Bytes in the log's segments.
    pub fn size(&self) -> u64 {
        self.segments.iter().map(|s| s.size()).sum()
    }

    pub(crate) fn segment_of(&self, offset: Offset) -> Option<&Arc<Segment>> {
        segment_of(&self.segments, offset)
    }
}

/// The state of a log between two operations. Its owner reads this copy while the next operation borrows the log.
#[derive(Clone, Debug)]
pub struct LogSnapshot {
    pub view: LogView,
    /// Ends of the last appends with their file positions, rising.
    pub(super) boundaries: SmallVec<[(Offset, FilePosition); 2]>,
}

impl LogSnapshot {
    /// Returns whether [`LogSnapshot::position_of`] is exact for this offset, whatever the page cache has.
    pub fn knows_position_of(&self, offset: Offset) -> bool {
        self.boundaries.binary_search_by_key(&offset, |(at, _)| *at).is_ok()
    }

    /// Like [`PartitionLog::position_of`](super::PartitionLog::position_of), at the moment of the snapshot.
    pub fn position_of(&self, offset: Offset) -> FilePosition {
        match self.boundaries.binary_search_by_key(&offset, |(at, _)| *at) {
            Ok(at) => self.boundaries[at].1,
            Err(_) => indexed_position(&self.view.segments, offset),
        }
    }
}

/// The file position of the batch boundary `offset`, or that of an index entry before it if the boundary is not found without
/// waiting for the disk.
pub(crate) fn indexed_position(segments: &[Arc<Segment>], offset: Offset) -> FilePosition {
    // A boundary between two segments is the end of the earlier one: the later may be empty.
    let segment = segment_of(segments, offset).unwrap_or(&segments[0]);
    FilePosition { segment: segment.base(), byte: segment.cached_boundary(offset) }
}

/// The segment that contains `offset`.
pub(crate) fn segment_of(segments: &[Arc<Segment>], offset: Offset) -> Option<&Arc<Segment>> {
    let after = segments.partition_point(|s| s.base() <= offset);
    segments.get(after.checked_sub(1)?)
}
