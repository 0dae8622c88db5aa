//! The partitions that have a replica on this broker.
//!
//! Each open partition has one task (`actor`), which alone owns its log, replica state and producer state. Other tasks read
//! the [`View`] that it publishes, and send it messages through a [`Partition`]. The [`PartitionManager`] starts and ends
//! these tasks as the metadata image demands, and lists their partitions in the [`PartitionTable`].

mod actor;
mod append;
mod control_mailbox;
mod follower_reads;
mod handle;
mod leadership;
mod manager;
mod message;
mod pending_acks;
mod pending_work;
mod read_errors;
mod readiness;
mod ready_set;
mod refetch;
mod repair;
mod replication;
mod settings;
mod stall;
mod standing;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod throttling;
mod view;

pub(crate) use control_mailbox::ControlMailbox;
pub(crate) use handle::Partition;
pub(crate) use manager::{identify_logs, CloseReport, ManagerSetup, PartitionManager};
pub(crate) use message::{CoordinatorIncarnation, Origin, Produce, Produced};
pub(crate) use norn_core::replica::Acks;
pub(crate) use readiness::{wait_until_all_open, wait_until_led, wait_until_topics_led};
pub(crate) use ready_set::ReadySet;
pub(crate) use replication::ReceivedAppend;
pub(crate) use table::PartitionTable;
pub(crate) use view::View;
