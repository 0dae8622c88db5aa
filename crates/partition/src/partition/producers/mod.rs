//! Maintains a partition's state of idempotent and transactional producers.
//!
//! `replay` rebuilds that state from the log, `query` gets its older part from the leader, and `expiry` keeps expired producers from
//! returning. `verifications` holds the first batch of a transaction until a `coordinator_call` has confirmed it.

pub(super) mod coordinator_call;
pub(super) mod expiry;
pub(super) mod query;
pub(super) mod replay;
pub(super) mod verifications;
