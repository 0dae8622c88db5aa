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
pub use binding::{Acl, CLUSTER_NAME, InvalidAcl, Resource, TEXT_BYTES_MAX, WILDCARD};
pub use check::{AclResponse, Command, Explanation, Question, Reason};
pub use filter::{Filter, PatternFilter};
pub use index::{ACLS_MAX, Acls};
pub use kinds::{OPERATIONS_NOT_REQUESTED, Operation, PatternType, Permission, ResourceType};
pub use policy::{Caller, Decision, MODE_SETTING, Mode, Policy};
pub use principal::Principal;
