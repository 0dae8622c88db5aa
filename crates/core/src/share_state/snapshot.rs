//! The stored state of a share-partition: how far one share group has consumed one partition.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use norn_protocol::types::{ErrorCode, LeaderEpoch, Offset, PartitionId, PartitionIndex, TopicId};

/// The maximum number of batches of one snapshot. Each record in flight may have its own, with archived ranges in between. The
/// encoded snapshot is then still within the 1 MiB that its topic allows.
pub const BATCHES_MAX: usize = 40_000;

/// Names a share-partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareKey {
    pub group: Arc<str>,
    pub topic_id: TopicId,
    pub partition: PartitionIndex,
}

impl ShareKey {
    pub fn new(group: Arc<str>, id: PartitionId) -> ShareKey {
        ShareKey { group, topic_id: id.topic, partition: id.index }
    }

    /// Kafka's `SharePartitionKey.asCoordinatorKey`, whose hash selects the partition of `__share_group_state`.
    pub fn coordinator_key(&self) -> String {
        format!("{}:{}:{}", self.group, self.topic_id, self.partition.0)
    }
}

impl fmt::Display for ShareKey {
    /// Quotes the group, whose id is a client's text.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}:{}:{}", self.group, self.topic_id, self.partition.0)
    }
}

/// Kafka's `RecordState`, with its numbers. Acquisitions are not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryState {
    Available = 0,
    Acknowledged = 2,
    Archived = 4,
}

impl DeliveryState {
    pub const ALL: [DeliveryState; 3] =
        [DeliveryState::Available, DeliveryState::Acknowledged, DeliveryState::Archived];

    pub fn from_code(code: i8) -> Option<DeliveryState> {
        DeliveryState::ALL.into_iter().find(|state| *state as i8 == code)
    }
}

/// The offsets from `first` to `last`, both included, which have the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateBatch {
    pub first: Offset,
    pub last: Offset,
    pub state: DeliveryState,
    pub delivery_count: i16,
}

/// The state that the leader of a share-partition stores. Offsets at or above the start offset that no batch contains are
/// available.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// `None` until a leader has chosen it by `share.auto.offset.reset`.
    pub start_offset: Option<Offset>,
    pub batches: Vec<StateBatch>,
}

impl Progress {
    /// How many of the `readable` offsets the group is not done with (KIP-1226). `None` without a start offset.
    pub fn lag(&self, readable: &Range<Offset>) -> Option<i64> {
        let within = |first: Offset, end: Offset| {
            let first = first.max(readable.start);
            let end = end.min(readable.end);
            end.0.saturating_sub(first.0).max(0)
        };
        let finished = self.batches.iter().filter(|batch| batch.state != DeliveryState::Available);
        let finished: i64 = finished.map(|batch| within(batch.first, batch.last.plus(1))).sum();
        Some(within(self.start_offset?, readable.end) - finished)
    }

    /// Whether the batches ascend from the start offset without overlaps, and are within [`BATCHES_MAX`].
    pub fn is_valid(&self) -> bool {
        let Some(start) = self.start_offset else { return self.batches.is_empty() };
        start.0 >= 0
            && self.batches.len() <= BATCHES_MAX
            && self.batches.first().is_none_or(|batch| batch.first >= start)
            && self.batches.iter().all(|batch| batch.first <= batch.last && batch.delivery_count >= 0)
            && self.batches.array_windows().all(|[one, next]| one.last < next.first)
    }
}

/// Identifies one snapshot of a share-partition. Both epochs wrap, so versions have no order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// Changes when the group coordinator creates or resets the state.
    pub state_epoch: i32,
    /// Counts the leaders' writes since then.
    pub snapshot_epoch: i32,
}

impl Version {
    /// The version of the write that replaces this one.
    pub fn next(self) -> Version {
        Version { snapshot_epoch: self.snapshot_epoch.wrapping_add(1), ..self }
    }
}

/// The newest state of a share-partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub version: Version,
    /// The epoch of the leader that wrote it; `NONE` if the group coordinator or a mirror did.
    pub leader_epoch: LeaderEpoch,
    pub progress: Progress,
}

/// The reason why the state of a share-partition was not read or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    #[error("the share group has no state for this partition")]
    Missing,
    #[error("the state of the share-partition was changed concurrently")]
    Stale,
    #[error("a later leader of the partition has written its state")]
    Deposed,
    #[error("the request has an invalid share-partition state or group id")]
    Invalid,
    /// The outcome of a change is unknown. The same call may be repeated.
    #[error("the share coordinator is not available")]
    Unavailable,
}

impl StateError {
    pub const ALL: [StateError; 5] = [
        StateError::Missing,
        StateError::Stale,
        StateError::Deposed,
        StateError::Invalid,
        StateError::Unavailable,
    ];

    pub fn error_code(self) -> ErrorCode {
        match self {
            StateError::Missing => ErrorCode::UnknownTopicOrPartition,
            StateError::Stale => ErrorCode::FencedStateEpoch,
            StateError::Deposed => ErrorCode::FencedLeaderEpoch,
            StateError::Invalid => ErrorCode::InvalidRequest,
            StateError::Unavailable => ErrorCode::CoordinatorNotAvailable,
        }
    }
}
