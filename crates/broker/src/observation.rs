//! What a broker shows to the simulator, which checks invariants across all brokers at the moment of each change.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use norn_core::{
    group::{GroupSnapshot, Record, RemovalCause},
    metadata::{Image, PartitionEpoch, State, Tier},
    producer::ProducerTable,
    reload::Logged,
    replica::{EpochEnd, ReplicaState},
    share::Acks,
    share_state::{Progress, ShareKey},
};
use norn_log::{epoch_cache::EpochCache, LogId};
use norn_protocol::{
    batch::Batch,
    types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, TopicId},
};

/// The value of an `observe!` in this crate.
#[derive(Debug)]
pub enum Observation {
    /// The node has applied committed metadata.
    Image(Arc<Image>),
    /// The node writes a snapshot of this state.
    Snapshot(Box<State>),
    /// The node begins to decide as the controller, on the metadata up to the entry `applied`.
    ControllerElected {
        term: u64,
        applied: u64,
    },
    /// The incarnation with this epoch listens for clients.
    Listening(BrokerEpoch),
    Replica(LogId, ReplicaObservation),
    /// An observation of the coordinator of this partition of the offsets topic.
    Group(TopicId, i32, GroupObservation),
    /// An observation of the leader of this partition, for this share group.
    Share(Arc<str>, TopicId, i32, ShareObservation),
    /// An observation of the coordinator of this partition of any internal topic.
    Coordinator(TopicId, i32, CoordinatorObservation),
    /// An observation of the producers and epochs that a replica derives from its log.
    Derived(LogId, DerivedObservation),
    /// A call to this node has ended at its deadline. Brokers show a [`norn_env::rescue::Rescue`] in its place.
    CallExpired {
        node: NodeId,
        method: &'static str,
        timeout: Duration,
    },
}

/// What the task of any coordinator shows, so that its state can be compared with its log.
#[derive(Debug)]
pub enum CoordinatorObservation {
    /// The coordinator begins to load a partition of this topic, or begins again.
    Loads(&'static str),
    Reads(Logged),
    /// No change is pending. The coordinator's core follows as a separate observed value, since an observation cannot own it.
    Idle,
}

/// Shows what SASL has decided for a connection, so that metrics and the audit log can be compared with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum LoginOutcome {
    Accepted,
    Renewed,
    Rejected,
    Expired,
}

/// Shows that a leader confirms a handover: its successors have all acknowledged records.
#[derive(Debug)]
#[non_exhaustive]
pub struct LeaderDrained {
    pub log: LogId,
}

/// Shows that the coordinator of this partition answers a query. Its core follows as a separate observed value.
#[derive(Debug)]
#[non_exhaustive]
pub struct CoordinatorQueried {
    pub partition: i32,
}

/// What the task of a partition shows, so that the states which it derives from batches can be compared with those.
#[derive(Debug)]
pub enum DerivedObservation {
    /// The leader of `epoch` is about to write these batches behind `after`. Their headers lack offsets, epoch and time.
    Appends {
        epoch: LeaderEpoch,
        after: EpochEnd,
        batches: Vec<(Batch, Offset)>,
        log_append_time: Option<i64>,
    },
    /// Producers have expired whose batches lie below this offset.
    Expired(Offset),
    /// A snapshot at this offset lacks corrupt batches that no replica has provided, or producers that the object store has not.
    Incomplete(Offset),
    /// The states at a moment without a write or a repair. The log has all batches from `dense_from` on as their leaders wrote them.
    State {
        start: Offset,
        dense_from: Offset,
        last: EpochEnd,
        epochs: Arc<EpochCache>,
        producers: Box<ProducerTable>,
    },
}

/// Shows whether a replica lacks the producers of its tiered records. As a leader, it then waits for the object store.
#[derive(Debug)]
#[non_exhaustive]
pub struct ProducersAwaited {
    pub log: LogId,
    pub is_awaited: bool,
}

/// Shows a change in the audit log, unless it is an administrative one with an unknown outcome.
#[derive(Debug)]
#[non_exhaustive]
pub struct AuditedChange {
    pub client: SocketAddr,
    pub text: String,
}

/// Shows the positions that a replica publishes for its readers, so that responses can be compared with them.
#[derive(Debug)]
#[non_exhaustive]
pub struct PublishedPositions {
    pub log: LogId,
    /// The epoch in which the replica serves as the leader.
    pub leads_in: Option<LeaderEpoch>,
    /// The epoch in which the replica serves consumers as a follower.
    pub follows_in: Option<LeaderEpoch>,
    /// The replica to which an isolated leader sends its clients.
    pub redirects_to: Option<NodeId>,
    pub log_start: Offset,
    pub local_start: Offset,
    pub last_stable: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    pub tier: Option<Tier>,
    pub epochs: Arc<EpochCache>,
}

/// What the task of a share-partition shows.
#[derive(Debug)]
pub enum ShareObservation {
    /// The leader has read the state and written it back.
    Loaded { leader_epoch: LeaderEpoch, start: Offset },
    /// The leader drops the state, with all locks.
    Unloaded,
    /// The leader locks these offsets for a member.
    Acquired { first: Offset, last: Offset, delivery_count: i16 },
}

/// Shows what the task of a share-partition has stored, and what it confirms. No two running tasks have the same `task`.
#[derive(Debug)]
#[non_exhaustive]
pub enum ShareStep {
    Written { task: usize, progress: Progress },
    Confirms { task: usize, key: ShareKey, acks: Acks },
}

/// What the task of a partition shows.
#[derive(Debug)]
pub enum ReplicaObservation {
    /// The task begins with a log that was just opened.
    Opened,
    /// The state after an event, before the resulting actions.
    State(ReplicaState),
    /// The replica acknowledges a request with `acks=all`, whose records begin at this offset.
    Acknowledged(Offset),
    /// The replica acknowledges a request with `acks=1`, whose records begin at this offset.
    AcknowledgedByLeader(Offset),
    /// The log begins at this offset.
    LogStart(Offset),
    /// The replica acknowledges DeleteRecords with this log start offset.
    Deleted(Offset),
    /// A pass of the cleaner begins, which takes the records below this offset.
    Cleans(Offset),
    /// The leader sends an AlterPartition request.
    IsrRequested { request: u64, partition_epoch: PartitionEpoch, isr: Vec<(NodeId, BrokerEpoch)> },
    /// The controller has rejected that request.
    IsrRejected { request: u64 },
    /// The group coordinator with this number begins to load the log.
    CoordinatorLoads(u64),
    /// The partition takes records of the group coordinator with this number.
    CoordinatorAppends(u64),
}

/// What the task of a group coordinator shows. It numbers its requests and its appends.
#[derive(Debug)]
pub enum GroupObservation {
    /// A new coordinator begins.
    Started,
    Ended,
    /// The coordinator has ordered an append while it handled a request.
    Appends {
        request: u64,
        append: u64,
    },
    /// The records of an append outside a transaction, without offsets.
    Writes {
        append: u64,
        records: Vec<Record>,
    },
    /// The partition has answered that the records of an append begin at this offset.
    Appended {
        append: u64,
        first: Offset,
    },
    /// The coordinator answers a request. `has_changed` says that it acknowledges a commit or a deletion.
    Answers {
        request: u64,
        has_changed: bool,
    },
    /// The committed state of a consumer group after an append, or without one after the load. It precedes the replies that
    /// depend on it. `None` if the group is deleted, or a classic one.
    Committed {
        append: Option<u64>,
        group: Arc<str>,
        state: Option<GroupSnapshot>,
    },
    /// A consumer group removes a member. That is not committed yet.
    Removed {
        group: Arc<str>,
        member: Arc<str>,
        cause: RemovalCause,
    },
}
