//! The errors of rewriting a segment. None of them takes the log offline.

use std::io;

use norn_protocol::types::Offset;

use crate::error::is_full;

/// Why a pass of the cleaner or a repair has ended early.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// The log was truncated, closed or deleted, or has removed one of the segments.
    #[error("the log has changed in the meantime")]
    Cancelled,
    #[error("the disk has no space for a rewritten segment")]
    Full,
    #[error("the records at offset {offset} are corrupt")]
    Corrupt { offset: Offset },
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
}

impl RewriteError {
    pub(super) fn io(path: &str) -> impl FnOnce(io::Error) -> RewriteError {
        move |source| match source.kind() {
            _ if is_full(&source) => RewriteError::Full,
            // The directory of a deleted log is renamed.
            io::ErrorKind::NotFound => RewriteError::Cancelled,
            _ => RewriteError::Io { path: path.to_owned(), source },
        }
    }
}
