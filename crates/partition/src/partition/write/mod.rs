//! A leader's write path, from a Produce request to its response. A batch passes these modules in order:
//!
//! 1. `append` takes the requests that wait together, and rejects them unless the partition can be written.
//! 2. `appender` checks each batch against the producer state, and assigns its offsets.
//! 3. `log_write` appends all batches with one write, and reports its end to the replica.
//! 4. `pending_acks` holds each request until the replica acknowledges it.

pub(super) mod append;
pub(super) mod appender;
pub(super) mod log_write;
pub(super) mod pending_acks;
