//! The life of a node: it starts its components, joins its cluster, supervises the components, and shuts down.
//!
//! This module knows all others, and none of them knows it.

mod broker;
mod controller_session;
mod coordination;
mod invariants;
mod membership;
mod mirrors;
mod peer_protocol;
mod recovery;
mod short_logs;
mod shutdown;
mod startup;
mod tiers;

pub use broker::Broker;
pub use startup::{start, start_with_loggers};
