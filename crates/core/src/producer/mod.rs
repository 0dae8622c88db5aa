//! Idempotence: decides whether a producer's batch is new, a duplicate or out of order.
//!
//! As Kafka's `ProducerStateManager`, the table of a partition has the epoch and the last five batches of each
//! producer id. The table follows the log: it records the batches in offset order, and is truncated with them. So a
//! duplicate always names records that exist.

mod entry;
mod rejections;
mod snapshot;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use entry::{BatchSpan, ProducerEntry};
pub use rejections::Rejections;
pub use snapshot::SnapshotError;
pub use table::{ProducerState, ProducerTable, Rollback, Verdict, BATCHES_KEPT};
