//! Security: who is at the other end of a connection, and what they may do.

pub mod keys;
pub mod oauth;
pub(crate) mod pending;
pub mod sasl;
