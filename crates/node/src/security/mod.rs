//! Authentication, encryption, authorization and quotas for connections.

pub mod audit;
pub mod authorizer;
pub mod pending;
pub mod quotas;
pub mod sasl;
pub mod tls;
