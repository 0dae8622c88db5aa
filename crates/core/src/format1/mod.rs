//! Reads what Norn 0.1 stored, in data directories of format 1. Pure. Only the migration of such a directory uses it.
//!
//! Segments, indexes, checkpoint files, frames and the journal's group commits have the same bytes in both formats. These differ:
//!
//! - the metadata log, whose entries are commands that are decided when they are applied ([`read_metadata`]);
//! - the journal's checkpoints and the clean-shutdown marker, which have only flushed offsets ([`checkpoint`], [`clean_shutdown`]);
//! - producer snapshots, which have positional fields ([`producer_snapshot`]).
//!
//! The caller verifies the CRC of the frame or file around each of them, which makes their inner CRCs redundant.

mod commands;
mod flushed;
mod metadata;
mod producers;
mod reader;
mod snapshot;
#[cfg(test)]
mod tests;
mod wal;

pub use flushed::{Flushed, checkpoint, clean_shutdown, is_checkpoint};
pub use metadata::registered_id;
pub use metadata::{Metadata, Node};
pub use producers::producer_snapshot;
pub use wal::read_metadata;

/// The reason why bytes are not valid in the format of Norn 0.1.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Corrupt(pub &'static str);
