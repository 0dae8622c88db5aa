//! Consumer groups (KIP-848): the coordinator computes a target assignment, and moves each member towards it with its
//! heartbeats. No rebalance stops the whole group.
//!
//! `state` is what the records say, and `group` owns it with all that is not stored. `heartbeat` and `classic` handle the
//! requests of the two protocols. `planner` runs the assignor. `lifecycle` creates a group and replaces it by a classic one.

mod classic;
mod classic_format;
mod commit;
mod group;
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
mod state;
mod step_invariants;
mod target;

pub(super) use group::ConsumerGroup;
pub(super) use lifecycle::{defer, heartbeat, written};
pub use read::{DescribedConsumer, DescribedConsumerGroup, GroupSnapshot, MemberSnapshot};
pub use request::{Computed, ConsumerHeartbeat, Describer, HeartbeatAnswer, RemovalCause};
pub(super) use step_invariants::FormerConsumer;
