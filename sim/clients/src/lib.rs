//! Kafka clients that record what they observe, and the checkers that judge their history.
//!
//! The same clients run in simulated worlds and, over real sockets, against real processes of any Kafka broker. They share no
//! encoder, decoder or checksum code with the broker, so that a mistake is never on both sides.

// The clients of a world share their history, which broker code must not do.
#![allow(clippy::disallowed_types)]

pub mod check;
pub mod client;
pub mod workload;
