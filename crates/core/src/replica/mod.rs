//! The state machine of one partition's replica on this node: leadership, replication, the high watermark, and pending acks.
//!
//! The partition's task does all I/O. It reports each result as an [`Event`] and executes each [`Action`]. Only
//! [`Replica::step`] changes a replica, and the model test in `histories` draws every kind of event. A replica is a
//! leader, a follower or offline, each with a file of its own; all three share the log's state. Reads do not pass through here:
//! they use the [`Bounds`] that the task publishes, and [`check_epoch`].

mod bounds;
mod cleaned;
mod cleaning;
mod departure;
mod disk_space;
mod disk_speed;
mod disk_times;
mod epochs;
mod follower;
mod followers;
#[cfg(test)]
pub(crate) mod histories;
mod invariants;
mod isr;
mod leader;
mod log;
mod membership;
mod message;
mod offline;
mod operation;
mod peer;
mod pending;
mod progress;
mod reads;
mod shared;
mod state;
mod status;
mod stuck;
mod successors;
#[cfg(test)]
mod tests;
mod tier;

pub use bounds::{Bounds, FetchAt, check_epoch, fetch_responds_at_once, offset_lag};
pub use cleaned::{Cleaned, LeaderCleaned};
pub use disk_space::Headroom;
pub use epochs::{EpochEnd, EpochStart};
pub use follower::Followed;
pub use message::{
    Acks, Action, AlterOutcome, Event, LogStatus, OfflineReason, OpenedLog, ResignOutcome, Settings, Slot,
};
pub use peer::{Append, Body, DiskReport, DiskStatus, Message, OpenId};
pub use reads::{Following, ReadReplica};
pub use state::Replica;
pub use status::{ReplicaState, Replication};
pub use stuck::{STUCK_AFTER, StuckFollowers};
pub use successors::{Handover, Service};
