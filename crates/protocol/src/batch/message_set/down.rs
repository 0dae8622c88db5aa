//! Converts stored batches into a message set for a consumer. The messages are uncompressed, so their length is known
//! before they are written, and clients without zstd can read all topics.
//!
//! What the old formats cannot express is left out: headers, control batches, and in v0 timestamps. So are records
//! below the fetch offset, which old consumers skip only within a wrapper (KAFKA-5360).

use bytes::{BufMut, Bytes};
use flate2::Crc;

use super::{Format, LOG_APPEND_TIME, MAGIC_AT, PREFIX_LEN, SIZE_END};
use crate::batch::header::check_crc;
use crate::batch::plain_reader::{PlainReader, PlainReaderError};
use crate::batch::{
    BatchError, BatchHeader, BatchIter, CLIENT_BUFFER_MAX, HEADER_LEN, RecordError, TimestampType,
};
use crate::compression::Decompressor;
use crate::types::Offset;
use crate::wire::WireError;

/// The decompression limit per call. Once a call reaches it, the call starts no further batch. Record headers can be far larger
/// than the converted messages, so the output limit alone would not bound the time.
const DECOMPRESSED_PER_CALL: u64 = 64 << 20;

/// The result of [`down_convert`].
#[derive(Debug)]
pub struct DownConverted {
    /// Complete messages.
    pub messages: Vec<u8>,
    /// The number of messages.
    pub count: u64,
    /// The offset at which the conversion has stopped.
    pub next: Offset,
    /// Why it has stopped there.
    pub stop: Stop,
}

/// Why a conversion has stopped.
#[derive(Debug)]
pub enum Stop {
    /// No complete batch follows, or the call has reached its decompression limit.
    End,
    /// The next message does not fit.
    Full {
        /// The message's offset.
        offset: Offset,
        /// The message's length, in bytes.
        len: usize,
    },
    /// The next batch has a wrong CRC or header, or does not contain the next offset.
    Corrupt,
    /// The next batch is as its producer sent it, but its records are malformed.
    Malformed(RecordError),
}

impl Format {
    /// Returns the first bytes of a message of `len` bytes, at most `bytes_max`. The truncated message tells a client that uses
    /// Fetch before version 3 that the message exceeds its fetch size.
    pub fn truncated(self, offset: Offset, len: usize, bytes_max: usize) -> Bytes {
        let mut prefix = Vec::with_capacity(PREFIX_LEN);
        prefix.put_i64(offset.0);
        prefix.put_i32(i32::try_from(len.saturating_sub(SIZE_END)).unwrap_or(i32::MAX));
        prefix.put_slice(&[0, 0, 0, 0, self as u8, 0]);
        prefix.truncate(bytes_max);
        prefix.into()
    }
}

/// Returns the most memory that a decompressor of [`down_convert`] takes, in bytes. 0 if no batch is compressed.
pub fn down_convert_memory(batches: &Bytes) -> usize {
    let memory = |(header, batch): (BatchHeader, &[u8])| {
        Decompressor::memory(
            header.compression().unwrap_or_default(),
            &batches.slice_ref(&batch[HEADER_LEN..]),
        )
    };
    BatchIter::new(batches).map_while(Result::ok).map(memory).max().unwrap_or(0)
}

/// Converts the records from the offset `from` on into at most `bytes_max` bytes of messages. The first of `batches`
/// contains that offset, and the last may be incomplete.
///
/// The CRC of each batch is checked first: the new CRCs of its messages would hide corruption from the client.
pub fn down_convert(batches: &Bytes, format: Format, from: Offset, bytes_max: usize) -> DownConverted {
    let messages = Vec::with_capacity(bytes_max.min(batches.len()));
    let mut writer = SetWriter { format, bytes_max, messages, count: 0, next: from, decompressed: 0 };
    let stop = writer.add_batches(batches).err().unwrap_or(Stop::End);
    writer.messages.shrink_to_fit();
    DownConverted { messages: writer.messages, count: writer.count, next: writer.next, stop }
}

struct SetWriter {
    format: Format,
    bytes_max: usize,
    messages: Vec<u8>,
    count: u64,
    next: Offset,
    decompressed: u64,
}

impl SetWriter {
    fn add_batches(&mut self, batches: &Bytes) -> Result<(), Stop> {
        for (index, item) in BatchIter::new(batches).enumerate() {
            let (header, batch) = match item {
                Ok(found) => found,
                Err(BatchError::Truncated { .. }) if index > 0 => break,
                Err(_) => return Err(Stop::Corrupt),
            };
            // The CRC does not cover the base offset.
            let is_in_place = match index {
                0 => (header.base_offset..header.next_offset()).contains(&self.next),
                _ => header.base_offset == self.next,
            };
            if !is_in_place || check_crc(&header, batch).is_err() {
                return Err(Stop::Corrupt);
            }
            if !header.is_control() && header.record_count > 0 {
                self.add_batch(&header, &batches.slice_ref(batch))?;
            }
            self.next = header.next_offset();
            if self.decompressed >= DECOMPRESSED_PER_CALL {
                break;
            }
        }
        Ok(())
    }

    fn add_batch(&mut self, header: &BatchHeader, batch: &Bytes) -> Result<(), Stop> {
        let mut plain = PlainReader::new(header, batch, CLIENT_BUFFER_MAX).map_err(Stop::Malformed)?;
        for index in 0..header.record_count {
            let start = self.messages.len();
            let stop = match self.add_record(header, &mut plain) {
                Ok(None) => continue,
                Ok(Some(full)) => full,
                Err(error) => Stop::Malformed(error.at(index)),
            };
            self.messages.truncate(start);
            return Err(stop);
        }
        self.decompressed += plain.position();
        Ok(())
    }

    /// Converts or skips the next record. Returns [`Stop::Full`] if its message does not fit. In that case, and after an error, a
    /// part of the message may have been written.
    fn add_record(
        &mut self,
        header: &BatchHeader,
        plain: &mut PlainReader,
    ) -> Result<Option<Stop>, PlainReaderError> {
        let end = plain.length()? + plain.position();
        plain.byte()?; // attributes: none are defined
        let timestamp_delta = plain.varlong()?;
        let offset_delta = plain.varint()?;
        // Only a batch that was trusted without validation can have a record outside its offsets.
        let offset = header.base_offset.plus(i64::from(offset_delta.clamp(0, header.last_offset_delta)));
        if offset < self.next {
            return skip_to(plain, end).map(|()| None);
        }

        let start = self.messages.len();
        self.messages.put_i64(offset.0);
        self.messages.put_u64(0); // size and CRC
        self.messages.put_u8(self.format as u8);
        match (self.format, header.timestamp_type()) {
            (Format::V0, _) => self.messages.put_u8(0),
            (Format::V1, TimestampType::Creation) => {
                self.messages.put_u8(0);
                self.messages.put_i64(header.base_timestamp.wrapping_add(timestamp_delta));
            }
            (Format::V1, TimestampType::LogAppend) => {
                self.messages.put_u8(LOG_APPEND_TIME);
                self.messages.put_i64(header.max_timestamp);
            }
        }

        let mut len = self.format.overhead();
        for _key_then_value in 0..2 {
            let field_len = plain.varint()?;
            if field_len < -1 {
                return Err(WireError::NegativeLength.into());
            }

            let mut left = field_len.max(0) as usize;
            len += left;
            if plain.position() + left as u64 > end {
                return Err(WireError::Truncated.into());
            }
            if start + len > self.bytes_max {
                plain.skip(left as u64)?;
                continue;
            }
            self.messages.put_i32(field_len);
            while left > 0 {
                let some = plain.some(left)?;
                self.messages.put_slice(some);
                left -= some.len();
            }
        }
        if start + len > self.bytes_max {
            return Ok(Some(Stop::Full { offset, len }));
        }
        skip_to(plain, end)?; // headers
        seal(&mut self.messages[start..]);
        self.count += 1;
        self.next = offset.plus(1);
        Ok(None)
    }
}

/// Skips the rest of a record that ends at `end`.
fn skip_to(plain: &mut PlainReader, end: u64) -> Result<(), PlainReaderError> {
    let rest = end.checked_sub(plain.position()).ok_or(WireError::Truncated)?;
    plain.skip(rest)
}

/// Fills in the size and the CRC of a message.
fn seal(message: &mut [u8]) {
    let size = (message.len() - SIZE_END) as u32;
    let mut crc = Crc::new();
    crc.update(&message[MAGIC_AT..]);
    message[SIZE_END - 4..SIZE_END].copy_from_slice(&size.to_be_bytes());
    message[SIZE_END..MAGIC_AT].copy_from_slice(&crc.sum().to_be_bytes());
}
