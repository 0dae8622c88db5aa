//! The coordinator's output: replies, records, and calls to other components.

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::calls::Marker;
use super::records::Record;
use super::state::{Producer, TopicPartition};
use crate::group::{AppendToken, Slot};

/// An action for the caller to perform. Actions must be performed in order. `id` is a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Reply {
        slot: Slot,
        response: Response,
    },
    /// Append these records as one batch, and report the outcome with `Event::Appended`.
    Append {
        token: AppendToken,
        records: Vec<Record>,
    },
    /// Get a producer id that was never used, and report it with `Event::ProducerIdAllocated`.
    AllocateProducerId {
        id: Arc<str>,
    },
    /// Send the marker to these partitions until all have committed it, and report that with `Event::MarkersWritten`.
    WriteMarkers {
        id: Arc<str>,
        marker: Marker,
        partitions: Arc<BTreeSet<TopicPartition>>,
    },
    /// Reports a fact to logs, metrics and probes.
    Note {
        id: Arc<str>,
        note: Note,
    },
}

pub type Response = Result<TxnReply, ErrorCode>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnReply {
    /// The response to `Event::Request`.
    Owner(Producer),
    /// The response to `Event::FindOpen`.
    IsOpen(bool),
}

/// An event of a transactional id that is reported. Changes are reported once they are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    PartitionsAdded,
    /// The transaction is aborted, since it has lasted longer than its timeout.
    TimedOut,
    /// The transaction is aborted for InitProducerId.
    Fenced,
    /// The producer id has no more epochs, and a new one takes its place.
    ProducerIdReplaced,
    /// All markers are committed.
    Completed {
        is_commit: bool,
    },
    Expired,
    /// A request waits for the markers of the previous transaction.
    RequestWaits,
}
