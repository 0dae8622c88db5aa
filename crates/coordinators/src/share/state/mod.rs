//! The stored state of share-partitions: the share coordinator (`machine`), and both ends of the calls to it.
//!
//! The coordinator skips corrupt records that no replica can repair. Each affected share-partition continues
//! from its last readable state, or else from the start of its log, so accepted records may be redelivered.

mod client;
mod machine;
mod service;

pub use client::ShareStates;
pub use machine::{ShareContext, ShareMachine};
pub use service::ShareCoordinators;
