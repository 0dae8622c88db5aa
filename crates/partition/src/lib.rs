//! The partitions of a broker: their logs and data directories, replication, compaction, and reads from the object store.
//!
//! Only a partition changes its own log. Other crates append through its queue, and read its published view.

pub mod cleaner;
pub mod data_dirs;
pub mod handover;
mod migration;
pub mod objects;
pub mod partition;
pub mod remote;
pub mod replication;
