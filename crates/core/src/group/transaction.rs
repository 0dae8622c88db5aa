//! The records that a group coordinator writes for transactions: a producer's offsets, and transaction markers.
//!
//! Markers pass through the coordinator like its own records, so that it knows the order of all records in its log.

use norn_protocol::{ProducerEpoch, ProducerId};

use crate::producer::{Ending, Verified};

/// The transaction of a TxnOffsetCommit, which its coordinator has confirmed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Transaction {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    /// The verification, by which the partition rejects the offsets if the transaction has ended since.
    pub verified: Verified,
}

/// The role of an append in a transaction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum TransactionWrite {
    /// The append's records are offsets that count once the transaction commits.
    Offsets(Transaction),
    /// The append is a marker, and has no records of the coordinator.
    Marker(Ending),
}
