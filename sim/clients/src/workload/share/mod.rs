//! Share consumers (KIP-932). They accept, release and reject records, let locks expire, and drop their sessions.

mod acks;
mod consumer;
pub mod drain;
mod group;
pub mod member;
mod offsets;
mod session;
mod settings;
