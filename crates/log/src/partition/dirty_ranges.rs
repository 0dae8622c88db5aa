//! The ranges that a log has written and not submitted to its disk's group commits yet.

use norn_env::disk::File;
use norn_protocol::types::Offset;
use smallvec::SmallVec;

use crate::durability::{COPIED_RANGE_BYTES_MAX, DirtyRange, Pieces};

/// Written ranges, at most one per segment.
#[derive(Debug, Default)]
pub(crate) struct DirtyRanges {
    ranges: SmallVec<[DirtyRange; 1]>,
}

impl DirtyRanges {
    /// Adds bytes that were written at `position`, which is the end of the segment's range so far. With `keep_bytes`
    /// they stay in memory for the journal.
    pub fn add(&mut self, segment: Offset, file: &File, position: u64, bytes: Pieces, keep_bytes: bool) {
        let len: u64 = bytes.iter().map(|b| b.len() as u64).sum();
        let range = match self.ranges.last_mut() {
            Some(last) if last.segment == segment => last,
            _ => {
                let empty =
                    DirtyRange { segment, file: file.clone(), position, len: 0, bytes: Pieces::new() };
                self.ranges.push(empty);
                self.ranges.last_mut().expect("a range was just added")
            }
        };
        assert_eq!(range.position + range.len, position, "a segment is written without gaps");

        let has_bytes = range.len == 0 || !range.bytes.is_empty();
        range.len += len;
        if !keep_bytes || !has_bytes || range.len > COPIED_RANGE_BYTES_MAX {
            range.bytes = Pieces::new();
        } else if range.bytes.is_empty() {
            range.bytes = bytes;
        } else {
            range.bytes.extend(bytes);
        }
    }

    /// Drops what a truncation removed: the ranges of later segments, and those of `segment` from byte `len` on.
    pub fn truncate(&mut self, segment: Offset, len: u64) {
        self.ranges.retain(|r| r.segment < segment || (r.segment == segment && r.position < len));
        if let Some(last) =
            self.ranges.last_mut().filter(|r| r.segment == segment && r.position + r.len > len)
        {
            last.len = len - last.position;
            last.bytes = Pieces::new();
        }
    }

    /// Drops the range of a removed segment.
    pub fn remove(&mut self, segment: Offset) {
        self.ranges.retain(|r| r.segment != segment);
    }

    /// Frees the bytes in memory. The ranges will be synced in place.
    pub fn drop_bytes(&mut self) {
        for range in &mut self.ranges {
            range.bytes = Pieces::new();
        }
    }

    pub fn ranges(&self) -> &[DirtyRange] {
        &self.ranges
    }

    pub fn take(&mut self) -> SmallVec<[DirtyRange; 1]> {
        std::mem::take(&mut self.ranges)
    }
}
