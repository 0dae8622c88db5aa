//! Compaction: when a log is due, and what a pass keeps of each batch.
//!
//! [`scan`] plans a pass. The pass shows the log's batches to a [`Mapper`], which notes the last offset of each key in the dirty
//! range, and then to the resulting [`Filter`], oldest first. The rules are those of Kafka's `LogCleaner`, with three differences:
//!
//! - Offsets have no gaps: an empty batch takes the place of removed ones.
//! - Tombstones and markers stay until all replicas have cleaned past them, and `delete.retention.ms` longer. The last record of a log
//!   stays in any case: Kafka never cleans its active segment, and closes that only for a write.
//! - Cleaned batches belong to no transaction. Aborted ones are removed, and committed ones lose their flag.

mod due;
mod filter;
mod horizon;
mod invariants;
mod key_map;
mod mapper;
mod producers;
#[cfg(test)]
mod tests;

pub use due::{CompactionScan, LogFacts, Plan, Rules, SegmentFacts, Work, scan};
pub use filter::{Filter, Filtered};
pub use horizon::Passed;
pub use key_map::KeyMap;
pub use mapper::{Mapper, UnreadableBatch};
