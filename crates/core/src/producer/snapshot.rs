//! Encodes the table as a producer snapshot, which the log stores as opaque bytes: a version, tagged fields (protobuf's wire
//! format), and a CRC-32C of both. A tag is never used again for something else.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use norn_protocol::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use prost::Message;

use super::entry::{BATCHES_KEPT, BatchSpan, LastMarker, ProducerEntry};
use super::foreign::{ForeignBatch, ForeignBatches};
use super::table::ProducerTable;
use super::transaction_fields::TransactionFields;
use super::transactions::Transactions;
use crate::Millis;

/// Versions 1 and 2 had positional fields.
const VERSION: u16 = 3;

/// A snapshot that cannot be decoded. The caller uses an older one, or replays the whole log.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("checksum {found:08x} does not match, computed {computed:08x}")]
    Checksum { found: u32, computed: u32 },
    #[error("it has version {found}, and this node reads version {VERSION} only")]
    UnknownVersion { found: u16 },
    #[error(
        "the producer state has fields that this node does not know; a newer version may have written it"
    )]
    UnknownFields,
    #[error(transparent)]
    Malformed(#[from] prost::DecodeError),
    #[error("{0}")]
    Inconsistent(&'static str),
}

#[derive(Clone, PartialEq, prost::Message)]
struct TableFields {
    #[prost(int64, tag = "1")]
    end: i64,
    #[prost(message, repeated, tag = "2")]
    producers: Vec<ProducerFields>,
    #[prost(message, optional, tag = "3")]
    transactions: Option<TransactionFields>,
    #[prost(int64, optional, tag = "4")]
    expired_marker: Option<i64>,
    /// This field and the next occur only from feature level 7 on.
    #[prost(int64, optional, tag = "5")]
    unknown_below: Option<i64>,
    #[prost(message, repeated, tag = "6")]
    foreign: Vec<ForeignFields>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ForeignFields {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int32, tag = "2")]
    epoch: i32,
    #[prost(message, optional, tag = "3")]
    batch: Option<BatchFields>,
    #[prost(int64, tag = "4")]
    appended_at: i64,
    #[prost(fixed32, tag = "5")]
    digest: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct ProducerFields {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int32, tag = "2")]
    epoch: i32,
    #[prost(message, repeated, tag = "3")]
    batches: Vec<BatchFields>,
    #[prost(int64, tag = "4")]
    appended_at: i64,
    #[prost(bool, tag = "5")]
    may_have_gap: bool,
    #[prost(message, optional, tag = "6")]
    last_marker: Option<MarkerFields>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct MarkerFields {
    #[prost(int64, tag = "1")]
    offset: i64,
    #[prost(int32, tag = "2")]
    coordinator_epoch: i32,
    #[prost(int64, tag = "3")]
    timestamp: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct BatchFields {
    #[prost(int32, tag = "1")]
    first_sequence: i32,
    #[prost(int32, tag = "2")]
    last_sequence: i32,
    #[prost(int64, tag = "3")]
    first_offset: i64,
    #[prost(int64, tag = "4")]
    last_offset: i64,
    #[prost(int64, tag = "5")]
    timestamp: i64,
}

impl From<&BatchSpan> for BatchFields {
    fn from(span: &BatchSpan) -> BatchFields {
        BatchFields {
            first_sequence: span.first_sequence.0,
            last_sequence: span.last_sequence.0,
            first_offset: span.first_offset.0,
            last_offset: span.last_offset.0,
            timestamp: span.timestamp.0,
        }
    }
}

impl From<BatchFields> for BatchSpan {
    fn from(fields: BatchFields) -> BatchSpan {
        BatchSpan {
            first_sequence: Sequence(fields.first_sequence),
            last_sequence: Sequence(fields.last_sequence),
            first_offset: Offset(fields.first_offset),
            last_offset: Offset(fields.last_offset),
            timestamp: Millis(fields.timestamp),
        }
    }
}

impl ProducerFields {
    fn new(id: ProducerId, entry: &ProducerEntry) -> ProducerFields {
        ProducerFields {
            id: id.0,
            epoch: entry.epoch.0.into(),
            batches: entry.batches.iter().map(BatchFields::from).collect(),
            appended_at: entry.appended_at.0,
            may_have_gap: entry.may_have_gap,
            last_marker: entry.last_marker.map(|marker| MarkerFields {
                offset: marker.offset.0,
                coordinator_epoch: marker.coordinator_epoch.0,
                timestamp: marker.timestamp.0,
            }),
        }
    }

    /// The producer's entry in a table that ends at `end`.
    fn into_entry(self, end: Offset) -> Result<(ProducerId, ProducerEntry), SnapshotError> {
        let batches: VecDeque<BatchSpan> = self.batches.into_iter().map(BatchSpan::from).collect();
        let last_marker = self.last_marker.map(|fields| LastMarker {
            offset: Offset(fields.offset),
            coordinator_epoch: LeaderEpoch(fields.coordinator_epoch),
            timestamp: Millis(fields.timestamp),
        });
        if batches.is_empty() && last_marker.is_none() {
            return Err(SnapshotError::Inconsistent("a producer has no batch"));
        }
        if batches.len() > BATCHES_KEPT {
            return Err(SnapshotError::Inconsistent("a producer has too many batches"));
        }

        let epoch = i16::try_from(self.epoch).map(ProducerEpoch);
        let epoch = epoch.map_err(|_| SnapshotError::Inconsistent("a producer epoch is out of bounds"))?;
        let appended_at = Millis(self.appended_at);
        let may_have_gap = self.may_have_gap;
        let entry = ProducerEntry { epoch, batches, appended_at, may_have_gap, last_marker };
        if entry.last_offset() >= end {
            return Err(SnapshotError::Inconsistent("a batch lies beyond the snapshot's end"));
        }
        Ok((ProducerId(self.id), entry))
    }
}

fn foreign_fields(foreign: &ForeignBatches) -> Vec<ForeignFields> {
    let all = foreign.iter().map(|((id, epoch, _), batch)| ForeignFields {
        id: id.0,
        epoch: epoch.0.into(),
        batch: Some(BatchFields::from(&batch.span)),
        appended_at: batch.appended_at.0,
        digest: batch.digest,
    });
    all.collect()
}

/// The foreign batches of a table that ends at `end`; `None` if one is invalid.
fn foreign_batches(all: Vec<ForeignFields>, end: Offset) -> Option<ForeignBatches> {
    let mut foreign = ForeignBatches::default();
    for fields in all {
        let span = fields.batch.map(BatchSpan::from).filter(|span| span.last_offset < end)?;
        let epoch = ProducerEpoch(i16::try_from(fields.epoch).ok()?);
        let batch = ForeignBatch { span, digest: fields.digest, appended_at: Millis(fields.appended_at) };
        foreign.insert((ProducerId(fields.id), epoch, span.first_sequence), batch);
    }
    Some(foreign)
}

impl ProducerTable {
    /// Encodes the table. Equal tables have equal bytes.
    pub fn encode(&self) -> Bytes {
        let bytes = self.encode_unchecked();
        if cfg!(debug_assertions) {
            self.assert_kept_by(&bytes);
        }
        bytes
    }

    /// Encodes a table that may contradict itself, since it was read from a disk.
    pub(crate) fn encode_unchecked(&self) -> Bytes {
        let producers = self.producers.iter().map(|(id, entry)| ProducerFields::new(*id, entry)).collect();
        let transactions = TransactionFields::from_transactions(&self.transactions);
        let expired_marker = self.expired_marker.map(|offset| offset.0);
        let unknown_below = self.unknown_below.map(|offset| offset.0);
        let foreign = foreign_fields(&self.foreign);
        let fields =
            TableFields { end: self.end.0, producers, transactions, expired_marker, unknown_below, foreign };
        seal(VERSION, &fields.encode_to_vec())
    }

    fn assert_kept_by(&self, snapshot: &[u8]) {
        let mut stored = ProducerTable::decode(snapshot);
        // A log without transactions does not store where its corrupt batches were.
        if let (Ok(stored), false) = (&mut stored, self.transactions.is_used()) {
            stored.transactions = self.transactions.clone();
        }
        assert_eq!(
            stored.as_ref(),
            Ok(self),
            "a producer snapshot must decode to the table that was encoded"
        );
    }

    /// Decodes what [`ProducerTable::encode`] wrote.
    pub fn decode(bytes: &[u8]) -> Result<ProducerTable, SnapshotError> {
        let body = unseal(bytes)?;
        let fields = TableFields::decode(body)?;
        // A field that was skipped may change which batches are duplicates.
        if fields.encoded_len() != body.len() {
            return Err(SnapshotError::UnknownFields);
        }

        let end = Offset(fields.end);
        let producers = fields.producers.into_iter().map(|producer| producer.into_entry(end));
        let producers = producers.collect::<Result<BTreeMap<_, _>, _>>()?;
        let transactions = fields
            .transactions
            .map_or(Some(Transactions::default()), |transaction| transaction.into_transactions(end));
        let transactions = transactions
            .filter(|transactions| transactions.open.keys().all(|id| producers.contains_key(id)))
            .ok_or(SnapshotError::Inconsistent("its transactions contradict its end or its producers"))?;
        let foreign = foreign_batches(fields.foreign, end)
            .ok_or(SnapshotError::Inconsistent("a foreign batch is invalid"))?;
        let expired_marker = fields.expired_marker.map(Offset);
        let unknown_below = fields.unknown_below.map(Offset);
        Ok(ProducerTable { producers, end, transactions, expired_marker, unknown_below, foreign })
    }
}

fn seal(version: u16, body: &[u8]) -> Bytes {
    let mut out = [&version.to_be_bytes()[..], body].concat();
    out.extend_from_slice(&crc32c::crc32c(&out).to_be_bytes());
    out.into()
}

/// The fields between version and checksum.
fn unseal(bytes: &[u8]) -> Result<&[u8], SnapshotError> {
    let (checked, found) =
        bytes.split_last_chunk().ok_or(SnapshotError::Inconsistent("it has no checksum"))?;
    let found = u32::from_be_bytes(*found);
    let computed = crc32c::crc32c(checked);
    if found != computed {
        return Err(SnapshotError::Checksum { found, computed });
    }
    let (version, body) =
        checked.split_first_chunk().ok_or(SnapshotError::Inconsistent("it has no version"))?;
    match u16::from_be_bytes(*version) {
        VERSION => Ok(body),
        found => Err(SnapshotError::UnknownVersion { found }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// End 9, and producer 7 in epoch 2 with one batch.
    const FIELDS: [u8; 24] =
        [8, 9, 18, 20, 8, 7, 16, 2, 26, 10, 8, 3, 16, 4, 24, 5, 32, 6, 40, 50, 32, 60, 40, 1];

    #[test]
    fn fields_keep_their_tags() {
        let span = BatchSpan {
            first_sequence: Sequence(3),
            last_sequence: Sequence(4),
            first_offset: Offset(5),
            last_offset: Offset(6),
            timestamp: Millis(50),
        };
        let epoch = ProducerEpoch(2);
        let appended_at = Millis(60);
        let entry = ProducerEntry {
            epoch,
            batches: [span].into(),
            appended_at,
            may_have_gap: true,
            last_marker: None,
        };
        let table = ProducerTable {
            producers: [(ProducerId(7), entry)].into(),
            end: Offset(9),
            ..ProducerTable::new()
        };
        assert_eq!(table.encode(), seal(3, &FIELDS));
        assert_eq!(ProducerTable::decode(&seal(3, &FIELDS)), Ok(table));
    }

    #[test]
    fn a_snapshot_with_positional_fields_is_rejected() {
        let end = 9_i64.to_be_bytes();
        let producers = 0_u32.to_be_bytes();
        let former = seal(2, &[&end[..], &producers[..]].concat());
        assert_eq!(ProducerTable::decode(&former), Err(SnapshotError::UnknownVersion { found: 2 }));
    }

    #[test]
    fn an_unknown_field_is_rejected() {
        let later = seal(VERSION, &[&FIELDS[..], &[120, 1]].concat());
        assert_eq!(ProducerTable::decode(&later), Err(SnapshotError::UnknownFields));
    }

    #[test]
    fn any_flipped_bit_is_noticed() {
        let sealed = seal(VERSION, &FIELDS);
        for bit in 0..sealed.len() * 8 {
            let mut corrupt = sealed.to_vec();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(ProducerTable::decode(&corrupt), Err(SnapshotError::Checksum { .. })));
        }
    }
}
