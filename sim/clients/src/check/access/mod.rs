//! The checkers of logins, ACLs and quotas. Clients record what each broker permitted, and the simulator which rules it held.
//!
//! The clients have their own SCRAM and their own model of ACLs, and share only hash functions with the
//! broker. A change without a response may take effect at any later time. A new or retired signing key must
//! take effect only after 13 s without a provider outage or a fault.
//!
//! # Not covered
//!
//! - The checks read a node's ACLs from that node's own metadata image. The clients that test ACLs use only
//!   eleven APIs.
//! - OAuth tokens use only ES256, and brokers fetch the provider's keys over plain HTTP.
//! - Large numbers of connections never wait for their logins at once, and a paused connection never sees its
//!   peer close.
//! - No user has both SCRAM mechanisms, or tries another user's share session. Nothing checks that a new
//!   password leaves connections open.
//! - Excessive throttling, `request_percentage`, default quotas and the quotas of IP addresses are not
//!   checked.

pub(super) mod acl;
pub(super) mod authenticated;
pub(super) mod authorized;
pub(super) mod event;
mod held;
pub(super) mod provider;
pub(super) mod quota;
#[cfg(test)]
mod testing;
