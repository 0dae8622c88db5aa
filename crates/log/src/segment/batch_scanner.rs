//! Iterates over a segment's batches, reading bounded chunks, and resynchronises after corrupt bytes.

use std::io;

use bytes::Bytes;
use norn_env::disk::File;
use norn_protocol::batch::{BatchHeader, HEADER_LEN, verify_crc};
use norn_protocol::types::Offset;

use super::validation::{Check, Validity, next_resync_point, validate};

/// Bytes per read of a scan through much of a segment.
pub(crate) const CHUNK_LONG: usize = 256 << 10;
/// Bytes per read of a scan within one index interval.
pub(crate) const CHUNK_SHORT: usize = 4 << 10;
/// The longest batch that a scan resynchronises at. No producer's batch is longer, and the limit bounds the memory for
/// its CRC check.
const RESYNC_BATCH_MAX: usize = 256 << 20;

/// What the scanner found at its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// A batch that passed the check. The scanner has moved behind it.
    Batch { position: u64, header: BatchHeader },
    /// Bytes that are not the expected batch. The scanner has not moved.
    Corrupt,
    /// The end of the range, or of the file if that is shorter.
    End,
}

/// The context that a scan uses to validate batches after corrupt bytes. No CRC covers their base offsets, which may be corrupt too.
#[derive(Clone, Copy)]
struct Surroundings {
    /// The position and the first offset of the corrupt bytes.
    start: u64,
    first: Offset,
    /// The header that the corrupt bytes begin with.
    corrupt: Option<BatchHeader>,
    /// The last batch of the scan ends at this offset or above.
    end_min: Offset,
}

impl Surroundings {
    /// Returns whether the base offset of the batch at `position` fits its neighbours. `following` begins with the next header, if
    /// any.
    fn admits(&self, position: u64, header: &BatchHeader, following: &[u8]) -> bool {
        let adjacent = self.corrupt.filter(|corrupt| self.start + corrupt.total_len() as u64 == position);
        if let Some(before) = adjacent {
            let offsets = i64::from(before.last_offset_delta) + 1;
            // If the two fields agree, they are not the corrupt part of that batch.
            if offsets == i64::from(before.record_count) {
                return header.base_offset == self.first.plus(offsets);
            }
        }

        if following.is_empty() {
            return header.next_offset() >= self.end_min;
        }
        BatchHeader::parse(following).ok().is_none_or(|next| next.base_offset == header.next_offset())
    }
}

/// A position in a segment's file, with the offset that the batch there must have.
pub(crate) struct BatchScanner<'a> {
    file: &'a File,
    position: u64,
    expected: Offset,
    end: u64,
    chunk_len: usize,
    chunk: Bytes,
    chunk_position: u64,
}

impl<'a> BatchScanner<'a> {
    /// Scans from the batch with the offset `expected` at `position` up to byte `end`.
    pub fn new(file: &'a File, position: u64, expected: Offset, end: u64, chunk_len: usize) -> Self {
        BatchScanner {
            file,
            position,
            expected,
            end,
            chunk_len,
            chunk: Bytes::new(),
            chunk_position: position,
        }
    }

    /// The position of the next batch.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The offset that the next batch must have.
    pub fn expected_offset(&self) -> Offset {
        self.expected
    }

    /// Checks the next batch and moves behind it.
    pub async fn next(&mut self, check: Check<'_>) -> io::Result<Next> {
        self.next_below(Offset(i64::MAX), check).await
    }

    /// Like [`BatchScanner::next`], but a batch whose header claims offsets at or above `ceiling` counts as corrupt.
    pub async fn next_below(&mut self, ceiling: Offset, check: Check<'_>) -> io::Result<Next> {
        loop {
            if self.position >= self.end {
                return Ok(Next::End);
            }
            match validate(self.buffered(), self.end - self.position, self.expected, check) {
                Validity::NeedsBytes(len) => self.fill(len).await?,
                Validity::Corrupt => return Ok(Next::Corrupt),
                Validity::Valid(header) if header.next_offset() > ceiling => return Ok(Next::Corrupt),
                Validity::Valid(header) => {
                    let position = self.position;
                    self.position += header.total_len() as u64;
                    self.expected = header.next_offset();
                    return Ok(Next::Batch { position, header });
                }
            }
        }
    }

    /// Moves back to an earlier batch.
    pub fn rewind(&mut self, position: u64, expected: Offset) {
        self.position = position;
        self.expected = expected;
    }

    /// The bytes of the batch that [`BatchScanner::next`] has just returned.
    pub async fn batch(&mut self, position: u64, header: &BatchHeader) -> io::Result<Bytes> {
        let len = header.total_len();
        let in_chunk = position.checked_sub(self.chunk_position).map(|at| at as usize);
        match in_chunk.filter(|at| at + len <= self.chunk.len()) {
            Some(at) => Ok(self.chunk.slice(at..at + len)),
            None => self.file.read_at(position, len).await,
        }
    }

    /// Moves from corrupt bytes to the next valid batch whose offsets lie above the expected one and below `bound`, which the
    /// scanned batches reach. Returns false, with the scanner at its end, if there is none.
    pub async fn resync(&mut self, bound: Offset) -> io::Result<bool> {
        self.resync_with_open_end(bound, bound).await
    }

    /// Like [`BatchScanner::resync`], if the scanned batches are only known to reach `end_min`.
    pub async fn resync_with_open_end(&mut self, end_min: Offset, bound: Offset) -> io::Result<bool> {
        let start = self.position;
        let after = self.expected;
        self.fill(HEADER_LEN).await?;
        let corrupt = BatchHeader::parse(self.buffered()).ok();
        let around = Surroundings { start, first: after, corrupt, end_min };
        if self.resync_by_length(&around, bound).await? {
            return Ok(true);
        }
        self.position = start + 1;
        loop {
            self.fill(self.chunk_len).await?;
            match next_resync_point(self.buffered(), 0, after, bound) {
                Some((skip, header)) => {
                    self.position += skip as u64;
                    if self.resync_at(&header, &around).await? {
                        return Ok(true);
                    }
                    self.position += 1;
                }
                None => {
                    let searched = self.buffered().len();
                    if self.position + searched as u64 >= self.end {
                        self.position = self.end;
                        return Ok(false);
                    }
                    self.position += (searched - (HEADER_LEN - 1)) as u64;
                }
            }
        }
    }

    /// Tries to resynchronise at the position that the corrupt batch's length field points to, which works if only its content is
    /// corrupt. This is tried before a search, since a record's value may itself contain something that looks like a batch.
    async fn resync_by_length(&mut self, around: &Surroundings, bound: Offset) -> io::Result<bool> {
        let Some(corrupt) = around.corrupt else { return Ok(false) };
        self.position = self.position.saturating_add(corrupt.total_len() as u64).min(self.end);
        self.fill(HEADER_LEN).await?;
        match next_resync_point(self.buffered(), 0, around.first, bound) {
            Some((0, header)) => self.resync_at(&header, around).await,
            _ => Ok(false),
        }
    }

    /// Continues with the batch that has this header at the current position, if its CRC and its base offset are right.
    async fn resync_at(&mut self, header: &BatchHeader, around: &Surroundings) -> io::Result<bool> {
        let len = header.total_len();
        if len as u64 > self.end - self.position || len > RESYNC_BATCH_MAX {
            return Ok(false);
        }
        self.fill(len + HEADER_LEN).await?;
        let Some((batch, following)) = self.buffered().split_at_checked(len) else { return Ok(false) };
        let is_valid = around.admits(self.position, header, following) && verify_crc(batch).is_ok();
        if is_valid {
            self.expected = header.base_offset;
        }
        Ok(is_valid)
    }

    /// The bytes from the current position on that are in memory.
    fn buffered(&self) -> &[u8] {
        let at = self.position.checked_sub(self.chunk_position);
        at.and_then(|at| self.chunk.get(at as usize..)).unwrap_or_default()
    }

    /// Reads until `len` bytes from the current position on are in memory, or all that remain. A file that is shorter than
    /// expected moves the scanner's end to its own.
    async fn fill(&mut self, len: usize) -> io::Result<()> {
        let remaining = self.end - self.position;
        let needed = remaining.min(len as u64) as usize;
        if self.buffered().len() >= needed {
            return Ok(());
        }
        let wanted = remaining.min(needed.max(self.chunk_len) as u64) as usize;
        self.chunk = self.file.read_at(self.position, wanted).await?;
        self.chunk_position = self.position;
        if self.chunk.len() < wanted {
            self.end = self.position + self.chunk.len() as u64;
        }
        Ok(())
    }
}
