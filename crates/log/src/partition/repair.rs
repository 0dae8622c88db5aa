//! Replaces corrupt records by those of another replica.
//!
//! A leader epoch and an offset permanently identify one record, and followers store batches exactly as their leader does. So
//! another replica's batches are byte-identical to the lost ones, and fit in their place. All other records, positions and
//! indexes are unchanged. This no longer holds after compaction: see [`crate::RepairedSegment`].

use bytes::Bytes;
use norn_env::disk::Open;
use norn_protocol::batch::{BatchHeader, BatchIter};
use norn_protocol::types::Offset;

use super::{LogView, PartitionLog};
use crate::error::{LogError, ReadError};
use crate::segment::recovery_scan::CorruptRange;
use crate::segment::validation::{Check, Validity, validate};
use crate::segment::{LOG_SUFFIX, Opened, SEGMENT_BYTES_MAX, Segment, path};

/// Valid batches for a part of a corrupt range.
#[derive(Clone, Debug)]
pub struct Replacement {
    /// Base offset of the segment.
    segment: Offset,
    position: u64,
    batches: Bytes,
    /// The old and the new size, if the segment is closed and has lost its end.
    resized: Option<(u64, u64)>,
    max_ts: i64,
    first: Offset,
    /// The truncations that had begun when the corrupt range was found.
    truncations: usize,
    next: Offset,
    /// Whether all of the segment's remaining records are deleted. An empty segment at `first` then replaces it, and the next
    /// repair writes the batches.
    is_rebased: bool,
}

impl Replacement {
    /// The offset after its last record.
    pub fn next_offset(&self) -> Offset {
        self.next
    }

    /// The part of `range` that is still corrupt once this replacement is written.
    pub fn rest_of(&self, range: &CorruptRange) -> Option<CorruptRange> {
        if self.is_rebased || self.next >= range.next {
            return None;
        }
        let position = self.position + self.batches.len() as u64;
        Some(CorruptRange { position, end: range.end.max(position), first: self.next, ..range.clone() })
    }

    /// The headers of its batches.
    pub fn headers(&self) -> Vec<BatchHeader> {
        BatchIter::new(&self.batches).map_while(Result::ok).map(|(header, _)| header).collect()
    }
}

impl LogView {
    /// The corrupt range that contains `offset`; `None` if the batch there is valid, or if the log has no record of that range.
    /// The log start may lie within the range, so that its first offset, by which readers report it, is a deleted one.
    pub async fn corrupt_range(&self, offset: Offset) -> Result<Option<CorruptRange>, ReadError> {
        let kept = offset.max(self.start);
        let Some(segment) = self.segment_of(kept) else { return Ok(None) };
        if segment.base() > offset || kept >= self.end {
            return Ok(None);
        }

        let range = segment.corrupt_range(kept, &self.epochs).await?;
        if offset < kept && range.as_ref().is_some_and(|range| range.first <= offset) {
            norn_env::sometimes!("rare: log start lies within a corrupt batch");
        }
        Ok(range.filter(|range| range.first <= offset))
    }

    /// Selects the batches that belong in the range from another replica's batches, which begin at the range's first offset.
    /// Returns `None` if there are none. Offsets, leader epochs and lengths must match the lost batches, and the cleaner must not
    /// have reached them.
    pub fn replacement(&self, range: &CorruptRange, batches: &Bytes) -> Option<Replacement> {
        let segment = self.segment_of(range.first).filter(|segment| segment.base() >= self.cleaning.reach)?;
        let Some(Ok((first, _))) = BatchIter::new(batches).next() else { return None };

        let is_lost_tail = self.segments.get(1).is_some_and(|second| second.base() == range.next);
        if is_lost_tail && range.first < first.base_offset && first.base_offset <= self.start {
            return Some(Replacement {
                segment: segment.base(),
                position: 0,
                batches: Bytes::new(),
                resized: None,
                max_ts: -1,
                first: first.base_offset,
                truncations: self.truncations,
                next: first.base_offset,
                is_rebased: true,
            });
        }

        let mut len = 0;
        let mut next = range.first;
        let mut max_ts = -1;
        while next < range.next {
            let rest = &batches[len..];
            match validate(rest, rest.len() as u64, next, Check::CrcAndEpoch(&self.epochs)) {
                Validity::Valid(header) if header.next_offset() <= range.next => {
                    len += header.total_len();
                    next = header.next_offset();
                    max_ts = max_ts.max(header.records_max_timestamp());
                }
                _ => break,
            }
        }

        let size = segment.size();
        let end = range.position + len as u64;
        let is_whole = next == range.next;
        // A closed segment that has lost its end may have less or more space than the batches need.
        let is_closed = self.segments.last().is_some_and(|last| last.base() != segment.base());
        let fits = if is_whole { end == range.end } else { end <= range.end };
        let resized = if is_closed && range.end == size {
            let new_size = if is_whole { end } else { end.max(size) };
            Some((size, new_size))
        } else if fits {
            None
        } else {
            return None;
        };
        if len == 0 || end > SEGMENT_BYTES_MAX {
            return None;
        }

        Some(Replacement {
            segment: segment.base(),
            position: range.position,
            batches: batches.slice(..len),
            resized,
            max_ts,
            first: range.first,
            truncations: self.truncations,
            next,
            is_rebased: false,
        })
    }
}

impl PartitionLog {
    /// Writes the replacement of corrupt records, which is durable when this returns. Returns false, and writes nothing, if the
    /// log was truncated or has deleted or cleaned the segment since the corrupt range was found, or if another replacement was first.
    pub async fn repair(&mut self, replacement: Replacement) -> Result<bool, LogError> {
        let found = self.segments.iter().find(|known| known.base() == replacement.segment).cloned();
        let Some(segment) = found else { return Ok(false) };
        if replacement.truncations != self.truncations.begun() {
            return Ok(false);
        }
        if replacement.segment < self.cleaning().reach {
            return Ok(false);
        }
        if replacement.resized.is_some_and(|(known, _)| known != segment.size()) {
            return Ok(false);
        }
        self.begin_operation()?;
        if replacement.is_rebased {
            self.rebase_first_segment(replacement.first).await?;
            self.in_operation = false;
            return Ok(true);
        }

        let Replacement { position, batches, resized, max_ts, first, .. } = replacement;
        let replaced = if segment.base() == self.writer.segment().base() {
            segment.replace_in_active(position, batches, first, max_ts).await
        } else {
            // The index knows nothing of these batches, so the next startup scans the segment instead.
            self.files.remove_file(&segment.index_path()).await?;
            self.files.sync_dir().await?;
            segment.replace(position, batches, resized.map(|(_, size)| size), first, max_ts).await
        };
        replaced.map_err(|e| self.files.failed("repair", segment.file().path(), e))?;
        self.in_operation = false;
        Ok(true)
    }

    /// Replaces the first segment, which is closed, by an empty one from `base` on. Startup that finds both removes the old one.
    async fn rebase_first_segment(&mut self, base: Offset) -> Result<(), LogError> {
        let path = path(&self.files.dir, base, LOG_SUFFIX);
        let file = self.files.disk.open_cached(&path, Open::CreateNew).await;
        let file = file.map_err(|e| self.files.failed("create", &path, e))?;
        self.files.sync_dir().await?;
        let next = self.segments[0].next_offset();
        let opened = Opened { verified_from: u64::MAX, ..Opened::empty(next) };
        let empty =
            Segment::opened(self.files.disk.clone(), file, base, self.config.index_interval_bytes, opened);
        let mut segments = self.segments.to_vec();
        segments.insert(1, empty.into());
        self.segments = segments.into();
        self.remove_first_segments(1).await
    }
}
