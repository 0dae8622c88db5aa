//! The partitions that have a replica on this broker.
//!
//! Each open partition (`actor`) alone owns its log, replica state and producer state. A `shard` is the task that advances many of
//! them. Other tasks read the [`View`] that a partition publishes, and send it messages through a [`Partition`]. The
//! [`PartitionManager`] starts and stops partitions as the metadata image demands, and lists them in the [`PartitionTable`].
//!
//! Control flows down this table. It is no order of imports: components and operations also use the types of `actor` and `state`.
//!
//! | module | job |
//! | --- | --- |
//! | `shard` | visits the partitions that have an event or a deadline, and offloads a rare operation to a task of its own |
//! | `actor` | takes messages from the `mailbox`, and owns the log or the write in progress |
//! | `write`, `operations` | change the log, one at a time: `write` for Produce requests, `operations` for all other causes |
//! | `actor::events` | routes all other events, also during an operation |
//! | `state` | passes the results of one component to the next |
//! | components | each own a part of the state, and read the `context` |
//!
//! The components are grouped by subject. `write` and `disk` also have the steps that combine their components with others.
//!
//! | folder | subject |
//! | --- | --- |
//! | `write` | offsets and acknowledgements of Produce requests |
//! | `read` | the published view, and its readers |
//! | `producers` | idempotent and transactional producers |
//! | `leadership` | elections, resignations, and messages to the other replicas |
//! | `repair` | corrupt records |
//! | `disk` | failed and stalled disks |
//! | `cleanup` | compaction and tiered storage |

mod actor;
mod cleanup;
mod context;
mod disk;
mod handle;
mod leadership;
mod mailbox;
mod manager;
mod operations;
mod producers;
mod progress;
mod read;
mod repair;
mod service;
mod settings;
mod shard;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod traffic;
mod write;

pub use actor::missed_wakeups::awaits_partition;
pub use cleanup::cleaner_inbox::CleanerInbox;
pub(crate) use cleanup::compaction::{internal_active_bytes, segment_facts};
pub use handle::Partition;
pub(crate) use mailbox::control::ControlMailbox;
pub(crate) use mailbox::message::{CleanerRequest, PassStart, ReceivedAppend};
pub use mailbox::message::{
    CoordinatorIncarnation, LeaderQuestion, MirroredAppend, Origin, Produce, Produced, TxnMembership,
};
pub(crate) use manager::committed::ShortLog;
pub(crate) use manager::identify_logs;
pub use manager::{
    CloseReport, ManagerSetup, PartitionManager,
    readiness::{wait_until_all_open, wait_until_led},
};
pub use norn_core::replica::Acks;
pub use producers::coordinator_call::verify;
pub use progress::{ObservedReplica, ReplicaProgress};
pub use read::{offset_query::readable_offsets, ready_set::ReadySet, view::View};
pub use service::PartitionService;
pub use table::PartitionTable;
pub use traffic::Traffic;
