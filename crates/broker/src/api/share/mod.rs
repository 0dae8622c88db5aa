//! What ShareFetch and ShareAcknowledge have in common: share sessions, acknowledgements, and the results for partitions.

pub(super) mod acknowledge;
pub(super) mod acquire;
pub(super) mod answers;
pub(super) mod request;
pub(super) mod session;
pub(super) mod sessions;
