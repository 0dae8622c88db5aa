//! Scans one stored segment, and verifies each batch by its CRC, its offset and its leader epoch.

use std::io;
use std::ops::ControlFlow;

use norn_protocol::batch::{Batch, HEADER_LEN};
use norn_protocol::types::Offset;

use super::content::Content;
use crate::epoch_cache::EpochCache;
use crate::segment::recovery_scan::CorruptRange;
use crate::segment::validation::{Check, Validity, next_resync_point, validate};

/// What a scan finds, in the order of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanItem<'a> {
    /// A valid batch at this position of a file.
    Batch { file: &'a str, position: u64, batch: Batch },
    /// Records that were durable, and are corrupt or missing.
    Corrupt(CorruptRange),
    /// Bytes after the log's end that were never flushed. The next startup truncates them.
    Unfinished { file: &'a str, position: u64, bytes: u64 },
}

/// Receives the findings, and may end the scan.
pub(super) type Visitor<'a> = &'a mut dyn FnMut(ScanItem<'_>) -> ControlFlow<()>;

/// The scan of one segment.
pub(super) struct SegmentScan<'a> {
    pub content: Content<'a>,
    pub file: &'a str,
    pub epochs: &'a EpochCache,
    /// All offsets of the segment lie below this one.
    pub bound: Offset,
    /// The segment's records below this offset were durable.
    pub flushed: Offset,
}

impl SegmentScan<'_> {
    /// Scans from the segment's start, which has offset `base`. Returns the offset after its last record, readable or lost.
    pub async fn run(mut self, base: Offset, visit: Visitor<'_>) -> io::Result<ControlFlow<Offset, Offset>> {
        let mut position = 0;
        let mut expected = base;
        let file = self.file;
        while position < self.content.len || expected < self.flushed {
            let at = position;
            let found = match self.batch_at(at, expected).await? {
                Some(batch) => {
                    position = at + batch.bytes.len() as u64;
                    expected = batch.header.next_offset();
                    ScanItem::Batch { file, position: at, batch }
                }
                None if expected >= self.flushed => {
                    position = self.content.len;
                    ScanItem::Unfinished { file, position: at, bytes: position - at }
                }
                None => {
                    let first = expected;
                    (position, expected) = self.resync(at, first).await?;
                    let file = file.to_owned();
                    ScanItem::Corrupt(CorruptRange {
                        file,
                        position: at,
                        end: position,
                        first,
                        next: expected,
                    })
                }
            };
            if visit(found).is_break() {
                return Ok(ControlFlow::Break(expected));
            }
        }
        Ok(ControlFlow::Continue(expected))
    }

    /// The batch at this position, if it is valid and begins at `expected`.
    async fn batch_at(&mut self, position: u64, expected: Offset) -> io::Result<Option<Batch>> {
        // Above the flushed offset, the journal may lack the epochs.
        let check = if expected < self.flushed { Check::CrcAndEpoch(self.epochs) } else { Check::Crc };
        let mut needed = HEADER_LEN;
        loop {
            let bytes = self.content.at(position, needed).await?;
            match validate(&bytes, self.content.len - position, expected, check) {
                Validity::Valid(header) if header.next_offset() <= self.bound => {
                    return Ok(Some(Batch { header, bytes: bytes.slice(..header.total_len()) }));
                }
                Validity::NeedsBytes(len) => needed = len,
                Validity::Valid(_) | Validity::Corrupt => return Ok(None),
            }
        }
    }

    /// The position and the offset of the next valid batch after a corrupt one, or else those at which the durable records end.
    async fn resync(&mut self, corrupt_at: u64, lost: Offset) -> io::Result<(u64, Offset)> {
        // No CRC covers a base offset, so the corrupt batch itself may look like a later one.
        let mut position = corrupt_at + 1;
        while position + HEADER_LEN as u64 <= self.content.len {
            let bytes = self.content.at(position, HEADER_LEN).await?;
            let Some((at, header)) = next_resync_point(&bytes, 0, lost, self.bound) else {
                position += (bytes.len() - HEADER_LEN + 1) as u64;
                continue;
            };
            position += at as u64;
            let base = header.base_offset;
            if base <= self.flushed && self.batch_at(position, base).await?.is_some() {
                return Ok((position, base));
            }
            position += 1;
        }
        Ok((self.content.len, self.flushed))
    }
}
