//! Idempotence and transactions in one partition: decides whether a producer's batch is new, a duplicate or out of order, and
//! which records are stable or aborted.
//!
//! As Kafka's `ProducerStateManager`, the table of a partition has the epoch and the last five batches of each
//! producer id. The table follows the log: it records the batches in offset order, and is truncated with them. So a
//! duplicate always names records that exist. The same holds for the [`Transactions`] in the table.

mod aborted;
mod earlier;
mod entry;
mod error;
mod expiry;
#[cfg(test)]
mod expiry_tests;
mod foreign;
mod markers;
mod order;
mod reload;
mod rewind;
mod snapshot;
mod stored;
#[cfg(test)]
mod stored_tests;
#[cfg(test)]
mod suspect_tests;
mod suspects;
mod table;
#[cfg(test)]
mod tests;
mod transaction_fields;
#[cfg(test)]
mod transaction_tests;
mod transactions;
mod verification;

pub use aborted::{Aborted, AbortedByProducer, AbortedTransaction};
pub use entry::{BATCHES_KEPT, PRODUCER_BYTES};
pub(crate) use entry::{BatchSpan, ProducerEntry};
pub use error::ProduceError;
pub use foreign::{Digests, ForeignBatches};
pub use markers::{Cause, Ending, MarkerVerdict, Markers};
pub use order::{Arrivals, Gaps, Predecessor, Rejections};
pub use rewind::Rewind;
pub use snapshot::SnapshotError;
pub use stored::{StoredProducers, Trust};
pub use suspects::{Fate, Suspect, Suspects, Suspicion};
pub use table::{ProducerState, ProducerTable, Rollback, Verdict};
pub use transactions::{OpenTransaction, Transactions, Unread};
pub use verification::{Unverified, Verified};
