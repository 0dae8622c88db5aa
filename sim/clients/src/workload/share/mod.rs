//! Share consumers (KIP-932). They accept, release and reject records, let locks expire, and drop their sessions.
//!
//! They consume the topic `s0`, and often another one.
//! Two facts in the history come from the partition leaders: when a leader loads or drops its state, and
//! which records have had their last delivery. A run against real processes lacks both, so it skips
//! `share-exclusive`, and one delivery satisfies `share-progress`.
//!
//! # Not covered
//!
//! - A share group has at most three members.
//! - No workload deliberately sends a group's first fetch to a leader with a stale high watermark.
//! - Nothing notices a share session that queries its idle partitions in each request.
//! - No ACL denies a request of a share group.

mod acks;
mod consumer;
pub mod drain;
mod group;
pub mod member;
mod offsets;
mod session;
mod settings;
