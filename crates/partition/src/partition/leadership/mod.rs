//! A partition's role among its replicas. [`norn_core::replica`] decides, and these modules connect it to the node.
//!
//! `changes` tracks elections and resignations in progress, and `status` whether a leader is still current. `replication` sends to the
//! other replicas and requests ISR changes. `throttling` selects the followers that may be throttled.

pub(super) mod changes;
pub(super) mod replication;
pub(super) mod status;
pub(super) mod throttling;
