//! The batches of transactions: how a producer writes them, and how a `read_committed` consumer filters them (KIP-98).

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use norn_env::clock;

use super::batch::{self, ATTRIBUTES_AT, CONTROL, Compression, Record, Sequenced};
use crate::check::TxnRecord;

/// The position of the producer id in a batch header.
const PRODUCER_ID_AT: usize = 43;
/// The attribute bit that marks a transactional batch.
pub(super) const TRANSACTIONAL: u8 = 1 << 4;
/// The keys of markers: a version, and the outcome.
const ABORT_KEY: &[u8] = &[0, 0, 0, 0];
const COMMIT_KEY: &[u8] = &[0, 0, 0, 1];

/// A transactional batch to be built. Each record's key and value are the transaction's number and the record's index in it.
#[derive(Clone, Debug)]
pub struct TxnBatch {
    pub txn: u64,
    pub indexes: Range<u32>,
    /// Whether to append data records whose keys equal those of transaction markers. They have no identity, since compaction may
    /// remove them.
    pub has_marker_keys: bool,
    pub compression: Compression,
}

impl TxnBatch {
    fn keys_and_values(&self) -> Vec<(Bytes, Bytes)> {
        let identified = self.indexes.clone().map(|index| {
            let mut identity = BytesMut::new();
            identity.put_u64(self.txn);
            identity.put_u32(index);
            (identity.clone().freeze(), identity.freeze())
        });
        let mut records: Vec<_> = identified.collect();
        if self.has_marker_keys {
            for key in [ABORT_KEY, COMMIT_KEY] {
                records.push((Bytes::from_static(key), Bytes::new()));
            }
        }
        records
    }

    /// Returns how many sequence numbers the batch uses.
    pub fn sequence_count(&self) -> i32 {
        self.keys_and_values().len() as i32
    }

    pub fn encode(&self, producer: Sequenced) -> Bytes {
        let timestamp = clock::wall_ms();
        let records: Vec<_> = (0..)
            .zip(self.keys_and_values())
            .map(|(offset, (key, value))| Record {
                offset,
                timestamp,
                key: Some(key),
                value: Some(value),
                headers: vec![],
            })
            .collect();
        in_transaction(&batch::encode(&records, self.compression, Some(producer)))
    }
}

/// Makes the batch of an idempotent producer a transactional one.
pub(crate) fn in_transaction(valid: &[u8]) -> Bytes {
    with_attribute(valid, TRANSACTIONAL)
}

fn with_attribute(valid: &[u8], bit: u8) -> Bytes {
    let mut batch = BytesMut::from(valid);
    batch[ATTRIBUTES_AT + 1] |= bit;
    batch::seal(batch)
}

/// An entry of the list of aborted transactions in a Fetch response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Aborted {
    pub first_offset: i64,
    pub producer_id: i64,
}

/// The result of filtering fetched bytes as a `read_committed` consumer does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filtered {
    /// The records that the application gets.
    pub records: Vec<TxnRecord>,
    /// The consumer's next position.
    pub next: i64,
    /// The base offset of the last valid batch.
    pub last_base: Option<i64>,
    /// What is wrong with the bytes at `next`.
    pub bad: Option<String>,
}

/// Drops markers, aborted batches and records below `position`, as Kafka's Java consumer does.
pub fn filter_committed(bytes: &Bytes, position: i64, aborted: &[Aborted]) -> Filtered {
    let mut filtered = Filtered { next: position, ..Filtered::default() };
    let mut sorted = aborted.to_vec();
    sorted.sort_unstable();
    let mut ahead = sorted.into_iter().peekable();
    let mut aborting = BTreeSet::new();
    let mut rest = bytes.clone();
    loop {
        let header = rest.clone();
        let (base, last, records) = match batch::decode(&mut rest) {
            None => return filtered,
            Some((_, Err(error))) => return Filtered { bad: Some(error), ..filtered },
            Some((base, Ok(batch))) => (base, batch.last_offset, batch.records),
        };
        let producer_id = (&header[PRODUCER_ID_AT..]).get_i64();
        let attributes = header[ATTRIBUTES_AT + 1];
        while let Some(Aborted { producer_id, .. }) = ahead.next_if(|next| next.first_offset <= last) {
            // With two such entries, librdkafka ends only one at the marker, and then skips the producer's committed records.
            if !aborting.insert(producer_id) {
                let error = format!(
                    "two aborted transactions of producer {producer_id} without a marker between them"
                );
                return Filtered { bad: Some(error), ..filtered };
            }
        }
        if attributes & CONTROL != 0 {
            if records.first().is_some_and(|marker| marker.key.as_deref() == Some(ABORT_KEY)) {
                aborting.remove(&producer_id);
            }
        } else if attributes & TRANSACTIONAL == 0 || !aborting.contains(&producer_id) {
            for record in records.iter().filter(|record| record.offset >= position) {
                match identify(record) {
                    Ok(found) => filtered.records.extend(found),
                    Err(error) => return Filtered { bad: Some(error), ..filtered },
                }
            }
        }
        filtered.next = filtered.next.max(last + 1);
        filtered.last_base = Some(base);
    }
}

/// Reads the identity of a record. `None` for a record with the key of a marker.
pub(super) fn identify(record: &Record) -> Result<Option<TxnRecord>, String> {
    let mut value = record.value.as_deref().ok_or("a record without a value")?;
    if value.is_empty() {
        return Ok(None);
    }
    match (record.key == record.value, value.try_get_u64(), value.try_get_u32()) {
        (true, Ok(txn), Ok(index)) => Ok(Some(TxnRecord { offset: record.offset, txn, index })),
        _ => Err(format!("a record with the key {:?} and the value {:?}", record.key, record.value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: i64, batch: &[u8]) -> Vec<u8> {
        [&offset.to_be_bytes()[..], &batch[8..]].concat()
    }

    fn data(offset: i64, producer_id: i64, txn: u64, has_marker_keys: bool) -> Vec<u8> {
        let batch = TxnBatch { txn, indexes: 0..1, has_marker_keys, compression: Compression::Lz4 };
        at(offset, &batch.encode(Sequenced { id: producer_id, epoch: 0, base: 0 }))
    }

    fn marker(offset: i64, producer_id: i64, key: &'static [u8]) -> Vec<u8> {
        let record = Record { offset: 0, timestamp: 0, key: Some(key.into()), value: None, headers: vec![] };
        let producer = Sequenced { id: producer_id, epoch: 0, base: -1 };
        let batch = batch::encode(&[record], Compression::None, Some(producer));
        at(offset, &with_attribute(&batch, TRANSACTIONAL | CONTROL))
    }

    /// Producer 7 aborts transaction 1 and commits 3. Producer 8 commits 2 meanwhile.
    fn log() -> Bytes {
        let first =
            [data(0, 7, 1, true), data(3, 8, 2, false), data(4, 7, 1, false), marker(5, 7, ABORT_KEY)];
        let second = [data(6, 7, 3, true), marker(9, 8, COMMIT_KEY), marker(10, 7, COMMIT_KEY)];
        [first.concat(), second.concat()].concat().into()
    }

    #[test]
    fn only_listed_transactions_are_dropped_up_to_their_markers() {
        let read = |position, aborted: &[Aborted]| {
            let filtered = filter_committed(&log(), position, aborted);
            assert_eq!((filtered.next, filtered.last_base, filtered.bad), (11, Some(10), None));
            filtered.records.iter().map(|record| (record.offset, record.txn)).collect::<Vec<_>>()
        };
        let aborted = [Aborted { first_offset: 0, producer_id: 7 }];
        assert_eq!(read(0, &aborted), [(3, 2), (6, 3)]);
        assert_eq!(read(4, &aborted), [(6, 3)]);
        assert_eq!(read(0, &[]), [(0, 1), (3, 2), (4, 1), (6, 3)]);
    }

    #[test]
    fn a_transaction_that_is_listed_twice_is_an_error() {
        let aborted = [0, 4].map(|first_offset| Aborted { first_offset, producer_id: 7 });
        let filtered = filter_committed(&log(), 0, &aborted);
        assert_eq!((filtered.next, filtered.bad.is_some()), (4, true));
    }

    #[test]
    fn the_position_stays_before_a_flipped_batch() {
        let mut flipped = log().to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        let filtered = filter_committed(&flipped.into(), 0, &[]);
        assert_eq!((filtered.next, filtered.bad.is_some()), (10, true));
    }
}
