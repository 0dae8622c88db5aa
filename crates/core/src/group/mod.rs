//! Groups as a pure state machine: those of the classic protocol, consumer groups (`consumer`) and share groups (`share`).
//!
//! A [`Coordinator`] keeps all groups of one partition of `__consumer_offsets`. Its interface is `step`, which turns [`Event`]s
//! into [`Action`]s, and `next_deadline`. A reply that depends on records is sent only once they are committed, and a committed
//! offset becomes visible only then.
//!
//! The rules are Kafka's (`ClassicGroup`, `GroupMetadataManager`, `OffsetMetadataManager` of 4.3). Where Norn
//! differs, the code says why.

mod action;
mod affected;
mod append;
mod cleanup;
mod cleanup_state;
mod commit;
mod committed;
mod config;
mod consumer;
mod context;
mod coordinator;
mod copied;
mod error;
mod event;
mod footprint;
mod group_type;
mod groups;
mod growth;
mod invariants;
mod job;
mod join;
mod lag;
mod load;
mod member;
mod members;
mod membership;
mod offsets;
mod pacing;
mod partition;
mod pending;
mod read;
mod rebalance;
mod records;
mod reload;
mod restored;
mod shapes;
pub mod share;
mod size;
mod staged;
mod state;
mod subscribed;
mod subscription;
mod timers;
mod topics;
mod transaction;

#[cfg(test)]
mod tests;

pub use action::{
    Action, JoinResponse, JoinedMember, LeftMember, Note, OffsetsResponse, PartitionOutcome, Refusal,
    Response, SyncResponse,
};
pub use affected::AffectedTopics;
pub use committed::{Committed, CommittedKey};
pub use config::{
    CleanupLimits, ConsumerConfig, GroupConfig, NAME_LEN_MAX, NEW_MEMBER_JOIN_TIMEOUT, PENDING_MEMBERS_MAX,
};
pub use consumer::{
    Computed, ConsumerHeartbeat, DescribedConsumer, DescribedConsumerGroup, Describer, HeartbeatReply,
    RemovalCause,
};
pub use coordinator::Coordinator;
pub use copied::LocalOffset;
pub use event::{
    AppendToken, CommitRequest, CopyRequest, DeleteOffsetsRequest, Event, HeartbeatRequest, JobId,
    JoinRequest, LeaveRequest, LeavingMember, PartitionCommit, Protocol, Slot, SyncRequest, TopicCommits,
};
pub use group_type::GroupType;
pub use job::{Job, JobKind};
pub use lag::{Backlog, Position};
pub use load::Loader;
pub use partition::partition_for;
pub use read::{
    DescribedGroup, DescribedMember, FetchedOffset, FetchedPart, FetchedTopic, ListedGroup, StateFilter,
};
pub use records::{
    ClassicMetadata, ConsumerRecord, CopyMark, CurrentAssignment, GroupEpoch, GroupValue, MemberMetadata,
    MemberState, MemberValue, OffsetValue, Owned, Record, RecordError, RecordKey, ResolvedPattern,
    TargetEpoch,
};
pub use shapes::{TopicChanges, TopicShapes};
pub use topics::Topics;
pub use transaction::{Transaction, TransactionWrite};
