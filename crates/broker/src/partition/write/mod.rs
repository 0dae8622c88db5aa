//! The state of a leader's write path, from a Produce request to its response.
//!
//! The `appender` assigns offsets, a `log_write` appends the batches, and `pending_acks` holds each request until the replica
//! acknowledges it. `operations::append` runs these steps.

pub(super) mod appender;
pub(super) mod log_write;
pub(super) mod pending_acks;
