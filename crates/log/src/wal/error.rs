//! The errors of the WAL, with variants that its owner can act on.

use std::io;

/// The advice to an operator for a corrupt or missing metadata log. Restoring a copy is the last resort, because the copy lacks
/// later votes and entries that other voters rely on.
pub const REMEDY: &str = "If this node is one of fewer than three voters, restore its metadata log from a copy, or \
    recover the cluster from another node's log with `norn metadata recover`. Any other node gets a new metadata log at startup, \
    once a majority of the voters is running without it. If no metadata log is left, keep the data directories, and copy each \
    partition into a new cluster with `norn log dump DIR/TOPIC-N --records | norn topic produce TOPIC --json --partition N`";

/// Why the WAL could not be opened or can no longer be used.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An operation of the disk failed. After a write or a sync this is final, since what is durable is unknown.
    #[error("{operation} of the WAL file {file} failed: {source}")]
    Disk { operation: &'static str, file: String, source: io::Error },
    /// Records that were durable are corrupt. Nothing is truncated, and nothing appended.
    #[error("the WAL file {file} is corrupt at byte {at}, where it was durable ({what}). {REMEDY}")]
    Corrupt { file: String, at: u64, what: &'static str },
    /// Another process has removed a segment of the open WAL.
    #[error("the WAL file {file} was deleted or renamed while the broker was running")]
    Deleted { file: String },
    /// A newer Norn has written the file.
    #[error(
        "the WAL file {file} has format version {version}, newer than this build reads; start a newer Norn"
    )]
    Newer { file: String, version: u8 },
    /// An earlier write or sync failed.
    #[error(
        "the WAL is stopped, since an earlier write or sync of it failed; restart the node once its disk works"
    )]
    Stopped,
}

impl WalError {
    pub(super) fn disk(
        operation: &'static str,
        file: impl Into<String>,
    ) -> impl FnOnce(io::Error) -> WalError {
        let file = file.into();
        move |source| WalError::Disk { operation, file, source }
    }
}
