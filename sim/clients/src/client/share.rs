//! The records in a ShareFetch response, and the batches in which a share consumer acknowledges them (KIP-932).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::batch::{self, ATTRIBUTES_AT, CONTROL};
use super::transactional::{TRANSACTIONAL, identify};
use crate::check::{AckType, TxnRecord};

/// The names of all share groups begin with this.
pub const GROUP_PREFIX: &str = "share";

/// The whole batches of a response, of which a consumer may have acquired only a part.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SharedBatches {
    /// The leader epoch at each offset that has a record. Transaction markers are omitted.
    pub epochs: BTreeMap<i64, i32>,
    pub of_transactions: Vec<TxnRecord>,
    /// What is wrong with the first invalid batch.
    pub bad: Option<String>,
}

pub fn decode_shared(mut bytes: Bytes) -> SharedBatches {
    let mut found = SharedBatches::default();
    loop {
        let attributes = bytes.get(ATTRIBUTES_AT + 1).copied().unwrap_or_default();
        match batch::decode(&mut bytes) {
            None => return found,
            Some((base, Err(error))) => {
                let _ = found.bad.get_or_insert(format!("{error} at offset {base}"));
            }
            Some(_) if attributes & CONTROL != 0 => {}
            Some((_, Ok(batch))) => {
                found.epochs.extend(batch.records.iter().map(|record| (record.offset, batch.leader_epoch)));
                if attributes & TRANSACTIONAL != 0 {
                    found
                        .of_transactions
                        .extend(batch.records.iter().filter_map(|record| identify(record).ok()?));
                }
            }
        }
    }
}

/// Groups acknowledgements of consecutive offsets into batches. A batch has either one type for all its offsets, or one type per
/// offset.
pub fn ack_batches(types: &[(i64, AckType)]) -> impl Iterator<Item = (RangeInclusive<i64>, Vec<i8>)> {
    types.chunk_by(|(one, _), (next, _)| one + 1 == *next).map(|run| {
        let is_uniform = run.iter().all(|(_, kind)| *kind == run[0].1);
        let codes = run.iter().map(|(_, kind)| *kind as i8).take(if is_uniform { 1 } else { run.len() });
        (run[0].0..=run[run.len() - 1].0, codes.collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_of_acknowledgements_has_consecutive_offsets() {
        let types = [(1, AckType::Accept), (2, AckType::Accept), (4, AckType::Gap), (5, AckType::Reject)];
        assert_eq!(ack_batches(&types).collect::<Vec<_>>(), [(1..=2, vec![1]), (4..=5, vec![0, 3])]);
    }
}
