//! Errors of the WAL, as facts that its owner can act on.

use std::io;

/// What an operator can do about a metadata log that is corrupt or missing. A copy lacks the votes and entries since it was made,
/// which other voters count on, so it is the last resort.
pub const REMEDY: &str = "If this node is one of fewer than three voters, restore its metadata log from a copy, or recover the \
                          cluster from another node's with `norn metadata recover`. Any other node gets a new one when it starts, \
                          once a majority of the voters runs without it";

/// Why the WAL could not be opened or can no longer be used.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An operation of the disk failed. After a write or a sync this is final, since what is durable is unknown.
    #[error("{operation} of the WAL file {file} failed: {source}")]
    Disk { operation: &'static str, file: String, source: io::Error },
    /// Records that were durable are corrupt. Nothing is truncated, and nothing appended.
    #[error("the WAL file {file} is corrupt at byte {at}, where it was durable ({what}). {REMEDY}")]
    Corrupt { file: String, at: u64, what: &'static str },
    /// A newer Norn has written the file.
    #[error(
        "the WAL file {file} has format version {version}, newer than this build reads; start a newer Norn"
    )]
    Newer { file: String, version: u8 },
    /// An earlier write or sync failed.
    #[error("the WAL is stopped, since an earlier write or sync of it failed; restart the node once its disk works")]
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
