//! TLS on the ports of a node.
//!
//! - `keyset` decodes and validates the keys of one listener, and `reloading` keeps the newest valid ones.
//! - `node` performs the handshakes with clients, and `peers` those between nodes, in both directions.
//! - `activity` counts and logs what happens at a listener, for `metrics`.

mod activity;
mod keyset;
mod metrics;
mod node;
mod peers;
mod reloading;

#[cfg(test)]
mod tests;

pub use activity::OpenConnection;
pub use keyset::KeysError;
pub use metrics::TlsMetrics;
pub use node::{Accepted, NodeTls};
pub use peers::PeerTransport;
pub use reloading::ReloadingTls;
