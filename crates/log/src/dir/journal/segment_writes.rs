//! Performs a replay's operations on the segments' files.
//!
//! The journal stays unchanged until every segment is synced, and the operations are idempotent. So a replay that a crash or a
//! full disk has interrupted is simply repeated.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use norn_env::disk::{Disk, File, Open};

use super::concurrent;
use super::replay_plan::{FileOperation, SegmentOperations};
use super::ring::SegmentKey;
use crate::dir::error::DirError;
use crate::dir::files::Files;
use crate::error::none_if_missing;
use crate::reserve;
use crate::segment::{self, INDEX_SUFFIX, LOG_SUFFIX};

/// The longest write, which bounds the copy that each job makes.
const WRITE_BYTES_MAX: usize = 1 << 20;

/// Performs the operations, and syncs each segment once. Returns the number of bytes written.
pub(in crate::dir) async fn write_all(files: &Files, segments: SegmentOperations) -> Result<u64, DirError> {
    let jobs = segments.into_iter().map(|(key, operations)| write_segment(files, key, operations.into()));
    Ok(concurrent::run(jobs).await?.into_iter().sum())
}

async fn write_segment(
    files: &Files,
    key: SegmentKey,
    operations: Arc<[FileOperation]>,
) -> Result<u64, DirError> {
    // Some file systems report a full disk only in the fsync, and drop the written pages. So each attempt opens the file again
    // and writes all bytes again, as the next startup would.
    let attempt = || async {
        let applying = apply(files.disk.clone(), key.clone(), operations.clone());
        let applied = files.disk.run_together(applying).await?;
        if applied.as_ref().is_err_and(crate::error::is_full) {
            norn_env::sometimes!("rare: replay of a segment finds the disk full");
        }
        let Some(file) = applied? else { return Ok(0) };
        file.sync_data().await?;
        Ok(operations.iter().map(FileOperation::written_bytes).sum())
    };
    let path = segment::path(&key.0, key.1, LOG_SUFFIX);
    reserve::with(&files.disk, attempt).await.map_err(files.error("replaying the journal into", &path))
}

/// Performs the operations without a sync. Returns the segment's file; `None` if it is missing.
async fn apply(disk: Disk, key: SegmentKey, operations: Arc<[FileOperation]>) -> io::Result<Option<File>> {
    let (log, base) = key;
    let path = segment::path(&log, base, LOG_SUFFIX);
    // The file's creation was durable before the journal had a range of it: a missing file was removed.
    let Some(file) = none_if_missing(disk.open_file(&path, Open::Write).await)? else { return Ok(None) };

    let mut length = file.len().await?;
    let mut may_have_index = true;
    for operation in operations.iter() {
        match operation {
            FileOperation::Write { position, bytes } => {
                if *position > length && may_have_index {
                    // The file was shortened, and gets its length back with a gap. Without its index, recovery scans it.
                    none_if_missing(disk.remove(&segment::path(&log, base, INDEX_SUFFIX)).await)?;
                    disk.sync_dir(&log).await?;
                    may_have_index = false;
                }

                let mut end = *position;
                for chunk in bytes.chunks(WRITE_BYTES_MAX) {
                    file.write_at(end, vec![Bytes::copy_from_slice(chunk)]).await?;
                    end += chunk.len() as u64;
                }
                length = length.max(end);
            }
            FileOperation::Truncate { len } if *len < length => {
                file.truncate(*len).await?;
                length = *len;
            }
            FileOperation::Truncate { .. } => {}
        }
    }
    Ok(Some(file))
}
