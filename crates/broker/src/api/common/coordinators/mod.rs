//! Routes requests to the coordinators of groups, share groups and transactions.

pub(in crate::api) mod group;
pub(in crate::api) mod share_group;
pub(in crate::api) mod txn;
