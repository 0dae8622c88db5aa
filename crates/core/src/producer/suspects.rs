//! Open transactions whose marker may be lost.
//!
//! An unclean election, or a power loss under `flush.mode=async`, can lose a marker that the coordinator
//! considers written. Consumers tell a producer's transactions apart by their markers alone. The records
//! would therefore take the outcome of the producer's next transaction, and aborted records could become
//! visible.
//!
//! Invariant: while an open transaction may have lost its marker, its producer can neither append nor commit
//! in this partition. An abort is never held back, since it exposes no records. Waiting for the transaction
//! timeout would not help, because the next transaction can commit long before that.
//!
//! The leader asks the coordinator which epoch is open in this partition, and which epoch last aborted there
//! (`TxnCoordinatorState`). `Suspect::fate` decides from those epochs, without any clock. The coordinator commits a
//! record before it answers, which proves that it has not been deposed.
//!
//! In protocol version 1, consecutive transactions share an epoch. After an abort in that epoch, the records
//! may belong to the open transaction or to the aborted one (`Fate::Doubtful`). The leader then has the
//! coordinator abort the open transaction in all partitions. If its commit is already decided, the leader
//! aborts the suspect in its own partition only.
//!
//! A transaction that is merely older than `transaction.max.timeout.ms` is checked too, but holds nothing
//! back.

use std::collections::BTreeMap;

use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{Offset, ProducerEpoch, ProducerId};

use super::markers::{Cause, Ending};
use super::table::ProducerTable;
use super::transactions::OpenTransaction;
use crate::txn::TxnCoordinatorState;

/// The reason why an open transaction may have ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Suspicion {
    /// The transaction has been open for longer than any transaction is allowed to be.
    Overdue,
    /// The transaction's latest batch precedes an unclean election, or a power loss without fsyncs.
    Inherited,
    /// The producer has a later epoch, which it gets only after all markers are written.
    Superseded,
}

/// A possibly hanging transaction, whose state the leader requests from the coordinators.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Suspect {
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub open: OpenTransaction,
    pub suspicion: Suspicion,
}

/// The outcome of a [`Suspect`], according to its coordinator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The transaction is still open, and the coordinator's next marker may end it.
    Open,
    /// The suspect is either the coordinator's open transaction or an aborted one. It must be aborted, if possible
    /// in all partitions.
    Doubtful,
    Committed,
    /// The transaction was aborted, or an abort cannot be ruled out.
    Aborted,
}

impl Suspect {
    /// Decides the outcome from the coordinator's state for the producer. In the first protocol version, a producer's
    /// transactions share one epoch. Once it has aborted one in the partition, any batch of that epoch may be aborted.
    pub fn fate(&self, coordinator_state: &TxnCoordinatorState) -> Fate {
        let has_no_abort = coordinator_state.aborted_until.is_some_and(|epoch| epoch < self.producer_epoch);
        let has_begun = coordinator_state.begun_until >= Some(self.producer_epoch);
        let is_epoch_open = coordinator_state.epoch == Some(self.producer_epoch);
        match self.suspicion {
            Suspicion::Overdue
                if is_epoch_open || (coordinator_state.is_open && coordinator_state.epoch.is_none()) =>
            {
                Fate::Open
            }
            Suspicion::Inherited if is_epoch_open && (coordinator_state.has_own_epoch || has_no_abort) => {
                Fate::Open
            }
            Suspicion::Inherited if is_epoch_open => Fate::Doubtful,
            _ if has_begun && has_no_abort && !is_epoch_open => Fate::Committed,
            // Do not wait for an abort in progress, since the lost leader may already have acknowledged its marker.
            _ => Fate::Aborted,
        }
    }
}

/// A leader's possibly hanging transactions, in one leader epoch.
#[derive(Debug, Default)]
pub struct Suspects {
    /// The records below this offset precede the last unclean election, or power loss without fsyncs.
    inherited_below: Offset,
    /// For each producer, the offset of its latest batch and the leader's finding about its transaction. `None` means that it is
    /// still open.
    findings: BTreeMap<ProducerId, (Offset, Option<Suspicion>)>,
}

impl Suspects {
    pub fn new(inherited_below: Offset) -> Suspects {
        Suspects { inherited_below, findings: BTreeMap::new() }
    }

    /// Returns whether any producer is blocked until its transaction is checked.
    pub fn is_any(&self, table: &ProducerTable) -> bool {
        let transactions = table.transactions();
        if transactions.oldest_open().is_some_and(|first| first < self.inherited_below) {
            return transactions.open.iter().any(|(id, open)| self.suspicion(*id, *open).is_some());
        }
        let is_held = |id: &ProducerId| transactions.open_of(*id).and_then(|open| self.suspicion(*id, open));
        self.findings.keys().any(|id| is_held(id).is_some())
    }

    /// The transactions whose producers are held back, and the others that begin below `overdue_below`.
    pub fn list(&self, table: &ProducerTable, overdue_below: Offset) -> Vec<Suspect> {
        let suspects = table.transactions().open.iter().filter_map(|(id, open)| {
            let overdue = (open.first < overdue_below).then_some(Suspicion::Overdue);
            let suspicion = self.suspicion(*id, *open).or(overdue)?;
            let entry = table.producers.get(id)?;
            Some(Suspect { producer_id: *id, producer_epoch: entry.epoch, open: *open, suspicion })
        });
        suspects.collect()
    }

    /// Records that this suspect was found to be [`Fate::Open`].
    pub fn clear(&mut self, suspect: &Suspect) {
        self.findings.entry(suspect.producer_id).or_insert((suspect.open.last, None));
    }

    /// Whether a new batch, which has passed its verification, must be sent again later.
    pub fn holds_batch(&mut self, table: &ProducerTable, batch: &BatchHeader) -> bool {
        batch.is_transactional() && self.holds(table, batch.producer_id, batch.producer_epoch.0.into())
    }

    /// Whether a new marker must be sent again later. An abort exposes no records, so it never waits.
    pub fn holds_marker(&mut self, table: &ProducerTable, ending: &Ending) -> bool {
        let Ending { marker, cause } = ending;
        // A marker may raise the epoch of its own transaction by one.
        let epoch = i32::from(marker.producer_epoch.0) - 1;
        marker.is_commit
            && matches!(cause, Cause::Prepared { .. })
            && self.holds(table, marker.producer_id, epoch)
    }

    fn holds(&mut self, table: &ProducerTable, id: ProducerId, epoch: i32) -> bool {
        let Some(open) = table.transactions().open_of(id) else {
            self.findings.remove(&id);
            return false;
        };
        if table.producers.get(&id).is_some_and(|entry| i32::from(entry.epoch.0) < epoch) {
            self.findings.insert(id, (open.last, Some(Suspicion::Superseded)));
        }
        self.suspicion(id, open).is_some()
    }

    fn suspicion(&self, id: ProducerId, open: OpenTransaction) -> Option<Suspicion> {
        match self.findings.get(&id) {
            Some((last, found)) if *last == open.last => *found,
            _ => (open.last < self.inherited_below).then_some(Suspicion::Inherited),
        }
    }
}
