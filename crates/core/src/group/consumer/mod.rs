//! Consumer groups (KIP-848): the coordinator computes a target assignment, and moves each member towards it with its
//! heartbeats. No rebalance stops the whole group.
//!
//! `state` has the persistent state, and `group` owns it together with the in-memory state. `heartbeat` and `classic` handle the
//! requests of the two protocols. `planner` runs the assignor. `lifecycle` creates a group and replaces it by a classic one.
//!
//! Invariant: a partition has at most one owner. A member owns its assigned partitions, and those that it has
//! yet to give up. It loses them by a heartbeat that no longer lists them, by leaving, or by a timeout.
//!
//! - librdkafka does not ask again for a response that has timed out. So an assignment that changes within a
//!   member's epoch is repeated in each response until the member lists it. After a load or a rollback all
//!   assignments are repeated, since the log does not say which have arrived.
//! - A target assignment is stored under the group epoch of its input, so constant joins cannot starve it. It
//!   is written as one change per affected member, followed by its epoch. A coordinator that loads different
//!   epochs may have a partial target, and hands out nothing until it has assigned again.
//! - Compaction can leave any subset of a key's older records. So the loader keeps the last value of each
//!   key, and derives the owners only at the end.
//! - A conversion between a classic and a consumer group is one change, with the tombstones and the new
//!   records. If that change does not fit into a batch, the group keeps its type.

mod allowance;
mod classic;
mod classic_format;
mod commit;
mod group;
mod growth;
mod heartbeat;
mod held;
mod invariants;
mod lifecycle;
mod migration;
mod owners;
mod patterns;
mod planner;
mod read;
mod reconcile;
mod request;
mod screening;
mod state;
mod step_invariants;
mod target;

pub(super) use group::ConsumerGroup;
pub(super) use lifecycle::{defer, heartbeat, written};
pub use read::{DescribedConsumer, DescribedConsumerGroup};
pub use request::{Computed, ConsumerHeartbeat, Describer, HeartbeatReply, RemovalCause};
pub(super) use screening::{Screening, screen, screened};
pub(super) use step_invariants::FormerConsumer;
