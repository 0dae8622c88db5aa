//! The stored state of share-partitions: the share coordinator (`machine`), and both ends of the calls to it.

mod client;
mod machine;
mod service;

pub(crate) use client::ShareStates;
pub(crate) use machine::{ShareContext, ShareMachine};
pub(crate) use service::ShareCoordinators;
