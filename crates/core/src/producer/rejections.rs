//! Keeps a producer's batches in order while the table cannot check their sequences.
//!
//! A producer without a state may begin with any sequence (KIP-360). If its first batch is rejected, or has gone to the previous leader,
//! the second would be appended, and the first never could. Apache Kafka does that. Here the second is rejected too, and so are all
//! later ones, until the client goes back. A client that goes back resumes with its oldest unacknowledged batch.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{ProducerEpoch, ProducerId, Sequence};
use norn_protocol::ErrorCode;

use super::table::ProducerTable;

/// The producers that one partition remembers. The lowest ids, which are the oldest, are forgotten first.
pub(super) const PRODUCERS_MAX: usize = 256;

/// The last rejected batch of each producer whose next sequence is unknown. Not persisted, since the batches behind it end with
/// their connection.
#[derive(Debug, Default)]
pub struct Rejections(BTreeMap<ProducerId, Rejected>);

#[derive(Debug)]
struct Rejected {
    gap: Gap,
    error: ErrorCode,
}

/// The end of a batch that the log lacks.
#[derive(Debug)]
pub(super) struct Gap {
    epoch: ProducerEpoch,
    next_sequence: Sequence,
}

impl Gap {
    pub fn of(batch: &BatchHeader) -> Gap {
        Gap { epoch: batch.producer_epoch, next_sequence: batch.last_sequence().plus(1) }
    }

    fn before(batch: &BatchHeader) -> Gap {
        Gap { epoch: batch.producer_epoch, next_sequence: batch.base_sequence }
    }

    /// Whether a batch of the same producer lies behind the gap.
    pub fn precedes(&self, batch: &BatchHeader) -> bool {
        match batch.producer_epoch.cmp(&self.epoch) {
            Ordering::Less => false,
            Ordering::Equal => !self.next_sequence.is_after(batch.base_sequence),
            // In a new epoch, Java's client numbers its batches in flight from 0, and sends a fresh one before it repeats them.
            Ordering::Greater => batch.base_sequence != Sequence(0),
        }
    }
}

impl Rejections {
    /// Notes that a batch was rejected.
    pub fn add(&mut self, table: &ProducerTable, batch: &BatchHeader, error: ErrorCode) {
        if is_sequenced(batch) && error.is_retriable() && !table.knows_sequence(batch.producer_id) {
            self.insert(batch.producer_id, Gap::of(batch), error);
        }
    }

    /// Notes that a batch before this one was rejected on its way to the partition.
    pub fn add_predecessor(&mut self, table: &ProducerTable, batch: &BatchHeader) {
        if is_sequenced(batch) && table.may_lack_predecessor(batch) {
            self.insert(batch.producer_id, Gap::before(batch), ErrorCode::NotLeaderOrFollower);
        }
    }

    /// Notes that a batch before this one may have gone to the previous leader. This costs each producer one retry.
    pub fn suspect_predecessor(&mut self, table: &ProducerTable, batch: &BatchHeader) {
        if batch.base_sequence == Sequence(0) {
            return;
        }
        let rejected = self.0.get(&batch.producer_id);
        let is_noted = rejected.is_some_and(|rejected| rejected.gap.epoch == batch.producer_epoch);
        // Producers that displaced each other's entries would be rejected forever.
        if !is_noted && self.0.len() < PRODUCERS_MAX {
            self.add_predecessor(table, batch);
        }
    }

    /// The error for a batch that would overtake a rejected one, which is then forgotten. The caller adds this batch in its place.
    pub fn overtaken_by(&mut self, table: &ProducerTable, batch: &BatchHeader) -> Option<ErrorCode> {
        let rejected = self.0.remove(&batch.producer_id)?;
        if !rejected.gap.precedes(batch) || !table.may_lack_predecessor(batch) {
            return None;
        }
        Some(rejected.error)
    }

    fn insert(&mut self, producer_id: ProducerId, gap: Gap, error: ErrorCode) {
        if self.0.len() >= PRODUCERS_MAX && !self.0.contains_key(&producer_id) {
            self.0.pop_first();
        }
        self.0.insert(producer_id, Rejected { gap, error });
    }
}

pub(super) fn is_sequenced(batch: &BatchHeader) -> bool {
    batch.producer_id.is_some() && batch.base_sequence >= Sequence(0)
}
