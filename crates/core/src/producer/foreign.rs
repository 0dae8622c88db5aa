//! Recognises retries of batches that another cluster has written, such as the original of a restored topic.
//!
//! This cluster may give the same ids to other producers. So a *foreign* batch fences nobody and demands no sequence. Only a batch
//! with the same timestamps and the same records is its duplicate.
//!
//! The comparison has to decompress the records, which a partition must not wait for. So the partition publishes its foreign
//! batches, and the Produce handler computes the [`Digests`] of a batch that has the producer and the sequence of one.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_protocol::ErrorCode;
use norn_protocol::batch::{Batch, BatchHeader, CLIENT_BUFFER_MAX, HEADER_LEN, records_crc};
use norn_protocol::types::{Offset, ProducerEpoch, ProducerId, Sequence};

use super::entry::BatchSpan;
use super::table::{ProducerTable, Verdict};
use crate::Millis;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ForeignBatch {
    pub span: BatchSpan,
    /// Either of the batch's [`Digests`].
    pub digest: u32,
    /// The time of its producer's last append. The batch expires when that producer would have.
    pub appended_at: Millis,
}

/// A batch's producer, its epoch, and the batch's first sequence.
type Key = (ProducerId, ProducerEpoch, Sequence);

/// The foreign batches of a partition. Cheap to clone, and without memory of its own while it is empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ForeignBatches(Option<Arc<BTreeMap<Key, ForeignBatch>>>);

impl ForeignBatches {
    /// Whether the check of this batch needs its [`Digests`].
    pub fn may_contain(&self, header: &BatchHeader) -> bool {
        self.candidate(header).is_some()
    }

    /// A transactional batch has no candidate. Its transaction has ended before the upload, and after an abort its repetition is a
    /// new batch.
    fn candidate(&self, header: &BatchHeader) -> Option<&ForeignBatch> {
        if header.is_transactional() {
            return None;
        }
        self.0.as_ref()?.get(&(header.producer_id, header.producer_epoch, header.base_sequence))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &ForeignBatch)> {
        self.0.iter().flat_map(|batches| batches.iter())
    }

    /// Changes the batches, without affecting any clone.
    pub(super) fn edit<T>(&mut self, change: impl FnOnce(&mut BTreeMap<Key, ForeignBatch>) -> T) -> T {
        let mut batches = self.0.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        let result = change(&mut batches);
        if !batches.is_empty() {
            self.0 = Some(Arc::new(batches));
        }
        result
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&ForeignBatch) -> bool) {
        self.edit(|batches| batches.retain(|_, batch| keep(batch)));
    }

    /// Returns whether the key is new.
    pub(super) fn insert(&mut self, key: Key, batch: ForeignBatch) -> bool {
        self.edit(|batches| batches.insert(key, batch).is_none())
    }
}

/// The checksums of a batch's first timestamp and its records. The batch's own CRC also covers a log append time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Digests {
    /// The checksum with the decompressed records, which is the same in every codec.
    pub plain: u32,
    /// The checksum with the records as the batch has them. Version 0.6 stores and compares only this one.
    pub compressed: u32,
}

impl Digests {
    /// Returns `None` if the records decompress to more than `limit` bytes, and the limit can be raised.
    pub fn of(batch: &Batch, limit: u64) -> Option<Digests> {
        let of_timestamp = crc32c::crc32c(&batch.header.base_timestamp.to_be_bytes());
        let compressed = crc32c::crc32c_append(of_timestamp, &batch.bytes[HEADER_LEN..]);
        let plain = match records_crc(of_timestamp, batch, limit) {
            Ok(plain) => plain,
            Err(error) if error.is_over_limit() && limit < CLIENT_BUFFER_MAX => return None,
            // With `trust.compressed.batches`, a log may have records that do not decompress.
            Err(_) => compressed,
        };
        Some(Digests { plain, compressed })
    }
}

impl ProducerTable {
    pub fn foreign(&self) -> &ForeignBatches {
        &self.foreign
    }

    /// As [`ProducerTable::check`], but also knows the foreign batches. `digests` are those of the batch as it was sent.
    pub(crate) fn check_batch(
        &self,
        header: &BatchHeader,
        digests: Option<Digests>,
        log_end: Offset,
    ) -> Verdict {
        let Some(ForeignBatch { span, digest, .. }) = self.foreign.candidate(header) else {
            return self.check(header, log_end);
        };
        // The batch was validated before the partition had loaded the foreign ones. Its retry will have digests.
        let Some(digests) = digests else { return Verdict::Rejected(ErrorCode::NotLeaderOrFollower.into()) };
        if *digest != digests.plain && *digest != digests.compressed {
            return self.check(header, log_end);
        }

        assert!(
            span.last_offset < log_end,
            "a duplicate of a batch copied from another cluster must lie below the log end"
        );
        Verdict::Duplicate { first: span.first_offset, last: span.last_offset, timestamp: span.timestamp }
    }
}
