//! The records against bytes that Kafka 4.3's own classes have encoded.

use std::sync::Arc;

use norn_protocol::types::{PartitionIndex, ProducerEpoch, ProducerId};

use crate::Millis;
use crate::group::RecordError;
use crate::txn::{Producer, Record, State, Transaction};

const KEY: &str = "000000027478";
const PREPARED_0: &str = "000000000000000000077fff0000ea600200000002000161000000020000000000000003000162000000010000000100000000000007d0\
                          00000000000003e8";
const PREPARED_1: &str = "000100000000000000077fff0000ea600203026103000000000000000300026202000000010000000000000007d000000000000003e8\
                          020108000000000000000902020002";
const EMPTY_1: &str =
    "0001000000000000000900000000ea60000000000000000007d0ffffffffffffffff0100080000000000000007";

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn decode(value: &[u8]) -> Result<Transaction, RecordError> {
    Record::decode(&bytes(KEY), Some(value)).map(|record| record.unwrap().value.unwrap())
}

fn encode(txn: Transaction) -> Vec<u8> {
    let (key, value) = Record { id: "tx".into(), value: Some(txn) }.encode();
    assert_eq!(key, bytes(KEY));
    value.unwrap().to_vec()
}

fn producer(id: i64, epoch: i16) -> Producer {
    Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) }
}

#[test]
fn a_prepared_transaction_has_kafkas_bytes() {
    let partitions =
        [("a", 0), ("a", 3), ("b", 1)].map(|(topic, index)| (Arc::from(topic), PartitionIndex(index)));
    let old = Transaction {
        state: State::PrepareCommit,
        partitions: Arc::new(partitions.into()),
        started_at: Millis(1000),
        ..Transaction::empty(producer(7, i16::MAX), None, 60_000, Millis(2000))
    };
    assert_eq!(decode(&bytes(PREPARED_0)).as_ref(), Ok(&old));
    let new = Transaction { next_id: Some(ProducerId(9)), is_version_2: true, ..old };
    assert_eq!(decode(&bytes(PREPARED_1)).as_ref(), Ok(&new));
    assert_eq!(encode(new), bytes(PREPARED_1));
}

#[test]
fn the_previous_epoch_follows_kafkas_fields() {
    let empty = Transaction::empty(producer(9, 0), Some(producer(7, i16::MAX - 1)), 60_000, Millis(2000));
    let mut expected = bytes(EMPTY_1);
    assert_eq!(decode(&expected).as_ref(), Ok(&empty));
    let tag_count = expected.len() - 11;
    expected[tag_count] = 2;
    expected.extend(bytes("904e027ffe"));
    assert_eq!(encode(empty), expected);
}

#[test]
fn truncated_values_and_unknown_versions_and_states_are_errors() {
    for value in [PREPARED_0, PREPARED_1, EMPTY_1].map(bytes) {
        assert!((0..value.len()).all(|len| decode(&value[..len]).is_err()));
        let with = |at: usize, byte| decode(&[&value[..at], &[byte], &value[at + 1..]].concat());
        assert!(matches!(with(1, 2), Err(RecordError::UnknownVersion { version: 2, .. })));
        assert_eq!(with(16, 7), Err(RecordError::UnknownState(7)));
    }
    assert_eq!(Record::decode(&[0, 1, 9], Some(&[])), Ok(None), "a later kind of key");
}
