//! The state that a replica exposes to metrics and to checks.

use norn_protocol::types::{LeaderEpoch, Offset};

use super::epochs::EpochEnd;
use crate::metadata::{FlushMode, PartitionEpoch};

/// How a leader's partition is replicated, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replication {
    /// The epoch in which this replica leads.
    pub epoch: LeaderEpoch,
    /// The replication factor, which does not count the replicas that a move adds.
    pub replicas: usize,
    pub in_sync: usize,
    /// Whether the ISR has `min.insync.replicas`.
    pub has_min_isr: bool,
    /// Records that followers have not acknowledged, added up over all followers but those that a move adds.
    pub lag: i64,
    /// The lag of the followers that a move adds; `None` if the partition does not move.
    pub move_lag: Option<i64>,
    /// Whether the epoch began with an unclean election.
    pub is_unclean: bool,
}

/// A snapshot of a replica's role and offsets, for checks across all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// The partition epoch in the newest image that the replica has applied.
    pub partition_epoch: Option<PartitionEpoch>,
    pub leads_in: Option<LeaderEpoch>,
    /// The log end, and the epoch of the last record.
    pub last: EpochEnd,
    pub flushed: Offset,
    pub high_watermark: Offset,
    pub flush_mode: FlushMode,
    /// Whether the files may have records beyond `last`: a write is in progress, or has failed.
    pub may_have_more: bool,
    /// Whether the log has lost records. The epoch in `last` may then be too old.
    pub is_repairing: bool,
}
