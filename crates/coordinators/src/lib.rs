//! The coordinators of consumer groups, share groups and transactions, and the task that runs each on its partition.

pub mod coordinator;
pub mod groups;
pub mod share;
pub mod transactions;
