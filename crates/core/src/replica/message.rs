//! The interface of a replica: its input events and its output actions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::ErrorCode;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, Offset};

use super::disk_space::Headroom;
use super::epochs::EpochStart;
use super::peer::Message;
use super::successors::Handover;
use crate::metadata::{FlushMode, Partition, PartitionEpoch, Tier};

/// Identifies a pending request. The caller chooses the number, and reuses it only after the response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Slot(pub u64);

/// When a produce request is acknowledged (`acks`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Acks {
    /// 0: at once.
    None,
    /// 1: when the leader has flushed the records. During a handover its possible successors must have them too.
    Leader,
    /// -1: when the high watermark has passed the records.
    All,
}

impl TryFrom<i16> for Acks {
    type Error = ErrorCode;

    fn try_from(acks: i16) -> Result<Acks, ErrorCode> {
        match acks {
            0 => Ok(Acks::None),
            1 => Ok(Acks::Leader),
            -1 => Ok(Acks::All),
            _ => Err(ErrorCode::InvalidRequiredAcks),
        }
    }
}

/// The settings that a replica uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Settings {
    pub flush_mode: FlushMode,
    /// `min.insync.replicas`; the replication factor bounds it.
    pub min_insync_replicas: usize,
    /// `replica.lag.time.max.ms`: a follower that has not caught up for so long leaves the ISR.
    pub lag_time_max: Duration,
    /// A leader whose oldest disk operation takes longer resigns, if another replica is in sync. A follower leaves the ISR.
    pub write_time_max: Duration,
    /// A replica whose disk is this many times slower than those of the others, for `write_time_max`, leaves the ISR if enough of them
    /// remain. 0: never.
    pub slow_disk_factor: u32,
}

impl Settings {
    /// Settings with Kafka's default of `replica.lag.time.max.ms`.
    pub fn new(flush_mode: FlushMode, min_insync_replicas: usize) -> Settings {
        let lag_time_max = Duration::from_secs(30);
        let write_time_max = Duration::from_secs(10);
        Settings { flush_mode, min_insync_replicas, lag_time_max, write_time_max, slow_disk_factor: 10 }
    }
}

/// The state of a log that was just opened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OpenedLog {
    pub start: Offset,
    /// The log end offset. All records before it are durable.
    pub end: Offset,
    /// The high watermark that was stored last. The real one may be higher.
    pub high_watermark: Offset,
    pub epochs: Vec<EpochStart>,
}

/// The outcome of an AlterPartition request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AlterOutcome {
    /// The change is committed; the image will show it.
    Committed,
    /// The controller has rejected this request, and will not carry it out later.
    Rejected,
    /// No response in time. The controller may still carry it out.
    Unknown,
}

/// The status of the log of a leader that resigns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogStatus {
    /// The replica remains the leader if no other one can lead.
    Online,
    /// The replica is not elected until its log is open again.
    Offline,
}

/// The outcome of an [`Action::ResignTo`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResignOutcome {
    /// A successor is elected; the image will show it.
    Accepted,
    /// The controller has rejected this request, and will not carry it out later.
    Rejected,
    /// The request was not sent. It cannot name successors at this feature level, and some possible successors lack records.
    Unsupported,
}

/// An input of the replica. A test fails unless the random histories draw each variant.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(test, derive(strum::IntoStaticStr, strum::VariantNames))]
pub enum Event {
    /// The image has this state of the partition, and this broker's own registration. An older state than before is ignored.
    Assigned(Arc<Partition>),
    /// Like `Assigned`, for the state that elects this replica of a tiered partition in a new epoch. Never during a write. The
    /// replica leads only once its log continues the `tier`, which may take an [`Action::Restart`] or an [`Action::Pad`].
    ElectedWithTier { partition: Arc<Partition>, tier: Box<Tier> },
    /// The topic's or the broker's settings changed.
    Configured(Settings),
    /// A write of the leader's own records has started. It ends with `Appended` or `StorageFailed`.
    WriteStarted,
    /// A write has ended: the log ends at `end`. One event for all that was written together.
    Appended { end: Offset },
    /// A requested truncation has finished.
    Truncated,
    /// A flush of all written records has started, never during a truncation. It ends with `Flushed` or `StorageFailed`. Flushes
    /// finish in order.
    FlushStarted,
    /// The oldest flush has finished, and its records are durable up to `end`.
    Flushed { end: Offset },
    /// A write, a truncation or a flush failed. The failure is final: this replica does not lead again until its log is reopened.
    /// Operations that are still in progress may end later, which has no effect.
    StorageFailed,
    /// An operation other than a write of records occupies the log, such as a deletion. Only one runs at a time.
    OperationStarted,
    /// That operation has ended. If it had stalled, a follower tells its leader that the disk responds again.
    OperationEnded,
    /// Whether the whole data directory counts as hung, which shortens the timeout of writes and flushes. The disk counts as slow
    /// afterwards only if an operation took the full timeout.
    DirectoryHung(bool),
    /// The disk has failed a read. It counts as slow, so a leader resigns if enough healthy replicas remain.
    ReadFailed,
    /// A read of the log has exceeded the stall timeout. The disk counts as slow, and a leader resigns if any healthy replica is in
    /// sync, since its consumers or its coordinator cannot continue.
    ReadHangs,
    /// A read that hangs or fails on this node's disk blocks the messages to `follower`. A leader that waits for this follower
    /// cannot commit, so it resigns once another replica has all acknowledged records.
    ReplicationStalled { follower: NodeId },
    /// The disk's free space was measured.
    HeadroomMeasured(Headroom),
    /// The log begins to delete the records before `start`, which the object store has. A leader tells its followers now, so that
    /// all replicas delete at the same time. A write would otherwise wait for the leader's disk, and then for theirs.
    /// `LogStartMoved` or `StorageFailed` must follow.
    DiscardStarted { start: Offset },
    /// The log's first offset moved up to `start`.
    LogStartMoved { start: Offset },
    /// True: the log lacks records before its end, which are being repaired. False: the log is complete again. The replica does
    /// not join the ISR during a repair.
    Repairing(bool),
    /// The records from this offset on cannot be repaired in place. A follower that cannot be elected copies them again.
    RepairFailed { from: Offset },
    /// The log's durable cleaned offset is `offset`, and records below `sparse_end` are about to replace older ones. Not during a
    /// truncation.
    Cleaned { offset: Offset, sparse_end: Offset },
    /// A request waits for the records `first..=last`, which are in the log. They are its own newly appended records, or the
    /// original records if it is a duplicate.
    Await { slot: Slot, acks: Acks, first: Offset, last: Offset, deadline: Instant },
    /// A DeleteRecords request waits until all replicas in sync start at `start`, as this one does.
    AwaitLogStart { slot: Slot, start: Offset, deadline: Instant },
    /// A connection to another replica is open, to the incarnation of its broker that its Hello named. Replaces an earlier one.
    Connected { node: NodeId, broker_epoch: BrokerEpoch },
    /// The connection to another replica is closed. Its last messages may still follow.
    Disconnected { node: NodeId },
    /// Messages to another replica take this much longer than usual at present. The task reports this before a `Tick`.
    LinkDelayed { node: NodeId, delay: Duration },
    /// Another replica sent a message. An Append is handed over only while [`super::Replica::is_writing`] is false.
    Received { from: NodeId, message: Message },
    /// The outcome of an AlterPartition request. Each request gets one.
    AlterPartitionAnswered { request: u64, outcome: AlterOutcome },
    /// The outcome of the latest [`Action::ResignTo`].
    ResignationAnswered { epoch: LeaderEpoch, outcome: ResignOutcome },
    /// Another replica is about to be elected. It must not lack records that were acknowledged with `acks=1`.
    HandOver(Handover),
    /// Time has passed. The task sends it at [`super::Replica::next_deadline`].
    Tick,
}

/// Actions for the partition's task, to be executed in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Store that `epoch` starts at `start`, before anything is appended in it.
    StartEpoch { epoch: LeaderEpoch, start: Offset },
    /// Publish the new high watermark, and store it for the next startup.
    AdvanceHighWatermark(Offset),
    /// Answer a waiting request: with the base offset of its records or the log start, or an error. Each slot once.
    Respond { slot: Slot, result: Result<Offset, ErrorCode> },
    /// Ask the controller to elect any other leader (`ResignLeadership`), until it has decided, because writes hang or fail.
    Resign { epoch: LeaderEpoch, log: LogStatus },
    /// Ask the controller to elect one of the `successors`, which have all acknowledged records, until it has decided.
    /// `is_drained`: all other possible successors have those records too.
    ResignTo { epoch: LeaderEpoch, successors: Vec<NodeId>, is_drained: bool },
    /// Tell the operator that the leader stays despite its disk, because no successor has all acknowledged records.
    ReportNoSuccessor,
    /// Write the records of the Append that was just received. The records of an Append without this action are dropped.
    AppendReceived,
    /// Truncate the log to `end`, and store the high watermark with that. `lost`: committed records that are lost, which only
    /// an unclean election or `flush.mode=async` explains.
    Truncate { end: Offset, high_watermark: Offset, lost: i64 },
    /// Remove all records; the next one gets the offset `start`. `lost` as above.
    Restart { start: Offset, lost: i64 },
    /// Append empty batches of this epoch up to `end`, in place of records that the object store serves. [`Event::Appended`]
    /// must follow.
    Pad { end: Offset, epoch: LeaderEpoch },
    /// Delete the records before `start`, as the leader has.
    DeleteRecords { start: Offset },
    /// Ask the controller to take this replica out of ISR and ELR (`ReplicaLost`): it has to copy the log again.
    GiveUpEligibility,
    /// Close the log and report the reason: it may lack committed records.
    TakeOffline(OfflineReason),
    /// Tell the operator that the disk now counts as slow. Its flush took `time`, while no other replica took more than `others`.
    ReportSlowDisk { time: Duration, others: Duration },
    /// Send a message to another replica, if a connection to it is open.
    Send { to: NodeId, message: Message },
    /// Ask the controller for another ISR (AlterPartition). The broker epoch of a member is -1 if it is already in the ISR. A
    /// leader that a reassignment removes leaves itself out, which hands the partition over.
    AlterPartition {
        request: u64,
        leader_epoch: LeaderEpoch,
        partition_epoch: PartitionEpoch,
        isr: Vec<(NodeId, BrokerEpoch)>,
    },
}

/// The reason why a replica goes offline instead of following its leader.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OfflineReason {
    #[error(
        "the leader of epoch {leader_epoch} lacks records from {end} on, which are committed up to {high_watermark}, and no \
         unclean election explains that"
    )]
    CommittedRecordsMissing { leader_epoch: LeaderEpoch, end: Offset, high_watermark: Offset },
}
