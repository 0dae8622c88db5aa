//! The checkers of logins, ACLs and quotas. Clients record what each broker permitted, and the simulator which rules it held.

pub(super) mod acl;
pub(super) mod authenticated;
pub(super) mod authorized;
pub(super) mod event;
mod held;
pub(super) mod provider;
pub(super) mod quota;
#[cfg(test)]
mod testing;
