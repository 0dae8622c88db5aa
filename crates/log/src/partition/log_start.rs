//! The checkpoint file of the log start offset.
//!
//! A deletion must also work on a disk that has no space for the checkpoint. It then creates a marker, the empty file
//! `OFFSET.start`, which needs no data block. A marker says that the segments before its offset may have been deleted. It never
//! causes a deletion itself. The next write of the checkpoint removes all markers.

use norn_env::disk::{DirEntry, Open};
use norn_protocol::types::Offset;

use super::START_FILE;
use super::files::LogFiles;
use super::open::OpenLog;
use crate::checkpoint_file::{self, CheckpointContent};
use crate::error::{self, LogError};
use crate::segment::{SegmentName, parse_name, path};

const MARKER_SUFFIX: &str = ".start";

/// The offsets of the markers among a log's files.
pub(super) fn markers(entries: &[DirEntry]) -> Vec<Offset> {
    entries.iter().filter_map(|entry| parse_name(&entry.name, MARKER_SUFFIX)).collect()
}

/// The log start offset of a stored log with the files `entries`. `saved` comes from the checkpoint, and `restart_at` is the
/// target of an interrupted restart. Startup and the offline reader must agree on this offset.
pub(crate) fn recovered(saved: Offset, restart_at: Option<Offset>, entries: &[DirEntry]) -> Offset {
    restart_at.unwrap_or_else(|| saved.max(marked_start(entries)))
}

/// The offset below which the markers among a log's files explain the absence of segments.
fn marked_start(entries: &[DirEntry]) -> Offset {
    let marked = markers(entries).into_iter().max().unwrap_or(Offset::ZERO);
    let segments = entries.iter().filter_map(|entry| SegmentName::parse(&entry.name));
    segments.map(|segment| segment.base).fold(marked, Offset::min)
}

/// Reads the checkpoint file. Without a valid one, the log starts with its first segment.
pub(super) async fn read(open: &OpenLog) -> Result<Offset, LogError> {
    let OpenLog { disk, dir, id, .. } = open;
    let found = checkpoint_file::read(disk, dir, START_FILE).await;
    let start = match found.map_err(LogError::io("read the start of", &**dir))? {
        CheckpointContent::Missing => return Ok(Offset::ZERO),
        CheckpointContent::Corrupt => None,
        CheckpointContent::Body(text) => decode_start(&text),
    };
    if start.is_none() {
        tracing::error!(
            code = "log-start-corrupt",
            log = %id,
            "the checkpoint of the log start offset is corrupt: records that were deleted may be readable again"
        );
    }
    Ok(start.unwrap_or(Offset::ZERO))
}

/// Syncs the checkpoint file, which a killed process may have overwritten in [`try_save`].
pub(super) async fn sync(open: &OpenLog) -> std::io::Result<()> {
    let path = format!("{}/{START_FILE}", open.dir);
    match error::none_if_missing(open.disk.open_file(&path, Open::Write).await)? {
        Some(file) => file.sync_data().await,
        None => Ok(()),
    }
}

/// Writes the log start offset to its checkpoint file, durably.
pub(super) async fn save(files: &mut LogFiles, start: Offset) -> Result<(), LogError> {
    write(files, start).await.map_err(|e| files.failed("write the start of", &files.dir, e))?;
    remove_markers(files).await
}

/// Like [`save`], for a log start offset that does not decrease. On a full disk it overwrites the file in place.
pub(super) async fn raise(files: &mut LogFiles, start: Offset) -> Result<(), LogError> {
    let written = write_or_overwrite(files, start).await;
    written.map_err(|e| files.failed("write the start of", &files.dir, e))?;
    remove_markers(files).await
}

/// Like [`raise`], but a full disk is no error. It creates a marker and sets [`LogFiles::has_unsaved_start`] instead.
pub(super) async fn try_save(files: &mut LogFiles, start: Offset) -> Result<(), LogError> {
    match write_or_overwrite(files, start).await {
        Ok(()) => {
            files.has_unsaved_start = false;
            remove_markers(files).await
        }
        Err(e) if error::is_full(&e) || e.kind() == std::io::ErrorKind::NotFound => {
            files.has_unsaved_start = true;
            Box::pin(create_marker(files, start)).await
        }
        Err(e) => Err(files.failed("write the start of", &files.dir, e)),
    }
}

/// Durably creates a marker, unless the existing ones cover `start`. A file system that refuses even an empty file is no error,
/// because only the deletion can free space.
async fn create_marker(files: &mut LogFiles, start: Offset) -> Result<(), LogError> {
    let marked = files.start_markers.iter().copied().max().unwrap_or(Offset::ZERO);
    if start <= marked {
        return Ok(());
    }
    let marker = path(&files.dir, start, MARKER_SUFFIX);
    match files.disk.open_file(&marker, Open::Create).await {
        Ok(_) => files.start_markers.push(start),
        Err(e) if error::is_full(&e) => return Ok(()),
        Err(e) => return Err(files.failed("create", &marker, e)),
    }
    norn_env::sometimes!("rare: log start is marked on a full disk");
    files.sync_dir().await
}

/// Durably removes the markers. After the log start offset has decreased, they could hide a loss.
async fn remove_markers(files: &mut LogFiles) -> Result<(), LogError> {
    if files.start_markers.is_empty() {
        return Ok(());
    }
    for offset in std::mem::take(&mut files.start_markers) {
        let marker = path(&files.dir, offset, MARKER_SUFFIX);
        files.remove_file(&marker).await?;
    }
    files.sync_dir().await
}

/// Repeats a [`try_save`] that has found no space.
pub(super) async fn retry_save(files: &mut LogFiles, start: Offset) -> Result<(), LogError> {
    if files.has_unsaved_start {
        norn_env::sometimes!("rare: log start is saved again after a full disk");
        // The box keeps this rare path out of the callers' futures.
        Box::pin(try_save(files, start)).await?;
    }
    Ok(())
}

async fn write_or_overwrite(files: &LogFiles, start: Offset) -> std::io::Result<()> {
    let full = match write(files, start).await {
        Err(e) if error::is_full(&e) => e,
        written => return written,
    };
    let overwritten =
        checkpoint_file::overwrite(&files.disk, &files.dir, START_FILE, &encode_start(start)).await;
    error::none_if_missing(overwritten)?.ok_or(full)
}

async fn write(files: &LogFiles, start: Offset) -> std::io::Result<()> {
    checkpoint_file::write(&files.disk, &files.dir, START_FILE, &encode_start(start)).await
}

/// The content of the checkpoint file. All have the same length, so that one can overwrite another.
fn encode_start(start: Offset) -> Vec<u8> {
    format!("{:020}", start.0).into_bytes()
}

pub(crate) fn decode_start(text: &[u8]) -> Option<Offset> {
    std::str::from_utf8(text).ok()?.parse().ok().map(Offset)
}
