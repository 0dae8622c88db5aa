//! Security: who is at the other end of a connection, and what they may do.

pub(crate) mod audit;
pub(crate) mod authorizer;
pub mod keys;
pub mod oauth;
pub mod pending;
pub(crate) mod quotas;
pub mod sasl;
pub mod tls;
