//! The events that a broker reports to the simulator, which checks invariants across all brokers at each change.

use std::{net::SocketAddr, sync::Arc};

use norn_core::{
    metadata::{Image, PartitionEpoch, State, Tier},
    producer::ProducerTable,
    reload::Logged,
    replica::{EpochEnd, ReplicaState},
    share::Acks,
    share_state::{Progress, ShareKey},
};
use norn_log::{LogId, epoch_cache::EpochCache};
use norn_protocol::{
    batch::Batch,
    types::{BrokerEpoch, LeaderEpoch, NodeId, Offset, TopicId},
};
use uuid::Uuid;

/// The value of an `observe!` in this crate.
#[derive(Debug)]
pub enum Observation {
    /// The node has applied committed metadata.
    Image(Arc<Image>),
    /// The node writes a snapshot of this state.
    Snapshot(Box<State>),
    /// The node becomes the active controller, with the metadata up to entry `applied`.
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
}

/// An event from any coordinator's task. The simulator uses these events to compare the coordinator's state with its log.
#[derive(Debug)]
pub enum CoordinatorObservation {
    /// The coordinator begins to load a partition of this topic, or begins again.
    Loads(&'static str),
    Reads(Logged),
    /// No change is pending. The coordinator's core follows as a separate observed value, since an observation cannot own it.
    Idle,
}

/// The result of SASL authentication on a connection. The simulator compares metrics and the audit log with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LoginOutcome {
    Accepted,
    Renewed,
    Rejected,
    Expired,
}

/// Reports the incarnation id of a starting process, before the process contacts another node.
#[derive(Debug)]
pub struct IncarnationChosen {
    pub incarnation: Uuid,
}

/// Reports that a leader confirms a handover: its successors have all acknowledged records.
#[derive(Debug)]
pub struct LeaderDrained {
    pub log: LogId,
}

/// Reports that the coordinator of this partition answers a query. Its core follows as a separate observed value.
#[derive(Debug)]
pub struct CoordinatorQueried {
    pub partition: i32,
}

/// An event from a partition's task. The simulator uses these events to compare the derived producer and epoch state with the
/// batches.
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
    /// A producer snapshot at this offset is incomplete: it lacks corrupt batches that no replica provided, or producers that the
    /// object store did not provide.
    Incomplete(Offset),
    /// The derived state while no write or repair is running. From `dense_from` on, the log has every batch as its leader wrote
    /// it.
    State {
        start: Offset,
        dense_from: Offset,
        last: EpochEnd,
        epochs: Arc<EpochCache>,
        producers: Box<ProducerTable>,
    },
}

/// Reports whether a replica lacks the producer state for its tiered records. As a leader, it then waits for the object store.
#[derive(Debug)]
pub struct ProducersAwaited {
    pub log: LogId,
    pub is_awaited: bool,
}

/// Reports a change that was written to the audit log. Administrative changes with an unknown outcome are not reported.
#[derive(Debug)]
pub struct AuditedChange {
    pub client: SocketAddr,
    pub text: String,
}

/// Reports the offsets that a replica publishes for its readers, so that responses can be compared with them.
#[derive(Debug)]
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

/// An event from a share-partition's task.
#[derive(Debug)]
pub enum ShareObservation {
    /// The leader has read the state and written it back.
    Loaded { leader_epoch: LeaderEpoch, start: Offset },
    /// The leader drops the state, with all locks.
    Unloaded,
    /// The leader locks these offsets for a member.
    Acquired { first: Offset, last: Offset, delivery_count: i16 },
}

/// Reports what the task of a share-partition has stored, and what it confirms. No two running tasks have the same `task`.
#[derive(Debug)]
pub enum ShareStep {
    Written { task: usize, progress: Progress },
    Confirms { task: usize, key: ShareKey, acks: Acks },
}

/// An event from a partition's task.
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
    /// The leader of this epoch resigns. It does so as planned unless its writes hang or fail.
    Resigned { epoch: LeaderEpoch, is_planned: bool },
    /// The leader sends an AlterPartition request.
    IsrRequested { request: u64, partition_epoch: PartitionEpoch, isr: Vec<(NodeId, BrokerEpoch)> },
    /// The controller has rejected that request.
    IsrRejected { request: u64 },
    /// The group coordinator with this number begins to load the log.
    CoordinatorLoads(u64),
    /// The partition takes records of the group coordinator with this number.
    CoordinatorAppends(u64),
}

/// An event from a group coordinator's task. The task numbers its requests and its appends.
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
    /// The partition has answered that the records of an append begin at this offset.
    Appended {
        append: u64,
        first: Offset,
    },
    /// The coordinator answers a request. `has_changed` says that it acknowledges a commit or a deletion.
    Responds {
        request: u64,
        has_changed: bool,
    },
}
