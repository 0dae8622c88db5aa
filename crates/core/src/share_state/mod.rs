//! The share coordinator as a pure state machine (KIP-932): it stores how far each share group has consumed each partition.
//!
//! A [`Coordinator`] keeps the share-partitions of one partition of `__share_group_state`. Its interface is `step`, which turns
//! [`Event`]s into [`Action`]s, and `next_deadline`. `rules` decides what a request does to the stored state. Unlike Kafka, Norn
//! writes only complete snapshots, so that compaction can keep the newest record of each key.

mod coordinator;
mod deletions;
mod event;
mod records;
mod rules;
mod snapshot;
mod table;

#[cfg(test)]
mod tests;

pub use coordinator::{Coordinator, Loader};
pub use event::{Action, Event, Outcome, Request, Response};
pub use records::{Fence, Record, Stored};
pub use snapshot::{
    BATCHES_MAX, DeliveryState, Progress, ShareKey, Snapshot, StateBatch, StateError, Version,
};

/// The internal topic that holds the state of share-partitions.
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// The settings that this topic needs whatever the cluster's defaults are. If it lost a write, records would be delivered again
/// after their acceptance was confirmed.
pub const SHARE_STATE_SETTINGS: [(&str, &str); 3] =
    [("cleanup.policy", "compact"), ("flush.mode", "sync"), ("unclean.leader.election.enable", "false")];
