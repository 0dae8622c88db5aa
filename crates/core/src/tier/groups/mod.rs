//! Stores the offsets of groups in tiered topics in the object store, for a restore.
//!
//! Each group coordinator puts a `snapshot` of its offsets when they have changed. Uploads lag behind, so the newest snapshot may
//! count records as processed whose results the store lacks. A restore therefore makes its `choice` from a `history`.

mod choice;
mod history;
mod snapshot;
#[cfg(test)]
mod tests;

pub use choice::Choice;
pub use history::History;
pub use snapshot::{Ends, OffsetSnapshot, SNAPSHOT_BYTES_MAX, SnapshotName, StoredOffset, groups_folder};
