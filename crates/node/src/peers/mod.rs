//! Connections between the nodes of a cluster.
//!
//! Each node has one port for all other nodes (`acceptor`). The first four bytes of a connection declare its purpose: Raft
//! messages, a metadata snapshot, partition replication, or gRPC. Data flows from the node that opened the connection, and
//! responses flow back. With TLS, the handshake of `security::tls` comes first.
//!
//! - `joining` decides with the other voters how this node joins the quorum, and then answers their handshakes.
//! - `addresses` decides where a node is dialed.
//! - `vetting` distinguishes a member's process from a clone with a copy of its data, and `processes` remembers the outcome.
//! - `lost_data` compares a sole voter's metadata log with those of its peers.
//! - Each member of the quorum has a `raft_sender` task with a queue of its own, so that a peer that is slow, silent or down
//!   delays no other.

mod acceptor;
mod addresses;
mod connection;
mod context;
#[cfg(test)]
mod golden_tests;
mod handshake;
mod invariants;
mod joining;
mod levels;
mod liveness;
mod lost_data;
mod members;
mod processes;
mod raft_receiver;
mod raft_sender;
mod recovered;
mod renewal;
mod repairs;
mod snapshot;
mod start;
#[cfg(test)]
mod tests;
mod unknown_peers;
mod vetting;

pub use connection::{FrameSink, FrameSource, Piece, Purpose, open};
pub use context::{PeerContext, PeerReport, REPORTS_MAX};
pub use recovered::handshake_once;
pub use renewal::renew_log;
pub use start::{JoinedPeers, PeerSetup, PeerTasks, join};
