//! Authentication, encryption, authorization and quotas for connections.

pub(crate) mod audit;
pub(crate) mod authorizer;
pub mod keys;
pub mod oauth;
pub mod pending;
pub(crate) mod quotas;
pub mod sasl;
pub mod tls;
