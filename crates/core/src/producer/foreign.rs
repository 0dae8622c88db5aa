//! Recognises retries of batches that another cluster has written, such as the original of a restored topic.
//!
//! This cluster may give the same ids to other producers. So a *foreign* batch fences nobody and demands no sequence. Only a batch
//! with the same timestamps and the same bytes of records is its duplicate.

use std::collections::BTreeMap;

use norn_protocol::batch::{Batch, BatchHeader, HEADER_LEN};
use norn_protocol::types::{Offset, ProducerEpoch, ProducerId, Sequence};

use super::entry::BatchSpan;
use super::table::{ProducerTable, Verdict};
use crate::Millis;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ForeignBatch {
    pub span: BatchSpan,
    pub digest: u32,
    /// The time of its producer's last append. The batch expires when that producer would have.
    pub appended_at: Millis,
}

/// The foreign batches of a partition, by their producer, its epoch, and their first sequence.
pub(crate) type ForeignBatches = BTreeMap<(ProducerId, ProducerEpoch, Sequence), ForeignBatch>;

/// A checksum of what the producer has sent. The batch's own CRC also covers a log append time.
///
/// A transactional batch has none. Its transaction has ended before the upload, and after an abort its repetition is a new batch.
pub(super) fn digest_of(header: &BatchHeader, batch: &[u8]) -> Option<u32> {
    if header.is_transactional() {
        return None;
    }
    let of_timestamp = crc32c::crc32c(&header.base_timestamp.to_be_bytes());
    Some(crc32c::crc32c_append(of_timestamp, batch.get(HEADER_LEN..)?))
}

impl ProducerTable {
    /// As [`ProducerTable::check`], but also knows the foreign batches.
    pub(crate) fn check_batch(&self, batch: &Batch, log_end: Offset) -> Verdict {
        let header = &batch.header;
        let candidate = self.foreign.get(&(header.producer_id, header.producer_epoch, header.base_sequence));
        let original = candidate.filter(|original| digest_of(header, &batch.bytes) == Some(original.digest));
        let Some(ForeignBatch { span, .. }) = original else { return self.check(header, log_end) };
        assert!(
            span.last_offset < log_end,
            "a duplicate of a batch copied from another cluster must lie below the log end"
        );
        Verdict::Duplicate { first: span.first_offset, last: span.last_offset, timestamp: span.timestamp }
    }
}
