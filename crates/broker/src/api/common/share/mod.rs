//! Code shared by ShareFetch and ShareAcknowledge: share sessions, acknowledgements, and per-partition results.

pub(in crate::api) mod acknowledge;
pub(in crate::api) mod acquire;
pub(in crate::api) mod invariants;
pub(in crate::api) mod request;
pub(in crate::api) mod results;
pub(in crate::api) mod session;
pub(in crate::api) mod sessions;
