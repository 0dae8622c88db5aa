//! A node's lifecycle: starting its components, joining the cluster, supervising the components, and shutting down.
//!
//! This module may depend on all other modules, and no other module depends on it.

mod broker;
mod controller_session;
mod coordination;
mod identity;
mod invariants;
mod listeners;
mod membership;
mod mirrors;
mod partitions;
mod peer_protocol;
mod recovery;
mod short_logs;
mod shutdown;
mod startup;
mod tiers;
mod upgrade;

pub use broker::Broker;
pub use identity::clear_refusal;
pub(crate) use partitions::Partitions;
pub use startup::{start, start_with_loggers};
