//! Record batches, format v2 (magic 2): parses headers without decoding records, splits concatenated batches, checks
//! CRCs, and assigns offsets. The records remain the bytes that the producer sent, unless they are
//! recompressed. [`message_set`] converts from and to the formats before it.

mod control;
mod encoder;
mod error;
mod header;
mod keys;
pub mod message_set;
mod plain_reader;
mod records;
mod rewrite;
mod scan;
mod validate;

use bytes::Bytes;

pub use control::EndMarker;
pub use encoder::Recompression;
pub use error::BatchError;
pub use header::{BatchHeader, HEADER_LEN, TimestampType};
pub use keys::{KeyedRecord, scan_keys};
pub use records::{
    BatchOptions, DECOMPRESSED_MAX, Header, Record, RecordError, Records, build_batch, decode_records,
};
pub use rewrite::empty_batch;
pub use scan::{CLIENT_BUFFER_MAX, RecordInfo, records_crc, scan_records};
pub use validate::{produced_batch, validate_records};

use crate::types::{LeaderEpoch, Offset};

/// One whole batch whose CRC has been checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// The batch's header, as it is in `bytes`.
    pub header: BatchHeader,
    /// The whole batch, header included.
    pub bytes: Bytes,
}

impl Batch {
    /// Splits `records` into its batches and checks their CRCs. The batches share the memory of `records`.
    pub fn split_all(records: Bytes) -> Result<Vec<Batch>, BatchError> {
        let mut batches = Vec::with_capacity(1);
        let mut at = 0;
        for item in BatchIter::new(&records) {
            let (header, bytes) = item?;
            header::check_crc(&header, bytes)?;
            batches.push(Batch { header, bytes: records.slice(at..at + bytes.len()) });
            at += bytes.len();
        }
        Ok(batches)
    }

    /// Sets the timestamp type to create time and the largest timestamp to `latest` (Unix ms), like Kafka's
    /// `DefaultRecordBatch.setMaxTimestamp`. Copies the batch if its header changes.
    pub fn with_create_time(self, latest: i64) -> Batch {
        let mut header = self.header;
        header.set_create_time(latest);
        if header == self.header {
            return self;
        }
        let records = &self.bytes[HEADER_LEN..];
        header.crc = header.crc_with(records);
        Batch { header, bytes: [&header.encode()[..], records].concat().into() }
    }

    /// Returns the batch with its final offset and epoch, as a new header and the unchanged remainder. The CRC covers neither
    /// field. It is recomputed only for `log_append_time` (Unix ms), which sets the timestamp type and the largest timestamp,
    /// like Kafka's `DefaultRecordBatch.setMaxTimestamp`.
    pub fn patched(&self, base: Offset, epoch: LeaderEpoch, log_append_time: Option<i64>) -> [Bytes; 2] {
        let rest = self.bytes.slice(HEADER_LEN..);
        let mut header = BatchHeader { base_offset: base, leader_epoch: epoch, ..self.header };
        if let Some(time) = log_append_time {
            header.set_log_append_time(time);
            header.crc = header.crc_with(&rest);
        }
        [Bytes::copy_from_slice(&header.encode()), rest]
    }
}

/// Iterates over concatenated batches, without checking their CRCs. Ends after an error.
#[derive(Clone, Debug)]
pub struct BatchIter<'a> {
    rest: &'a [u8],
}

impl<'a> BatchIter<'a> {
    /// Iterates over `bytes`, which start with a batch.
    pub fn new(bytes: &'a [u8]) -> Self {
        BatchIter { rest: bytes }
    }
}

impl<'a> Iterator for BatchIter<'a> {
    type Item = Result<(BatchHeader, &'a [u8]), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let rest = std::mem::take(&mut self.rest);
        Some(BatchHeader::parse(rest).and_then(|header| {
            let need = header.total_len();
            let Some((batch, rest)) = rest.split_at_checked(need) else {
                return Err(BatchError::Truncated { have: rest.len(), need });
            };
            self.rest = rest;
            Ok((header, batch))
        }))
    }
}

/// Checks the CRC-32C of the first batch in `batch`. Any bytes after it are ignored.
pub fn verify_crc(batch: &[u8]) -> Result<(), BatchError> {
    match BatchIter::new(batch).next() {
        None => Err(BatchError::Truncated { have: 0, need: HEADER_LEN }),
        Some(first) => first.and_then(|(header, bytes)| header::check_crc(&header, bytes)),
    }
}

#[cfg(test)]
mod tests;
