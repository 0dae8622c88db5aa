//! The state of one transactional id, as its newest record has it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::types::{PartitionIndex, ProducerEpoch, ProducerId};

use super::aborts::Aborts;
use crate::Millis;

/// The last epoch that a producer gets. The one above it is for the markers that fence this one.
pub(super) const LAST_EPOCH: ProducerEpoch = ProducerEpoch(i16::MAX - 1);

/// A partition, by the name of its topic.
pub type TopicPartition = (Arc<str>, PartitionIndex);

/// One incarnation of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Producer {
    pub id: ProducerId,
    pub epoch: ProducerEpoch,
}

/// Kafka's `TransactionState`, with its numbers, but without the two states that no log has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub enum State {
    /// The producer has begun no transaction yet.
    Empty = 0,
    Ongoing = 1,
    /// The outcome is decided, and the markers are being written.
    PrepareCommit = 2,
    PrepareAbort = 3,
    CompleteCommit = 4,
    CompleteAbort = 5,
}

impl State {
    pub const ALL: [State; 6] = [
        State::Empty,
        State::Ongoing,
        State::PrepareCommit,
        State::PrepareAbort,
        State::CompleteCommit,
        State::CompleteAbort,
    ];

    /// The name in responses.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether Kafka has a state of this name.
    pub fn is_name(name: &str) -> bool {
        matches!(name, "Dead" | "PrepareEpochFence") || State::ALL.iter().any(|state| state.name() == name)
    }

    pub fn is_prepared(self) -> bool {
        matches!(self, State::PrepareCommit | State::PrepareAbort)
    }

    /// Whether partitions may lack the marker of the transaction.
    pub fn is_open(self) -> bool {
        self == State::Ongoing || self.is_prepared()
    }

    /// Whether the last transaction is committed; `None` if no outcome is decided.
    pub fn is_commit(self) -> Option<bool> {
        match self {
            State::Empty | State::Ongoing => None,
            State::PrepareCommit | State::CompleteCommit => Some(true),
            State::PrepareAbort | State::CompleteAbort => Some(false),
        }
    }
}

/// The producer of a transactional id, and its present or last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// While the transaction is prepared, its markers have this id and epoch.
    pub producer: Producer,
    /// The id and epoch that the same client had before its epoch rose. The client may have missed the response,
    /// and repeat its request. `None` once it has used the new epoch, or if another client has taken over.
    pub previous: Option<Producer>,
    /// The id that replaces an exhausted one when the prepared transaction is complete.
    pub next_id: Option<ProducerId>,
    pub timeout_ms: i32,
    pub state: State,
    /// The transaction's partitions. The set is shared, so that a request that adds none copies none.
    pub partitions: Arc<BTreeSet<TopicPartition>>,
    pub updated_at: Millis,
    /// When the transaction began; -1 in the state `Empty`.
    pub started_at: Millis,
    /// Whether a request of the second protocol version (KIP-890) has made the last change.
    pub is_version_2: bool,
    /// The aborts of `producer`'s id.
    pub aborts: Aborts,
}

impl Transaction {
    /// The state after InitProducerId.
    pub(super) fn empty(
        producer: Producer,
        previous: Option<Producer>,
        timeout_ms: i32,
        wall: Millis,
    ) -> Self {
        Transaction {
            producer,
            previous,
            next_id: None,
            timeout_ms,
            state: State::Empty,
            partitions: Arc::default(),
            updated_at: wall,
            started_at: Millis(-1),
            is_version_2: false,
            aborts: Aborts::unknown_until(producer.epoch),
        }
    }

    /// The producer that may begin the next transaction.
    pub fn owner(&self) -> Producer {
        self.next_id.map_or(self.producer, |id| Producer { id, epoch: ProducerEpoch(0) })
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms.max(0) as u64)
    }

    /// Asserts the invariants of a state before it is written. `former` is the committed state.
    pub(super) fn assert_follows(&self, former: Option<&Transaction>) {
        assert!(
            self.next_id.is_none() || self.state.is_prepared(),
            "a next producer id may be pending only while markers are being written: {self:?}"
        );
        assert!(
            self.partitions.is_empty() || self.state.is_open(),
            "only an open transaction may have partitions: {self:?}"
        );
        let Some(former) = former else { return };
        assert!(
            !former.state.is_prepared(),
            "the outcome of a prepared transaction must not change: {former:?} to {self:?}"
        );

        let has_fallen =
            self.producer.id == former.producer.id && self.producer.epoch < former.producer.epoch;
        assert!(!has_fallen, "a producer's epoch never falls: {former:?} to {self:?}");
        if former.state == State::Ongoing {
            let keeps_all = self.state.is_open() && self.partitions.is_superset(&former.partitions);
            assert!(keeps_all, "each partition of a transaction gets its marker: {former:?} to {self:?}");
            assert_eq!(
                self.producer.id, former.producer.id,
                "markers must carry the producer id of the transaction's records"
            );
        }
    }

    /// Completes a prepared transaction. The result follows from the prepared state alone, so it is the same at each coordinator.
    pub(super) fn complete(&mut self, wall: Millis) {
        assert!(self.state.is_prepared(), "only a prepared transaction has markers");
        let is_commit = self.state == State::PrepareCommit;
        self.state = if is_commit { State::CompleteCommit } else { State::CompleteAbort };
        if self.next_id.is_some() {
            self.aborts = Aborts::NONE;
        }
        self.producer = self.owner();
        self.next_id = None;
        self.partitions = Arc::default();
        self.updated_at = wall;
    }
}
