//! Reads from segments in which compaction has left empty batches.
//!
//! Consumers get gaps in their place: kafka-go panics on two empty batches in a row, and librdkafka takes a response of only these for
//! a message that is too large. One is sent only if no record follows, so that the consumer's position reaches the end.

use bytes::{Bytes, BytesMut};
use norn_env::disk::File;
use norn_log::{FilePosition, FileRange, LogView, ReadError};
use norn_protocol::{
    batch::{verify_crc, BatchIter},
    fetch::Part,
    types::Offset,
};

/// The bytes of one read, which are copied.
const READ_BYTES_MIN: u64 = 64 << 10;
const READ_BYTES_MAX: u64 = 1 << 20;
/// The reads for one response that find only empty batches. The last of those then moves the consumer on.
const READS_MAX: usize = 1024;

/// How much a consumer may get.
#[derive(Clone, Copy)]
pub(super) struct Extent {
    /// The offset below which it may read, and the position of that.
    pub end: Offset,
    pub limit: FilePosition,
    pub max_bytes: u64,
    /// Whether the first batch may exceed `max_bytes` (KIP-74).
    pub at_least_one_batch: bool,
}

impl Extent {
    fn admits(&self, collected: usize, len: u64) -> bool {
        collected as u64 + len <= self.max_bytes || collected == 0 && self.at_least_one_batch
    }
}

/// Batches for a consumer, and the offset at which they were read.
pub(super) type Batches = (Part<File>, Offset);

/// The batches of a range as they are in their file.
pub(super) fn in_file(range: FileRange) -> Batches {
    (Part::File { file: range.file, pos: range.pos, len: range.len }, range.offset)
}

/// The next batches with records from `offset` on.
pub(super) async fn read_over_gaps(
    log: &LogView,
    mut offset: Offset,
    extent: Extent,
) -> Result<Option<Batches>, ReadError> {
    let mut last_empty = None;
    for _ in 0..READS_MAX {
        if offset >= extent.end {
            break;
        }
        match read_once(log, offset, extent).await {
            Ok(Read::Batches(batches)) => return Ok(batches),
            Ok(Read::Gap { last, next }) => (last_empty, offset) = (Some(last), next),
            // The consumer gets the error at the offset that is corrupt, and not at one before it.
            Err(ReadError::Corrupt { .. }) if last_empty.is_some() => break,
            Err(error) => return Err(error),
        }
    }
    norn_env::sometimes!("consumer gets an empty batch at the end of a log");
    Ok(last_empty
        .filter(|batch| extent.admits(0, batch.len() as u64))
        .map(|batch| (Part::Bytes(batch), offset)))
}

/// The outcome of one read.
enum Read {
    Batches(Option<Batches>),
    /// The last of some empty batches, and the offset after it.
    Gap {
        last: Bytes,
        next: Offset,
    },
}

async fn read_once(log: &LogView, offset: Offset, extent: Extent) -> Result<Read, ReadError> {
    let Extent { limit, max_bytes, at_least_one_batch, .. } = extent;
    if !log.has_empty_batches(offset) {
        return Ok(Read::Batches(
            log.locate(offset, max_bytes, limit, at_least_one_batch).await?.map(in_file),
        ));
    }
    let wanted = max_bytes.clamp(READ_BYTES_MIN, READ_BYTES_MAX);
    let Some(range) = log.locate(offset, wanted, limit, true).await? else { return Ok(Read::Batches(None)) };
    if range.len > wanted {
        // It is one batch, and not an empty one.
        return Ok(Read::Batches(extent.admits(0, range.len).then(|| in_file(range))));
    }
    let path = range.file.path();
    let read = range.file.read_at(range.pos, range.len as usize).await;
    let bytes = read.map_err(|source| ReadError::Io { path: path.to_owned(), source })?;
    match without_empty(&bytes, offset, extent) {
        Found::Records(batches) => {
            Ok(Read::Batches((!batches.is_empty()).then_some((Part::Bytes(batches), offset))))
        }
        Found::Empty { last, next } => Ok(Read::Gap { last, next }),
        Found::Corrupt if log.is_truncated() => Err(ReadError::Truncated),
        Found::Corrupt => {
            let (file, position) = (path.to_owned(), range.pos);
            Err(ReadError::Corrupt { file, position, first: offset, next: offset.plus(1) })
        }
    }
}

/// What some stored batches have for a consumer.
#[derive(Debug, PartialEq)]
enum Found {
    /// Empty if the first batch with records is too long.
    Records(Bytes),
    /// Only empty batches: the last one, and the offset after it.
    Empty {
        last: Bytes,
        next: Offset,
    },
    Corrupt,
}

/// The first of the batches contains `offset`.
fn without_empty(batches: &Bytes, offset: Offset, extent: Extent) -> Found {
    let (mut kept, mut last_empty, mut next) = (BytesMut::new(), None, offset);
    for (header, batch) in BatchIter::new(batches).map_while(Result::ok) {
        let is_in_place = header.base_offset == next
            || next == offset && (header.base_offset..header.next_offset()).contains(&next);
        // A consumer cannot check the CRC of a batch that it does not get.
        if !is_in_place || header.is_empty() && verify_crc(batch).is_err() {
            break;
        }
        if header.is_empty() {
            last_empty = Some(batch);
        } else if extent.admits(kept.len(), batch.len() as u64) {
            kept.extend_from_slice(batch);
        } else {
            return Found::Records(kept.freeze());
        }
        next = header.next_offset();
    }
    match last_empty {
        _ if !kept.is_empty() => Found::Records(kept.freeze()),
        Some(last) => Found::Empty { last: Bytes::copy_from_slice(last), next },
        None => Found::Corrupt,
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::{
        batch::{build_batch, empty_batch, Batch, BatchOptions, Record},
        types::LeaderEpoch,
    };

    use super::*;

    fn empty(first: i64, next: i64) -> Vec<u8> {
        empty_batch(Offset(first), Offset(next), LeaderEpoch(1)).bytes.to_vec()
    }

    fn record(offset: i64) -> Vec<u8> {
        let bytes = build_batch(&[Record::default()], BatchOptions::default()).unwrap();
        Batch::split_all(bytes).unwrap()[0].patched(Offset(offset), LeaderEpoch(1), None).concat()
    }

    fn found(batches: &[Vec<u8>], offset: i64, max_bytes: u64, at_least_one_batch: bool) -> Found {
        let limit = FilePosition { segment: Offset(100), byte: 0 };
        let extent = Extent { end: Offset(100), limit, max_bytes, at_least_one_batch };
        without_empty(&batches.concat().into(), Offset(offset), extent)
    }

    #[test]
    fn empty_batches_are_dropped_and_do_not_count_towards_the_limit() {
        let stored = [empty(0, 5), empty(5, 7), record(7), empty(8, 20), record(20), empty(21, 30)];
        let both = [record(7), record(20)].concat();
        assert_eq!(found(&stored, 3, both.len() as u64, false), Found::Records(both.into()));
        assert_eq!(found(&stored, 3, 1, true), Found::Records(record(7).into()));
        assert_eq!(found(&stored, 3, 1, false), Found::Records(Bytes::new()));
        assert_eq!(
            found(&stored[..2], 3, 1, true),
            Found::Empty { last: empty(5, 7).into(), next: Offset(7) }
        );
    }

    #[test]
    fn no_corrupt_batch_is_skipped() {
        let mut flipped = empty(0, 5);
        flipped[26] ^= 8;
        assert_eq!(found(&[flipped, record(5)], 0, 1000, true), Found::Corrupt);
        let before_hole = Found::Empty { last: empty(0, 5).into(), next: Offset(5) };
        assert_eq!(found(&[empty(0, 5), record(6)], 0, 1000, true), before_hole);
    }
}
