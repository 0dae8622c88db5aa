//! Transaction markers: control batches with one record, which ends its producer's transaction in a partition. Layout:
//! Kafka's `ControlRecordType` for the key, and `EndTransactionMarker` for the value.

use bytes::Bytes;

use super::{Batch, BatchHeader, BatchOptions, Record, Records, build_batch};
use crate::types::{LeaderEpoch, ProducerEpoch, ProducerId};

const ABORT: i16 = 0;
const COMMIT: i16 = 1;
/// The version of key and value. Later versions may only add fields at the end.
const VERSION: i16 = 0;
/// A marker's record has less than 20 bytes.
const RECORD_BYTES_MAX: u64 = 1 << 10;

/// The end of a transaction in one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EndMarker {
    /// The transaction's producer.
    pub producer_id: ProducerId,
    /// The producer's epoch from here on, which fences its earlier ones.
    pub producer_epoch: ProducerEpoch,
    /// Whether the transaction is committed or aborted.
    pub is_commit: bool,
    /// The leader epoch of the coordinator that has decided.
    pub coordinator_epoch: LeaderEpoch,
}

impl EndMarker {
    /// Returns the marker's batch, with this timestamp (Unix ms).
    pub fn batch(&self, timestamp: i64) -> Batch {
        let kind = if self.is_commit { COMMIT } else { ABORT };
        let key = [VERSION.to_be_bytes(), kind.to_be_bytes()].concat();
        let value = [&VERSION.to_be_bytes()[..], &self.coordinator_epoch.0.to_be_bytes()[..]].concat();
        let record =
            Record { timestamp, key: Some(key.into()), value: Some(value.into()), ..Record::default() };
        let options = BatchOptions {
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            transactional: true,
            control: true,
            ..BatchOptions::default()
        };
        let bytes = build_batch(&[record], options).expect("one short record makes a batch");
        Batch { header: BatchHeader::parse(&bytes).expect("a built batch has a valid header"), bytes }
    }

    /// Returns the marker in `batch`, a whole batch with this header; `None` if it is another kind of batch.
    pub fn of_batch(header: &BatchHeader, batch: &Bytes) -> Option<EndMarker> {
        if !header.is_control() {
            return None;
        }
        let mut records = Records::of(batch.clone(), RECORD_BYTES_MAX).ok()?;
        let Some(Ok(record)) = records.next() else { return None };
        EndMarker::of_record(header, &record)
    }

    /// Decodes `record`, of a batch with this header, as a marker; `None` if it is another kind of record.
    pub fn of_record(header: &BatchHeader, record: &Record) -> Option<EndMarker> {
        if !header.is_control() || !header.producer_id.is_some() {
            return None;
        }
        let is_commit = match i16::from_be_bytes(after_version(record.key.as_deref()?)?) {
            ABORT => false,
            COMMIT => true,
            _ => return None,
        };
        let coordinator_epoch = LeaderEpoch(i32::from_be_bytes(after_version(record.value.as_deref()?)?));
        let producer_id = header.producer_id;
        let producer_epoch = header.producer_epoch;
        Some(EndMarker { producer_id, producer_epoch, is_commit, coordinator_epoch })
    }
}

/// Returns the first field of a key or a value.
fn after_version<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    let (version, fields) = bytes.split_first_chunk::<2>()?;
    if i16::from_be_bytes(*version) < VERSION {
        return None;
    }
    fields.first_chunk::<N>().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::HEADER_LEN;

    const MARKER: EndMarker = EndMarker {
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(3),
        is_commit: true,
        coordinator_epoch: LeaderEpoch(258),
    };

    #[test]
    fn a_marker_has_the_layout_of_kafka() {
        let Batch { header, bytes } = MARKER.batch(50);
        assert_eq!((header.attributes, header.base_sequence.0, header.record_count), (0x30, -1, 1));
        assert_eq!(bytes[HEADER_LEN..], [32, 0, 0, 0, 8, 0, 0, 0, 1, 12, 0, 0, 0, 0, 1, 2, 0]);
    }

    #[test]
    fn both_outcomes_are_read_back() {
        for marker in [MARKER, EndMarker { is_commit: false, ..MARKER }] {
            let Batch { header, bytes } = marker.batch(50);
            assert_eq!(EndMarker::of_batch(&header, &bytes), Some(marker));
        }
    }

    #[test]
    fn other_records_are_no_markers() {
        let Batch { header, bytes } = MARKER.batch(50);
        let record = crate::batch::decode_records(&bytes).unwrap().remove(0);
        let of_a_user = BatchHeader { attributes: 0x10, ..header };
        assert_eq!(EndMarker::of_record(&of_a_user, &record), None);
        for key in [&[0_u8, 0, 0, 2][..], &[0, 0, 0], &[255, 255, 0, 1]] {
            let other = Record { key: Some(Bytes::copy_from_slice(key)), ..record.clone() };
            assert_eq!(EndMarker::of_record(&header, &other), None);
        }
    }
}
