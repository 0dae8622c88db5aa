//! Access control lists, and the decisions that follow from them (Kafka's `StandardAuthorizer`, KIP-801).
//!
//! The metadata image holds all [`Acl`]s in an index, [`Acls`]. A broker's [`Policy`] decides on that index whether a [`Caller`] may
//! perform an [`Operation`] on a [`Resource`].

mod agreement;
mod binding;
mod check;
mod filter;
mod index;
mod kinds;
mod policy;
mod principal;
#[cfg(test)]
mod tests;

pub use agreement::{Agreement, Authorization, RegisteredAuthorization};
pub use binding::{Acl, InvalidAcl, Resource, CLUSTER_NAME, TEXT_BYTES_MAX, WILDCARD};
pub use check::{AclResponse, Command, Explanation, Question, Reason};
pub use filter::{Filter, PatternFilter};
pub use index::{Acls, ACLS_MAX};
pub use kinds::{Operation, PatternType, Permission, ResourceType, OPERATIONS_NOT_REQUESTED};
pub use policy::{Caller, Decision, Mode, Policy, MODE_SETTING};
pub use principal::Principal;
