//! Decides whether a leader appends a transaction marker.
//!
//! A coordinator repeats a marker until it has a response, so a delayed copy may arrive during the producer's
//! next transaction. That copy would commit or abort the wrong records. The producer epoch cannot tell the
//! two transactions apart, because it stays the same before version 2 of the protocol.
//!
//! So each request names the coordinator epoch and the offset of the Prepare record, which together order the
//! coordinator's decisions. The leader remembers the latest pair per producer, and answers a repeat like a
//! duplicate batch. Invariant: a marker never ends a later transaction than the one that it was decided for.
//!
//! That memory is lost at a leader change. So each request also names the partition's leader epoch, and a new
//! leader rejects the copies that were meant for its predecessor. The coordinator then sends the marker
//! again, and the log may get it twice. That is harmless, because the next transaction begins only after the
//! coordinator has a response.
//!
//! An operator's abort and the end of a hanging transaction have no coordinator. They keep the coordinator
//! epoch of the producer's last marker, so they fence no coordinator.

use std::collections::BTreeMap;

use norn_protocol::ErrorCode;
use norn_protocol::batch::EndMarker;
use norn_protocol::types::{LeaderEpoch, Offset, ProducerId};

use super::expiry::SHORT_EXPIRATION_MS;
use super::table::ProducerTable;
use crate::{Millis, txn};

/// How long a marker is remembered: far longer than any call between nodes lasts.
const REMEMBERED_MS: i64 = 3_600_000;

/// The estimated memory of a remembered marker.
const MARKER_BYTES: usize = 96;

/// A request to end a transaction in a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ending {
    pub marker: EndMarker,
    pub cause: Cause,
}

/// The originator of the decision to end a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The transaction's coordinator has decided, by the record at `prepare_offset` of its log. `leader_epoch` is
    /// the epoch of the marker's partition.
    Prepared { prepare_offset: Offset, leader_epoch: LeaderEpoch },
    /// An operator has decided, with WriteTxnMarkers.
    Operator,
    /// An operator has decided, under version 2 of the protocol, in which a marker raises the epoch. An open
    /// transaction with the marker's own epoch is then a later one (KIP-1228).
    OperatorWithEpochBump,
    /// The leader has decided: the coordinator had already ended the transaction whose latest batch is at `last`.
    Hanging { last: Offset },
}

impl Ending {
    /// The request of a coordinator to the partition's leader in this epoch.
    pub fn prepared(marker: txn::Marker, leader_epoch: LeaderEpoch) -> Ending {
        let txn::Marker { producer_id, producer_epoch, is_commit, coordinator_epoch, prepare_offset } =
            marker;
        Ending {
            marker: EndMarker { producer_id, producer_epoch, is_commit, coordinator_epoch },
            cause: Cause::Prepared { prepare_offset, leader_epoch },
        }
    }
}

/// A leader's decision about an [`Ending`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MarkerVerdict {
    /// The leader appends this marker.
    New(EndMarker),
    /// The leader has appended the marker, or a later one, at this offset. The response waits until that is committed.
    Repeated(Offset),
    Rejected(ErrorCode),
}

#[derive(Clone, Copy, Debug)]
struct Appended {
    coordinator_epoch: LeaderEpoch,
    prepare_offset: Offset,
    offset: Offset,
    at: Millis,
}

/// The latest marker of each producer that coordinators have sent to this leader, in one leader epoch.
#[derive(Debug, Default)]
pub struct Markers(BTreeMap<ProducerId, Appended>);

impl Markers {
    /// Checks a request to the leader of `epoch`, whose log has the producers of `table`.
    pub fn check(&self, table: &ProducerTable, ending: &Ending, epoch: LeaderEpoch) -> MarkerVerdict {
        let Ending { marker, cause } = *ending;
        let appended = self.0.get(&marker.producer_id);
        let entry = table.producers.get(&marker.producer_id);
        let logged = entry.and_then(|entry| entry.last_marker).map(|last| last.coordinator_epoch);
        let coordinator = logged.max(appended.map(|appended| appended.coordinator_epoch));
        let repeated = appended.filter(|appended| {
            appended.coordinator_epoch == marker.coordinator_epoch
                && matches!(cause, Cause::Prepared { prepare_offset, .. } if prepare_offset <= appended.prepare_offset)
        });
        let latest_batch = table.transactions().open_of(marker.producer_id).map(|open| open.last);
        let error = match (cause, repeated) {
            (Cause::Prepared { leader_epoch, .. }, _) if leader_epoch != epoch => {
                ErrorCode::FencedLeaderEpoch
            }
            (_, Some(repeated)) => return MarkerVerdict::Repeated(repeated.offset),
            (Cause::Hanging { last }, _) if latest_batch != Some(last) => ErrorCode::InvalidTxnState,
            _ if entry.is_some_and(|entry| marker.producer_epoch < entry.epoch) => {
                ErrorCode::InvalidProducerEpoch
            }
            (Cause::OperatorWithEpochBump, _)
                if latest_batch.is_some()
                    && entry.is_some_and(|entry| marker.producer_epoch == entry.epoch) =>
            {
                ErrorCode::InvalidProducerEpoch
            }
            (Cause::Prepared { .. } | Cause::Operator | Cause::OperatorWithEpochBump, _)
                if Some(marker.coordinator_epoch) < coordinator =>
            {
                ErrorCode::TransactionCoordinatorFenced
            }
            (Cause::Prepared { .. }, _) => return MarkerVerdict::New(marker),
            // An epoch that no coordinator has reached would fence the producer's coordinator permanently.
            (Cause::Operator | Cause::OperatorWithEpochBump | Cause::Hanging { .. }, _) => {
                let coordinator_epoch = coordinator.unwrap_or(LeaderEpoch(0));
                return MarkerVerdict::New(EndMarker { coordinator_epoch, ..marker });
            }
        };
        MarkerVerdict::Rejected(error)
    }

    /// Records that the marker of this request is appended at `offset`.
    pub fn record(&mut self, ending: &Ending, offset: Offset, now: Millis) {
        if let Cause::Prepared { prepare_offset, .. } = ending.cause {
            let EndMarker { producer_id, coordinator_epoch, .. } = ending.marker;
            self.0.insert(producer_id, Appended { coordinator_epoch, prepare_offset, offset, at: now });
        }
    }

    /// Drops markers that are too old for a retry to still be in flight.
    pub fn expire(&mut self, now: Millis) {
        self.0.retain(|_, appended| now.since(appended.at) < REMEMBERED_MS);
    }

    /// As [`Markers::expire`], on a node without memory for more producers.
    pub fn expire_early(&mut self, now: Millis) {
        self.0.retain(|_, appended| now.since(appended.at) < SHORT_EXPIRATION_MS);
    }

    /// The estimated memory of the markers. They may outlast the entries of their producers in the table.
    pub fn memory_bytes(&self) -> usize {
        self.0.len() * MARKER_BYTES
    }
}
