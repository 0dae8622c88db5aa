//! Reads what compaction needs of a batch's records: offsets, hashes of keys, and which records are tombstones. Memory does not
//! depend on the length of a key or value.

use std::ops::Range;

use twox_hash::XxHash3_128;

use super::plain_reader::{PlainReader, PlainReaderError};
use super::{Batch, BatchHeader, CLIENT_BUFFER_MAX, RecordError};
use crate::types::Offset;
use crate::wire::WireError;

/// A record without its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyedRecord {
    /// Offset in the partition.
    pub offset: Offset,
    /// The seeded XXH3 hash of the key; `None` if there is no key.
    pub key: Option<u128>,
    /// Whether the value is null.
    pub is_tombstone: bool,
}

/// Passes each record of `batch` to `visit`, with its key hashed by `seed`. Does not check the CRC.
pub fn scan_keys(batch: &Batch, seed: u64, mut visit: impl FnMut(&KeyedRecord)) -> Result<(), RecordError> {
    let mut reader = KeyReader::new(batch, seed)?;
    while let Some(found) = reader.next_record()? {
        visit(&found.record);
    }
    Ok(())
}

/// A record with its place in the batch.
pub(super) struct FoundRecord {
    pub record: KeyedRecord,
    /// Creation time (Unix ms).
    pub timestamp: i64,
    /// The record's range in the decompressed bytes, with its length field.
    pub bytes: Range<u64>,
}

/// A position between two records of a batch.
pub(super) struct KeyReader<'a> {
    header: &'a BatchHeader,
    plain: PlainReader,
    seed: u64,
    index: i32,
    /// The offset delta of the last record; -1 before the first.
    last_delta: i32,
}

/// The fields of a record up to the length of its value.
struct Fields {
    timestamp_delta: i64,
    offset_delta: i32,
    key: Option<u128>,
    is_tombstone: bool,
}

impl KeyReader<'_> {
    pub fn new(batch: &Batch, seed: u64) -> Result<KeyReader<'_>, RecordError> {
        let plain = PlainReader::new(&batch.header, &batch.bytes, CLIENT_BUFFER_MAX)?;
        Ok(KeyReader { header: &batch.header, plain, seed, index: 0, last_delta: -1 })
    }

    /// Returns the next record; `None` after the last.
    #[inline]
    pub fn next_record(&mut self) -> Result<Option<FoundRecord>, RecordError> {
        let index = self.index;
        let start = self.plain.position();
        if index == self.header.record_count {
            let at_end = self.plain.at_end().map_err(|error| error.at(index))?;
            return if at_end { Ok(None) } else { Err(RecordError::TrailingBytes) };
        }

        let Fields { timestamp_delta, offset_delta, key, is_tombstone } =
            self.fields().map_err(|error| error.at(index))?;
        let is_in_order = self.last_delta < offset_delta && offset_delta <= self.header.last_offset_delta;
        if !is_in_order {
            return Err(RecordError::OutOfRange(index));
        }
        let Some(timestamp) = self.header.base_timestamp.checked_add(timestamp_delta) else {
            return Err(RecordError::OutOfRange(index));
        };
        self.index = index + 1;
        self.last_delta = offset_delta;

        let offset = self.header.base_offset.plus(i64::from(offset_delta));
        let record = KeyedRecord { offset, key, is_tombstone };
        Ok(Some(FoundRecord { record, timestamp, bytes: start..self.plain.position() }))
    }

    /// Reads one record, and skips its value and headers.
    #[inline]
    fn fields(&mut self) -> Result<Fields, PlainReaderError> {
        let plain = &mut self.plain;
        let len = plain.length()?;
        let end = plain.position() + len;
        plain.byte()?; // attributes: none are defined
        let timestamp_delta = plain.varlong()?;
        let offset_delta = plain.varint()?;
        let key = match plain.varint()? {
            -1 => None,
            len => {
                let len = usize::try_from(len).map_err(|_| WireError::NegativeLength)?;
                Some(hash(plain, len, self.seed)?)
            }
        };
        let is_tombstone = plain.varint()? == -1;
        let rest = end.checked_sub(plain.position()).ok_or(WireError::Truncated)?;
        plain.skip(rest)?;
        Ok(Fields { timestamp_delta, offset_delta, key, is_tombstone })
    }
}

/// Hashes the next `len` bytes. The result does not depend on where the decompressed chunks end.
#[inline]
fn hash(plain: &mut PlainReader, len: usize, seed: u64) -> Result<u128, PlainReaderError> {
    let first: &[u8] = if len == 0 { &[] } else { plain.some(len)? };
    if first.len() == len {
        return Ok(XxHash3_128::oneshot_with_seed(seed, first));
    }
    let mut hasher = XxHash3_128::with_seed(seed);
    hasher.write(first);
    let mut left = len - first.len();
    while left > 0 {
        let some = plain.some(left)?;
        hasher.write(some);
        left -= some.len();
    }
    Ok(hasher.finish_128())
}
