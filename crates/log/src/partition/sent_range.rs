//! Keeps a file range verified until it is sent.
//!
//! A response holds no records in memory, and may wait long for its consumer. Meanwhile the kernel may evict the pages, and load
//! different bytes. So the response's file handle verifies the bytes again after such a load, and fails if they have changed.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use futures::future::BoxFuture;
use norn_env::disk::Verifier;
use norn_protocol::types::Offset;

use crate::epoch_cache::EpochCache;
use crate::error::ReadError;
use crate::segment::Segment;
use crate::segment::reader::FileRange;

/// The verifier of one range. It holds no view, which would keep the files of all deleted segments open.
pub(super) struct SentRange {
    segment: Arc<Segment>,
    epochs: Arc<EpochCache>,
    /// An offset in the range's first batch.
    offset: Offset,
}

impl SentRange {
    /// Returns `range` with a file handle that provides only verified bytes.
    pub fn protect(range: FileRange, segment: &Arc<Segment>, epochs: &Arc<EpochCache>) -> FileRange {
        let verifier = SentRange { segment: segment.clone(), epochs: epochs.clone(), offset: range.offset };
        FileRange { file: range.file.with_verifier(Arc::new(verifier)), ..range }
    }
}

impl Verifier for SentRange {
    fn is_verified(&self, bytes: Range<u64>) -> bool {
        self.segment.has_digests(bytes)
    }

    fn verify(&self, bytes: Range<u64>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            match self.segment.is_unchanged(bytes, self.offset, &self.epochs).await {
                Ok(true) => Ok(()),
                Err(ReadError::Io { source, .. }) => Err(source),
                // The reader's next attempt gets the valid batches, or finds out which offsets are corrupt.
                Ok(false) | Err(_) => Err(io::Error::other(ReadError::Truncated)),
            }
        })
    }
}
