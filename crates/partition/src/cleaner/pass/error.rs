//! Why a pass has ended early. The log stays online, with the segments that were swapped until then.

use std::io;

use norn_core::cleaner::UnreadableBatch;
use norn_log::RewriteError;
use norn_protocol::{batch::RecordError, types::Offset};

/// Why a pass has ended early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PassError {
    /// The log was truncated, repaired, closed or deleted, or retention has removed a segment.
    #[error("the log has changed during the pass")]
    Cancelled,
    #[error("the disk has no space for a cleaned segment")]
    Full,
    #[error("the records at offset {offset} are corrupt")]
    Corrupt { offset: Offset },
    /// A batch cannot be decoded. Its CRC is valid, so no repair changes it.
    #[error("the batch at offset {offset} cannot be cleaned: {source}")]
    Records { offset: Offset, source: RecordError },
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
}

impl From<RewriteError> for PassError {
    fn from(error: RewriteError) -> PassError {
        match error {
            RewriteError::Cancelled => PassError::Cancelled,
            RewriteError::Full => PassError::Full,
            RewriteError::Corrupt { offset } => PassError::Corrupt { offset },
            RewriteError::Io { path, source } => PassError::Io { path, source },
        }
    }
}

impl From<UnreadableBatch> for PassError {
    fn from(batch: UnreadableBatch) -> PassError {
        let UnreadableBatch { offset, source } = batch;
        PassError::Records { offset, source }
    }
}
