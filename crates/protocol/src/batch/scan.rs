//! Iterates over the metadata of a batch's records, without keeping their keys and values.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::plain_reader::{PlainReader, PlainReaderError};
use super::{Batch, BatchHeader, RecordError};
use crate::compression::DecompressError;
use crate::wire::WireError;

/// The most bytes to which a batch may decompress. Kafka's clients decompress a batch into one buffer, whose length
/// is a 32-bit number.
pub const CLIENT_BUFFER_MAX: u64 = i32::MAX as u64;

/// A record's metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordInfo {
    /// Index in the batch, from 0: the `batch_index` of a record's error (KIP-467).
    pub index: i32,
    /// Offset relative to the batch's base offset.
    pub offset_delta: i32,
    /// Creation time (Unix ms), even if the batch uses the append time; -1 if unknown.
    pub timestamp: i64,
    /// Whether the record has a key.
    pub has_key: bool,
}

/// Passes each record of `batch` to `visit`, until that breaks. Decompresses at most `limit` bytes. Does not check
/// the CRC.
pub fn scan_records(
    header: &BatchHeader,
    batch: &Bytes,
    limit: u64,
    visit: impl FnMut(&RecordInfo) -> ControlFlow<()>,
) -> Result<(), RecordError> {
    scan_plain(header, &mut PlainReader::new(header, batch, limit)?, visit)
}

/// As [`scan_records`], with a new reader of the batch's records.
pub(super) fn scan_plain(
    header: &BatchHeader,
    plain: &mut PlainReader,
    mut visit: impl FnMut(&RecordInfo) -> ControlFlow<()>,
) -> Result<(), RecordError> {
    for index in 0..header.record_count {
        let record = next(plain, index, header.base_timestamp)?;
        if visit(&record).is_break() {
            return Ok(());
        }
    }
    match plain.at_end() {
        Ok(true) => Ok(()),
        Ok(false) => Err(RecordError::TrailingBytes),
        Err(error) => Err(error.at(header.record_count)),
    }
}

/// Continues the CRC-32C `crc` over the decompressed records of `batch`. Decompresses at most `limit` bytes.
pub fn records_crc(mut crc: u32, batch: &Batch, limit: u64) -> Result<u32, RecordError> {
    let mut plain = PlainReader::new(&batch.header, &batch.bytes, limit)?;
    while !plain.at_end().map_err(|error| error.at(0))? {
        crc = crc32c::crc32c_append(crc, plain.some(usize::MAX).map_err(|error| error.at(0))?);
    }
    Ok(crc)
}

impl RecordError {
    /// Returns whether the scan stopped at the limit. The records before it are valid.
    pub fn is_over_limit(&self) -> bool {
        matches!(self, RecordError::Decompress(DecompressError::TooLarge { .. }))
    }
}

fn next(plain: &mut PlainReader, index: i32, base_timestamp: i64) -> Result<RecordInfo, RecordError> {
    let len = plain.length().map_err(|error| error.at(index))?;
    let end = plain.position() + len;
    let (timestamp_delta, offset_delta, has_key) = fields(plain, end).map_err(|error| error.at(index))?;
    if plain.position() != end {
        return Err(RecordError::Length(index));
    }
    let timestamp = base_timestamp.checked_add(timestamp_delta).ok_or(RecordError::OutOfRange(index))?;
    Ok(RecordInfo { index, offset_delta, timestamp, has_key })
}

/// Reads the fields of a record that ends at `end`.
fn fields(plain: &mut PlainReader, end: u64) -> Result<(i64, i32, bool), PlainReaderError> {
    plain.byte()?; // attributes: none are defined
    let timestamp_delta = plain.varlong()?;
    let offset_delta = plain.varint()?;
    let has_key = skip_field(plain, end)?;
    skip_field(plain, end)?;
    for _ in 0..plain.length()? {
        let key = plain.length()?;
        skip_within(plain, key, end)?;
        skip_field(plain, end)?;
    }
    Ok((timestamp_delta, offset_delta, has_key))
}

/// Skips a field with its length. Returns false for null (length -1).
fn skip_field(plain: &mut PlainReader, end: u64) -> Result<bool, PlainReaderError> {
    match plain.varint()? {
        -1 => Ok(false),
        len => {
            let len = u64::try_from(len).map_err(|_| WireError::NegativeLength)?;
            skip_within(plain, len, end).map(|()| true)
        }
    }
}

/// Checks that a field ends within its record before its bytes are decompressed.
fn skip_within(plain: &mut PlainReader, len: u64, end: u64) -> Result<(), PlainReaderError> {
    if plain.position() + len > end {
        return Err(WireError::Truncated.into());
    }
    plain.skip(len)
}
