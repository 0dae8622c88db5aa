//! Reads all batches of a closed segment in chunks, and verifies them on a thread for blocking work.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use norn_env::task;
use norn_protocol::batch::{Batch, HEADER_LEN, empty_batch};
use norn_protocol::types::Offset;

use super::error::RewriteError;
use crate::epoch_cache::EpochCache;
use crate::partition::view::LogView;
use crate::segment::Segment;
use crate::segment::batch_scanner::{BatchScanner, CHUNK_LONG, Next};
use crate::segment::validation::{Check, Validity, validate};

/// The most bytes of one read, unless a batch is longer. Memory holds a few times as much.
const CHUNK_MAX: usize = 4 << 20;

/// A position in a closed segment.
pub struct SegmentReader<'a> {
    log: &'a LogView,
    segment: &'a Segment,
    chunk_len: usize,
    position: u64,
    expected: Offset,
}

impl<'a> SegmentReader<'a> {
    /// Begins at the first batch of one of the log's segments, with reads of `chunk_len` bytes.
    pub fn new(log: &'a LogView, segment: &'a Segment, chunk_len: usize) -> SegmentReader<'a> {
        let chunk_len = chunk_len.clamp(HEADER_LEN, CHUNK_MAX);
        SegmentReader { log, segment, chunk_len, position: 0, expected: segment.base() }
    }

    /// The offsets that are left.
    pub fn remaining(&self) -> Range<Offset> {
        self.expected..self.segment.next_offset()
    }

    /// The next batches; `None` at the end of the segment.
    pub async fn next_batches(&mut self) -> Result<Option<Vec<Batch>>, RewriteError> {
        let file = self.segment.file();
        let left = self.segment.size().saturating_sub(self.position);
        if self.remaining().is_empty() {
            return Ok(None);
        }
        let mut len = left.min(self.chunk_len as u64) as usize;
        loop {
            let bytes = file.read_at(self.position, len).await.map_err(RewriteError::io(file.path()))?;
            let is_short = bytes.len() < len;
            let offsets = self.remaining();
            let epochs = self.log.epochs.clone();
            let (batches, end) =
                task::blocking("verify batches", move || split(bytes, left, offsets, epochs)).await;
            match (batches.last(), end) {
                _ if self.log.is_truncated() => return Err(RewriteError::Cancelled),
                (Some(last), _) => {
                    self.expected = last.header.next_offset();
                    self.position += batches.iter().map(|batch| batch.bytes.len() as u64).sum::<u64>();
                    return Ok(Some(batches));
                }
                (None, Validity::NeedsBytes(needed)) if !is_short => len = needed,
                (None, _) => return self.skip_deleted().await.map(|filler| Some(vec![filler])),
            }
        }
    }

    /// Skips corrupt bytes whose records lie before the log start offset, since no repair replaces those. Returns an empty batch for
    /// their offsets.
    async fn skip_deleted(&mut self) -> Result<Batch, RewriteError> {
        let file = self.segment.file();
        let first = self.expected;
        let start = self.log.start;
        let mut scanner = BatchScanner::new(file, self.position, first, self.segment.size(), CHUNK_LONG);
        let io = || RewriteError::io(file.path());
        // The file may just end early.
        let is_corrupt = first < start && scanner.next(Check::Crc).await.map_err(io())? == Next::Corrupt;
        if is_corrupt
            && scanner.resync(self.segment.next_offset()).await.map_err(io())?
            && let Next::Batch { position, header } = scanner.next(Check::Header).await.map_err(io())?
            && header.base_offset <= start
        {
            self.position = position;
            self.expected = header.base_offset;
            return Ok(empty_batch(first, header.base_offset, header.leader_epoch));
        }
        Err(RewriteError::Corrupt { offset: first.max(start) })
    }
}

/// Splits off the valid batches at the start of `bytes`, and tells what follows them. `left` counts the segment's bytes from
/// that start.
fn split(
    mut bytes: Bytes,
    mut left: u64,
    mut offsets: Range<Offset>,
    epochs: Arc<EpochCache>,
) -> (Vec<Batch>, Validity) {
    let mut batches = Vec::new();
    loop {
        match validate(&bytes, left, offsets.start, Check::CrcAndEpoch(&epochs)) {
            Validity::Valid(header) if header.next_offset() <= offsets.end => {
                left -= header.total_len() as u64;
                offsets.start = header.next_offset();
                batches.push(Batch { header, bytes: bytes.split_to(header.total_len()) });
            }
            end => return (batches, end),
        }
    }
}
