//! Decides in a partition which batches have to wait for an earlier one.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{ProducerEpoch, ProducerId, Sequence};

use super::Predecessor;
use crate::producer::error::ProduceError;
use crate::producer::table::ProducerTable;

/// The maximum number of producers that one partition tracks here. The lowest ids, which are the oldest, are dropped first.
pub(super) const PRODUCERS_MAX: usize = 256;

/// How long clients may still send batches to the previous leader. By default, they cache metadata for five minutes, and retry
/// a batch for five more.
const PREVIOUS_LEADER_IN_USE: Duration = Duration::from_secs(600);

/// The last batch of each producer that got a transient error. Not persisted, since the batches that follow it are lost with
/// their connection.
#[derive(Debug, Default)]
pub struct Rejections {
    /// The producers whose next sequence is unknown. Their order depends on these entries, so known producers must not displace them.
    unchecked: BTreeMap<ProducerId, Rejected>,
    /// All producers. These entries only choose the error for a batch that is rejected in any case.
    latest: BTreeMap<ProducerId, Rejected>,
    /// The time of this leader's election. It is set while a client's preceding batch may still have gone to the previous
    /// leader.
    elected_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Rejected {
    gap: Gap,
    error: ProduceError,
}

/// The end of a batch that the log lacks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gap {
    epoch: ProducerEpoch,
    next_sequence: Sequence,
}

impl Gap {
    pub fn new(batch: &BatchHeader) -> Gap {
        Gap { epoch: batch.producer_epoch, next_sequence: batch.last_sequence().plus(1) }
    }

    fn before(batch: &BatchHeader) -> Gap {
        Gap { epoch: batch.producer_epoch, next_sequence: batch.base_sequence }
    }

    /// Whether the log has got the missing batch since, for example through another leader.
    fn is_closed(&self, table: &ProducerTable, producer_id: ProducerId) -> bool {
        let Some(entry) = table.producers.get(&producer_id) else { return false };
        match self.epoch.cmp(&entry.epoch) {
            Ordering::Less => true,
            Ordering::Equal => !self.next_sequence.is_after(entry.next_sequence()),
            Ordering::Greater => false,
        }
    }

    /// Returns whether a batch of the same producer comes after the gap.
    pub fn precedes(&self, batch: &BatchHeader) -> bool {
        match batch.producer_epoch.cmp(&self.epoch) {
            Ordering::Less => false,
            Ordering::Equal => !self.next_sequence.is_after(batch.base_sequence),
            // In a new epoch, the Java client renumbers its in-flight batches from 0, and may send a new batch before it retries
            // them.
            Ordering::Greater => batch.base_sequence != Sequence(0),
        }
    }
}

impl Rejections {
    /// Records that this replica has become the leader, and that its predecessor may be another broker.
    pub fn elected(&mut self, now: Instant) {
        self.forget_unchecked();
        self.elected_at = Some(now);
    }

    /// Must be called before a batch is checked. `now` is called only in the minutes after an election.
    pub fn note_predecessor(
        &mut self,
        table: &ProducerTable,
        batch: &BatchHeader,
        predecessor: Predecessor,
        now: impl FnOnce() -> Instant,
    ) {
        self.elected_at.take_if(|at| *at + PREVIOUS_LEADER_IN_USE <= now());
        match (predecessor, self.elected_at) {
            (Predecessor::Rejected, _) => self.add_predecessor(table, batch),
            (_, None) => {}
            (Predecessor::NotInFlight { elected_by }, Some(elected_at)) if elected_at <= elected_by => {}
            (_, Some(_)) => self.suspect_predecessor(table, batch),
        }
    }

    /// Like [`Self::reject`], for a batch that is rejected before [`Self::note_predecessor`].
    pub fn reject_unchecked(
        &mut self,
        table: &ProducerTable,
        batch: &BatchHeader,
        predecessor: Predecessor,
        error: ProduceError,
    ) -> ProduceError {
        if predecessor == Predecessor::Rejected && error == ProduceError::OutOfOrder {
            self.add_predecessor(table, batch);
        }
        self.reject(table, batch, error)
    }

    /// Records that a batch was rejected.
    pub fn add(&mut self, table: &ProducerTable, batch: &BatchHeader, error: ProduceError) {
        if !is_sequenced(batch) || !error.code().is_retriable() {
            return;
        }
        let rejected = Rejected { gap: Gap::new(batch), error };
        self.insert_latest(table, batch.producer_id, rejected);
        if !table.knows_sequence(batch.producer_id) {
            self.insert_unchecked(batch.producer_id, rejected);
        }
    }

    /// Records that a batch before this one was rejected on its way to the partition.
    fn add_predecessor(&mut self, table: &ProducerTable, batch: &BatchHeader) {
        if !is_sequenced(batch) {
            return;
        }
        let rejected =
            Rejected { gap: Gap::before(batch), error: ProduceError::Other(ErrorCode::NotLeaderOrFollower) };
        self.insert_latest(table, batch.producer_id, rejected);
        if table.may_lack_predecessor(batch) {
            self.insert_unchecked(batch.producer_id, rejected);
        }
    }

    /// Records that a batch before this one may have gone to the previous leader. This costs each unknown producer one retry.
    fn suspect_predecessor(&mut self, table: &ProducerTable, batch: &BatchHeader) {
        if batch.base_sequence == Sequence(0) || !table.may_lack_predecessor(batch) {
            return;
        }
        let rejected = self.unchecked.get(&batch.producer_id);
        let is_noted = rejected.is_some_and(|rejected| rejected.gap.epoch == batch.producer_epoch);
        // Producers that displaced each other's entries would be rejected forever.
        if !is_noted && self.unchecked.len() < PRODUCERS_MAX {
            self.add_predecessor(table, batch);
        }
    }

    /// The error for a batch that would overtake a rejected one, which is then forgotten. The caller adds this batch in its place.
    pub fn overtaken_by(&mut self, table: &ProducerTable, batch: &BatchHeader) -> Option<ProduceError> {
        self.latest.remove(&batch.producer_id);
        let rejected = self.unchecked.remove(&batch.producer_id)?;
        if !rejected.gap.precedes(batch) || !table.may_lack_predecessor(batch) {
            return None;
        }
        Some(rejected.error)
    }

    /// Records that a batch is rejected with `error`, and returns the error for its response. A batch that is out of order
    /// because an earlier one got a transient error gets that error too. Its own retry does not, so a real gap is still reported.
    pub fn reject(
        &mut self,
        table: &ProducerTable,
        batch: &BatchHeader,
        mut error: ProduceError,
    ) -> ProduceError {
        if let (ProduceError::OutOfOrder, Some(earlier)) = (error, self.latest.get(&batch.producer_id))
            && earlier.gap.precedes(batch)
            && !earlier.gap.is_closed(table, batch.producer_id)
        {
            error = earlier.error;
        }
        self.add(table, batch, error);
        error
    }

    /// Drops the entries of unknown producers when this replica becomes leader, since they may have continued elsewhere. For
    /// known producers the table shows that, and a batch rejected just before the election still explains the next error.
    pub(super) fn forget_unchecked(&mut self) {
        self.unchecked.clear();
    }

    fn insert_unchecked(&mut self, producer_id: ProducerId, rejected: Rejected) {
        if self.unchecked.len() >= PRODUCERS_MAX && !self.unchecked.contains_key(&producer_id) {
            self.unchecked.pop_first();
        }
        self.unchecked.insert(producer_id, rejected);
    }

    /// Stores a producer's latest rejection. The table's size limits the number of entries, so each known producer has space for
    /// one.
    fn insert_latest(&mut self, table: &ProducerTable, producer_id: ProducerId, rejected: Rejected) {
        if self.latest.len() >= table.len() + PRODUCERS_MAX {
            self.latest.retain(|id, _| table.producers.contains_key(id));
        }
        self.latest.insert(producer_id, rejected);
    }
}

pub(super) fn is_sequenced(batch: &BatchHeader) -> bool {
    batch.producer_id.is_some() && batch.base_sequence >= Sequence(0)
}
