//! Stores logs: a disk's journal and group commits; a partition's segments, indexes, leader-epoch cache, producer
//! snapshots, recovery and retention; and the metadata WAL.
//!
//! [`dir`] owns a data directory and makes written ranges durable. [`partition`] owns the files of one partition and submits
//! what it has written; the module `durability` is the interface between the two. Record batches are stored exactly as they came
//! over the wire, until [`cleaning`] replaces their segment. This crate knows nothing of producers, replicas or requests: its
//! callers assign offsets and epochs, get batch headers on request, and store producer snapshots as opaque bytes.
//!
//! Only the API in docs/embedding.md is stable. Any version may change or remove the other public items.

pub mod cleaning;
pub mod dir;
pub mod epoch_cache;
pub mod frames;
pub mod numbered_name;
pub mod partition;
pub mod reserve;
pub mod segment;
pub mod wal;

mod checkpoint_file;
mod config;
mod decoding;
mod durability;
mod epoch_changes;
mod error;
mod format_version;
mod log_id;
mod observation;
#[cfg(test)]
mod testing;
mod unverified;

pub use cleaning::{
    Applied, CleanedSegment, CleanerCheckpoint, CleaningStep, RepairedSegment, ReplicaNotes, RewriteError,
    SegmentReader,
};
pub use config::{Cleanup, FlushMode, LogConfig};
pub use decoding::Decoding;
pub use durability::{
    DeferredWrite, DirtyRange, EpochFuture, FileChange, FileChangeFuture, FlushFuture, GroupCommit,
    GroupCommitHandle, LogKey, Pieces, SyncError, SyncFuture, SyncRequest,
};
pub use error::{LogError, ReadError};
pub use format_version::DirFormat;
pub use log_id::{LogId, RenameReason};
pub use observation::{LastProcessFound, Located, LogObservation, Observation, UnusedJournalFiles};
pub use partition::{
    Appended, Deleted, FilePosition, LastShutdown, LogSnapshot, LogView, OpenLog, PartitionLog, Recovered,
    Replacement, Visit, Visitor, WrittenBatch,
};
pub use segment::Segment;
pub use segment::reader::FileRange;
pub use segment::recovery_scan::CorruptRange;
pub use segment::timestamps::{TimestampedOffset, first_record_since, largest_timestamp_since};
