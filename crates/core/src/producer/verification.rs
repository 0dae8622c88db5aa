//! Decides whether a batch may open a transaction in a partition (KIP-890).
//!
//! A batch that arrives after its transaction's marker would open a hanging transaction. So the leader first asks the
//! coordinator, and the producer's batches wait meanwhile.
//!
//! The response can be stale when it arrives, because the transaction may have ended in the meantime. So the
//! leader notes its log position before it asks (`since`), and `admits` compares that with the producer's
//! last marker. Invariant: a batch opens a transaction only if that transaction's marker is still to come.
//!
//! - In protocol version 1, a marker at or after `since` may have ended this very transaction. The leader
//!   asks again.
//! - In version 2, this transaction's marker would have raised the producer epoch and fenced the batch. Any
//!   other marker belongs to the previous transaction, so the batch is appended.
//! - A response with a lower coordinator epoch than the last marker comes from a deposed coordinator. The
//!   leader asks again.
//!
//! The producer's later batches wait behind the first one, so they stay in order. Other producers are not
//! delayed.

use std::collections::BTreeMap;

use norn_protocol::ErrorCode;
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{LeaderEpoch, Offset, ProducerId, Sequence};

use super::error::ProduceError;
use super::table::{ProducerTable, Verdict};

/// The maximum number of batches per producer that wait for verification. Clients have at most five in flight.
const WAITING_OF_PRODUCER_MAX: usize = 64;
/// The maximum number of batches per partition that wait for verification.
const WAITING_MAX: usize = 4096;

/// The coordinator's response that a producer's transaction is ongoing, and includes the partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Verified {
    /// The markers from this offset on may have been appended after the coordinator was asked.
    pub since: Offset,
    pub coordinator_epoch: LeaderEpoch,
    /// The transaction's marker will raise the producer's epoch (version 2 of the protocol), and so fence its batches. Other
    /// markers belong to the transaction before it.
    pub bumps_epoch: bool,
}

impl ProducerTable {
    /// Checks the offsets that a group coordinator appends for a transaction. They have no sequences.
    pub fn check_offsets(&self, batch: &BatchHeader, verified: Verified) -> Verdict {
        match self.producers.get(&batch.producer_id) {
            Some(entry) if batch.producer_epoch < entry.epoch => Verdict::Rejected(ProduceError::StaleEpoch),
            _ if self.admits(batch, Some(verified)) => Verdict::New,
            _ => Verdict::Rejected(ProduceError::Other(ErrorCode::ConcurrentTransactions)),
        }
    }

    /// Returns whether a batch has overtaken the first batch of its transaction, which may have gone to an earlier leader and
    /// could never be appended after it. An unknown producer may start with any sequence, but a transaction with its own epoch
    /// starts with 0.
    pub fn overtakes_first(&self, batch: &BatchHeader, verified: Verified) -> bool {
        let entry = self.producers.get(&batch.producer_id);
        let is_unknown =
            entry.is_none_or(|entry| entry.has_no_sequence() && entry.epoch <= batch.producer_epoch);
        verified.bumps_epoch && batch.base_sequence > Sequence(0) && is_unknown
    }

    /// Whether a new transactional batch may be appended: it continues an open transaction, or `verified` still holds.
    pub fn admits(&self, batch: &BatchHeader, verified: Option<Verified>) -> bool {
        let entry = self.producers.get(&batch.producer_id);
        let is_same_epoch = entry.is_some_and(|entry| entry.epoch == batch.producer_epoch);
        if is_same_epoch && self.transactions().open_of(batch.producer_id).is_some() {
            return true;
        }
        let Some(Verified { since, coordinator_epoch, bumps_epoch }) = verified else { return false };
        match entry.and_then(|entry| entry.last_marker) {
            Some(last) => last.coordinator_epoch <= coordinator_epoch && (bumps_epoch || last.offset < since),
            None => self.expired_marker.is_none_or(|offset| offset < since),
        }
    }
}

/// The batches that wait for verification, in order for each producer.
#[derive(Debug)]
pub struct Unverified<T> {
    batches: BTreeMap<ProducerId, Vec<T>>,
    len: usize,
}

impl<T> Default for Unverified<T> {
    fn default() -> Self {
        Unverified { batches: BTreeMap::new(), len: 0 }
    }
}

impl<T> Unverified<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether batches of this producer wait, which its next one must not overtake.
    pub fn has(&self, producer_id: ProducerId) -> bool {
        self.batches.contains_key(&producer_id)
    }

    /// Adds a batch, or returns it if the queue is full.
    pub fn push(&mut self, producer_id: ProducerId, batch: T) -> Result<(), T> {
        let own = self.batches.get(&producer_id).map_or(0, Vec::len);
        if own >= WAITING_OF_PRODUCER_MAX || self.len >= WAITING_MAX {
            return Err(batch);
        }
        self.batches.entry(producer_id).or_default().push(batch);
        self.len += 1;
        Ok(())
    }

    /// Removes the batches of a producer.
    pub fn take(&mut self, producer_id: ProducerId) -> Vec<T> {
        let batches = self.batches.remove(&producer_id).unwrap_or_default();
        self.len -= batches.len();
        debug_assert_eq!(
            self.len == 0,
            self.batches.values().all(Vec::is_empty),
            "the batch count must match the waiting batches"
        );
        batches
    }

    /// Removes all batches.
    pub fn take_all(&mut self) -> Vec<T> {
        std::mem::take(self).batches.into_values().flatten().collect()
    }
}
