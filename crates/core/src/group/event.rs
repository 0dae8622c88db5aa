//! The coordinator's input: requests, outcomes of its appends, and passing time.

use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId};
use uuid::Uuid;

use super::affected::AffectedTopics;
use super::consumer::{Computed, ConsumerHeartbeat};
use super::records::CopyMark;
use super::shapes::TopicChanges;
use super::share::ShareEvent;
use super::transaction::Transaction;
use crate::producer::Ending;

/// Identifies a pending request. The caller assigns it, and gets exactly one reply for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(pub u64);

/// Identifies an [`Action::Append`](super::Action::Append) until its outcome is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendToken(pub u64);

/// Distinguishes the result of a group's current job from that of an abandoned one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JobId(pub(super) u64);

/// An event for the coordinator.
#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Event {
    Join {
        slot: Slot,
        request: JoinRequest,
    },
    Sync {
        slot: Slot,
        request: SyncRequest,
    },
    Heartbeat {
        slot: Slot,
        request: HeartbeatRequest,
    },
    Leave {
        slot: Slot,
        request: LeaveRequest,
    },
    ConsumerHeartbeat {
        slot: Slot,
        request: Box<ConsumerHeartbeat>,
    },
    /// The result of an [`Action::Run`](super::Action::Run) of a consumer group.
    Computed {
        group: Arc<str>,
        job: JobId,
        result: Computed,
    },
    Share(ShareEvent),
    CommitOffsets {
        slot: Slot,
        request: CommitRequest,
    },
    /// Stores the offsets that a mirror has copied, or that a restore brings back. The response is the same as for a commit.
    CopyOffsets {
        slot: Slot,
        request: CopyRequest,
    },
    DeleteOffsets {
        slot: Slot,
        request: DeleteOffsetsRequest,
    },
    DeleteGroup {
        slot: Slot,
        group_id: Arc<str>,
    },
    /// A marker is to be written. A repeated one is reported as rejected with DUPLICATE_SEQUENCE_NUMBER, and acknowledged.
    EndTransaction {
        slot: Slot,
        ending: Ending,
    },
    /// Topics were deleted from the metadata image. The offsets that groups committed for them are removed.
    TopicsDeleted(AffectedTopics),
    /// The groups that subscribe to these topics need another assignment.
    TopicsChanged(TopicChanges),
    /// The result of matching changed topics against the patterns of all groups: the groups that may gain or lose some of them.
    Screened(Vec<(Arc<str>, AffectedTopics)>),
    /// The records of an append are committed, as the high watermark has passed them; or they were rejected, and are
    /// not in the log. If neither is certain, since the partition has lost its epoch or its disk, the caller unloads
    /// the coordinator instead.
    Appended {
        token: AppendToken,
        result: Result<(), ErrorCode>,
    },
    /// The time of `Coordinator::next_deadline` has come.
    DeadlineReached,
}

impl Event {
    /// The event's name in trace lines.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Share(event) => event.into(),
            event => event.into(),
        }
    }

    /// The event's group; `None` if it concerns several or none.
    pub fn group(&self) -> Option<&str> {
        match self {
            Self::Join { request, .. } => Some(&request.group_id),
            Self::Sync { request, .. } => Some(&request.group_id),
            Self::Heartbeat { request, .. } => Some(&request.group_id),
            Self::Leave { request, .. } => Some(&request.group_id),
            Self::ConsumerHeartbeat { request, .. } => Some(&request.group_id),
            Self::Computed { group, .. } => Some(group),
            Self::Share(event) => event.group(),
            Self::CommitOffsets { request, .. } => Some(&request.group_id),
            Self::CopyOffsets { request, .. } => Some(&request.group_id),
            Self::DeleteOffsets { request, .. } => Some(&request.group_id),
            Self::DeleteGroup { group_id, .. } => Some(group_id),
            Self::EndTransaction { .. }
            | Self::TopicsDeleted(_)
            | Self::Screened(_)
            | Self::TopicsChanged(_)
            | Self::Appended { .. }
            | Self::DeadlineReached => None,
        }
    }
}

/// JoinGroup. The two booleans replace the request's version.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinRequest {
    pub group_id: Arc<str>,
    /// Empty if the client has none yet.
    pub member_id: Arc<str>,
    /// Identifies a static member (KIP-345).
    pub instance_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub session_timeout_ms: i32,
    /// Negative (JoinGroup 0) stands for the session timeout.
    pub rebalance_timeout_ms: i32,
    pub protocol_type: Arc<str>,
    /// The supported protocols, in the member's order of preference.
    pub protocols: Vec<Protocol>,
    /// A new dynamic member first gets its id, and has to join again with it (JoinGroup 4 and later, KIP-394).
    pub requires_known_member_id: bool,
    /// The leader understands the request to keep the current assignment (JoinGroup 9 and later, KIP-814).
    pub knows_skip_assignment: bool,
    /// Random bits for the id of a new member.
    pub fresh_id: Uuid,
}

/// An assignment protocol that a member supports, with the metadata that the member sends for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Protocol {
    pub name: Arc<str>,
    pub metadata: Bytes,
}

/// SyncGroup.
#[derive(Clone, Debug, PartialEq)]
pub struct SyncRequest {
    pub group_id: Arc<str>,
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    pub generation: i32,
    /// The protocol type, which SyncGroup has from version 5 on.
    pub protocol_type: Option<Arc<str>>,
    pub protocol_name: Option<Arc<str>>,
    /// Member ids with their assignments. Only the leader sends them.
    pub assignments: Vec<(Arc<str>, Bytes)>,
}

/// Heartbeat.
#[derive(Clone, Debug, PartialEq)]
pub struct HeartbeatRequest {
    pub group_id: Arc<str>,
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    pub generation: i32,
}

/// LeaveGroup. Before version 3 it has exactly one member.
#[derive(Clone, Debug, PartialEq)]
pub struct LeaveRequest {
    pub group_id: Arc<str>,
    pub members: Vec<LeavingMember>,
}

/// A member to remove: by its id, or with an empty id by its instance id, as an administrator does.
#[derive(Clone, Debug, PartialEq)]
pub struct LeavingMember {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
}

/// OffsetCommit and TxnOffsetCommit. The caller has checked that the partitions exist. The coordinator checks that the topic still does.
#[derive(Clone, Debug, PartialEq)]
pub struct CommitRequest {
    pub group_id: Arc<str>,
    /// The generation, or in a consumer group the member epoch. Negative if the client assigns its partitions itself.
    pub generation: i32,
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    /// The requested retention (OffsetCommit 2 to 4); `None` uses the broker's setting.
    pub retention_ms: Option<i64>,
    /// The client understands GROUP_ID_NOT_FOUND for a missing group (OffsetCommit 9 and later). Others get
    /// ILLEGAL_GENERATION.
    pub knows_group_id_not_found: bool,
    /// The offsets count only once this transaction commits.
    pub transaction: Option<Transaction>,
    pub topics: Vec<TopicCommits>,
}

/// The offsets that a group has at the source of a mirror.
#[derive(Clone, Debug, PartialEq)]
pub struct CopyRequest {
    pub group_id: Arc<str>,
    pub mark: CopyMark,
    /// Whether a promotion follows this copy. Unchanged offsets are then also rewritten with the new mark, so that no delayed
    /// copy can replace them.
    pub is_last: bool,
    pub topics: Vec<TopicCommits>,
}

impl CopyRequest {
    /// The outcome for a partition whose offset a consumer of this cluster has committed.
    pub const COMMITTED_HERE: ErrorCode = ErrorCode::PolicyViolation;
    /// The outcome for a partition whose stored copy has a higher mark.
    pub const OUTDATED: ErrorCode = ErrorCode::FencedLeaderEpoch;
}

/// The offsets to commit for one topic.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicCommits {
    pub topic: Arc<str>,
    /// The topic's id in the metadata image, which distinguishes the topic from a later one with its name.
    pub topic_id: TopicId,
    pub partitions: Vec<PartitionCommit>,
}

/// The offset to commit for one partition.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionCommit {
    pub partition: PartitionIndex,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: Option<Arc<str>>,
}

/// OffsetDelete.
#[derive(Clone, Debug, PartialEq)]
pub struct DeleteOffsetsRequest {
    pub group_id: Arc<str>,
    pub topics: Vec<(Arc<str>, Vec<PartitionIndex>)>,
}
