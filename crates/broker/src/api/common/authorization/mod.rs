//! Applies ACLs to requests: `rules` before the handler, `access` within it, and `recheck` before a delayed response is sent.

pub(in crate::api) mod access;
pub(in crate::api) mod recheck;
pub(in crate::api) mod rules;
