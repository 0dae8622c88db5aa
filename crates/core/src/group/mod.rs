//! Consumer groups: the classic group protocol as a pure state machine.
//!
//! A [`Coordinator`] keeps all groups of one partition of `__consumer_offsets`. Its interface is `step`, which turns [`Event`]s
//! into [`Action`]s, and `next_deadline`. A reply that depends on records is sent only once they are committed, and a committed
//! offset becomes visible only then.
//!
//! The rules are Kafka's (`ClassicGroup`, `GroupMetadataManager`, `OffsetMetadataManager` of 4.3). Where Norn
//! differs, the code says why.

mod action;
mod append;
mod cleanup;
mod commit;
mod committed;
mod config;
mod context;
mod coordinator;
mod error;
mod event;
mod join;
mod load;
mod member;
mod membership;
mod offsets;
mod partition;
mod pending;
mod read;
mod rebalance;
mod records;
mod state;
mod subscription;
mod timers;
mod topics;
mod transaction;

#[cfg(test)]
mod tests;

pub use action::{
    Action, JoinResponse, JoinedMember, LeftMember, OffsetsResponse, PartitionOutcome, Response, SyncResponse,
};
pub use committed::{Committed, CommittedKey};
pub use config::{CleanupLimits, GroupConfig, NAME_LEN_MAX, NEW_MEMBER_JOIN_TIMEOUT, PENDING_MEMBERS_MAX};
pub use coordinator::Coordinator;
pub use event::{
    AppendToken, CommitRequest, DeleteOffsetsRequest, Event, HeartbeatRequest, JoinRequest, LeaveRequest,
    LeavingMember, PartitionCommit, Protocol, Slot, SyncRequest, TopicCommits,
};
pub use load::Loader;
pub use partition::partition_for;
pub use read::{
    DescribedGroup, DescribedMember, FetchedOffset, FetchedPart, FetchedTopic, ListedGroup, StateFilter,
};
pub use records::{GroupValue, MemberValue, OffsetValue, Record, RecordError, RecordKey};
pub use topics::Topics;
pub use transaction::{Transaction, TransactionWrite};
