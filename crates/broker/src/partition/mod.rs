//! The partitions that have a replica on this broker.
//!
//! Each open partition (`actor`) alone owns its log, replica state and producer state. A `shard` is the task that advances many of
//! them. Other tasks read the [`View`] that a partition publishes, and send it messages through a [`Partition`]. The
//! [`PartitionManager`] starts and stops partitions as the metadata image demands, and lists them in the [`PartitionTable`].
//!
//! Each layer knows only those below it:
//!
//! | layer | job |
//! | --- | --- |
//! | `shard` | visits the partitions that have an event or a deadline |
//! | `loan`, `stop` | run a rare operation in a task of its own |
//! | `actor` | takes messages from the queue, and has the log or its `write` |
//! | `operations` | change the log, one at a time |
//! | `events` | routes all other events, also during an operation |
//! | `state` | passes the results of one component to the next |
//! | components, such as `appender`, `replication`, `repair` and `availability` | each own a part of the state |

mod actor;
mod appender;
mod availability;
mod cleaner_inbox;
mod committed;
mod compaction;
mod context;
mod control_mailbox;
mod current_view;
mod disk_health;
mod events;
mod follower_reads;
mod handle;
mod inbox;
mod invariants;
mod leadership;
mod loan;
mod log_state;
mod manager;
mod message;
mod operations;
mod pending_acks;
mod producer_expiry;
mod producer_query;
mod producer_replay;
mod progress;
mod publisher;
mod read_errors;
mod readable;
mod readiness;
mod ready_set;
mod refetch;
mod repair;
mod repair_search;
mod replication;
mod rescues;
mod service;
mod settings;
mod shard;
mod shared_dir;
mod stall;
mod standing;
mod state;
mod stop;
mod table;
#[cfg(test)]
mod tests;
mod throttling;
mod tiering;
mod traffic;
mod verifications;
mod verify;
mod view;
mod write;

pub(crate) use cleaner_inbox::CleanerInbox;
pub(crate) use compaction::{internal_active_bytes, segment_facts};
pub(crate) use control_mailbox::ControlMailbox;
pub(crate) use handle::Partition;
pub(crate) use manager::{identify_logs, CloseReport, ManagerSetup, PartitionManager};
pub(crate) use message::{
    Claim, CleanerRequest, CoordinatorIncarnation, LeaderQuestion, MirroredAppend, Origin, PassStart,
    Produce, Produced, ReceivedAppend,
};
pub(crate) use norn_core::replica::Acks;
pub use progress::{ReplicaProgress, ShownReplica};
pub(crate) use readable::readable_offsets;
pub(crate) use readiness::{wait_until_all_open, wait_until_led};
pub(crate) use ready_set::ReadySet;
pub(crate) use rescues::awaits_partition;
pub(crate) use service::PartitionService;
pub(crate) use table::PartitionTable;
pub(crate) use traffic::Traffic;
pub(crate) use verify::{require_transactions, verify};
pub(crate) use view::View;
