//! Kafka clients that record what they observe, and the checkers that validate the recorded history.
//!
//! The same clients run in simulated worlds and, over real sockets, against real processes of any Kafka broker. They share no
//! encoder, decoder or checksum code with the broker, so that a mistake is never on both sides.
//!
//! Only the API in docs/embedding.md is stable. Any version may change or remove the other public items.

// The clients of a world share their history, which broker code must not do.
#![allow(clippy::disallowed_types)]

pub mod check;
pub mod client;
pub mod workload;

/// Returns the name of the broker with this index, as used in logs, faults, findings and pages. It contains the node id, which
/// counts from 1.
pub fn broker_name(index: usize) -> String {
    format!("broker-{}", index + 1)
}
