//! Notices batch headers that have changed on disk since this process wrote or verified them, without reading the records.
//!
//! No CRC covers a batch's base offset, length, leader epoch or magic, and many consumers check no CRC at all. So each index interval
//! has a digest of its headers in memory. A digest that is missing or differs proves nothing: the reader then verifies the
//! whole interval, which renews the digest. Truncations and repairs may therefore leave an outdated one.
//!
//! Verifying every batch on every Fetch would copy all records into user space, which sendfile exists to
//! avoid. The digests cost 4 bytes per loaded index entry, and a Fetch of batches of 8 KiB or more reads only
//! their headers. A Fetch of shorter batches reads the range once, 64 KiB at a time.
//!
//! Invariant: a digest exists only for batches that this process has written or fully verified since their pages last came from
//! the disk. A bit that flips on the disk reaches a reader only through such a load, which drops the digests from its position
//! to the end of the segment. That covers read-ahead. Digests are not stored, so the first Fetch after a restart, a cleaning
//! or the unloading of an idle index also verifies its whole range.
//!
//! Pages that another process has loaded or changed look like recent ones. Only their headers are checked.

use std::io;
use std::num::NonZeroU32;

use bytes::Bytes;
use norn_env::disk::File;
use norn_protocol::batch::{BatchHeader, BatchIter, HEADER_LEN};

use super::Interval;
use super::batch_scanner::CHUNK_SHORT;

/// From this length of batches on, a system call for each header costs less than a copy of the records between them.
const LONG_BATCH: usize = 8 << 10;
/// Bytes per read among shorter batches.
const CHUNK_OF_HEADERS: usize = 64 << 10;

/// Up to this length, reading all bytes costs less than probing the page cache for them.
const WHOLE_READ_MAX: usize = 32 << 10;

/// Bytes per read of what the page cache lacks. A Fetch of the default size takes one such read.
const COLD_READ_MAX: usize = 2 << 20;

/// The CRC of consecutive batch headers. It is never 0, so that an optional one takes four bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Digest(NonZeroU32);

impl Digest {
    pub const EMPTY: Digest = Digest(NonZeroU32::MAX);

    /// The digest of valid batches.
    pub fn from_batches(batches: &[u8]) -> Digest {
        BatchIter::new(batches)
            .map_while(Result::ok)
            .fold(Digest::EMPTY, |digest, (header, _)| digest.with(&header))
    }

    /// The digest after one more header.
    pub fn with(self, header: &BatchHeader) -> Digest {
        let fields = [
            header.base_offset.0,
            i64::from(header.length),
            i64::from(header.leader_epoch.0),
            i64::from(header.magic),
            i64::from(header.crc),
            i64::from(header.attributes),
            i64::from(header.last_offset_delta),
            header.base_timestamp,
            header.max_timestamp,
            header.producer_id.0,
            i64::from(header.producer_epoch.0),
            i64::from(header.base_sequence.0),
            i64::from(header.record_count),
        ];
        let crc = crc32c::crc32c_append(self.0.get(), fields.map(i64::to_le_bytes).as_flattened());
        NonZeroU32::new(crc).map_or(Digest::EMPTY, Digest)
    }
}

/// Reads the headers of adjacent intervals.
pub(super) struct HeaderReader<'a> {
    file: &'a File,
    /// The end of the last interval.
    end: u64,
    chunk: Bytes,
    chunk_position: u64,
    /// The length of the next read, which depends on the length of the last batch.
    read_len: usize,
    /// Whether the page cache was probed for the remaining bytes.
    is_probed: bool,
}

impl<'a> HeaderReader<'a> {
    pub fn new(file: &'a File, end: u64) -> Self {
        HeaderReader {
            file,
            end,
            chunk: Bytes::new(),
            chunk_position: 0,
            read_len: CHUNK_SHORT,
            is_probed: false,
        }
    }

    /// How many intervals, from the first on, have a digest that matches their headers. Intervals before byte `compared_to` only
    /// need to have one. Afterwards the file [reports](File::take_loaded_from) the compared pages that the page cache lacked.
    pub async fn count_unchanged(mut self, run: &[Interval], compared_to: u64) -> io::Result<usize> {
        let mut count = 0;
        for interval in run {
            let Some(known) = interval.digest else { break };
            if interval.end > compared_to && self.digest_of(interval).await? != Some(known) {
                break;
            }
            count += 1;
        }
        Ok(count)
    }

    /// The digest of an interval as it is on disk. `None` if its headers do not lead to its end.
    async fn digest_of(&mut self, interval: &Interval) -> io::Result<Option<Digest>> {
        let mut digest = Digest::EMPTY;
        let mut position = interval.start;
        while position < interval.end {
            if self.buffered(position).len() < HEADER_LEN {
                self.fill(position).await?;
            }
            let Ok(header) = BatchHeader::parse(self.buffered(position)) else { return Ok(None) };
            digest = digest.with(&header);
            position += header.total_len() as u64;
            self.read_len = if header.total_len() >= LONG_BATCH { HEADER_LEN } else { CHUNK_OF_HEADERS };
        }
        Ok((position == interval.end).then_some(digest))
    }

    /// The bytes from `position` on that are in memory. Positions only rise.
    fn buffered(&self, position: u64) -> &[u8] {
        self.chunk.get((position - self.chunk_position) as usize..).unwrap_or_default()
    }

    async fn fill(&mut self, position: u64) -> io::Result<()> {
        let remaining = (self.end - position) as usize;
        if !self.is_probed && remaining > WHOLE_READ_MAX {
            // The pages between the headers may be missing too.
            self.file.probe(position, remaining as u64);
            self.is_probed = true;
        }
        let cached = if self.is_probed {
            self.file.read_probed(position, remaining.min(self.read_len))
        } else {
            self.file.read_cached(position, remaining)
        };
        self.chunk = match cached {
            Some(read) => read?,
            // The disk has to read the records anyway, and one long read takes the fewest operations.
            None => self.file.read_at(position, remaining.min(COLD_READ_MAX)).await?,
        };
        self.chunk_position = position;
        Ok(())
    }
}
