//! The messages between transaction coordinators and partitions.

use std::sync::Arc;

use norn_protocol::types::{LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, TopicId};

/// The request to end a producer's transaction in a partition.
///
/// The pair of `coordinator_epoch` and `prepare_offset` rises with each transaction of a producer id. So a partition can tell a
/// delayed copy from the marker of the next transaction, also if both have the same producer epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    pub producer_id: ProducerId,
    /// One above the transaction's epoch, unless a client of the first protocol version has ended it.
    pub producer_epoch: ProducerEpoch,
    pub is_commit: bool,
    /// The leader epoch of the coordinator's partition.
    pub coordinator_epoch: LeaderEpoch,
    /// The offset of the record that has decided the outcome, in the coordinator's partition.
    pub prepare_offset: Offset,
}

/// A partition's request to verify that it is part of a producer's open transaction (KIP-890).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verification {
    pub transactional_id: Arc<str>,
    pub producer_id: ProducerId,
    pub producer_epoch: ProducerEpoch,
    pub topic: Arc<str>,
    pub topic_id: TopicId,
    pub partition: PartitionIndex,
    /// Whether the coordinator adds the partition, as in the second protocol version.
    pub adds: bool,
}
