//! The checkpoint file of the log start offset.

use norn_env::disk::Open;
use norn_protocol::types::Offset;

use super::files::LogFiles;
use super::open::OpenLog;
use super::START_FILE;
use crate::checkpoint_file::{self, Found};
use crate::error::{self, LogError};

/// Reads the checkpoint file. Without a valid one, the log starts with its first segment.
pub(super) async fn read(open: &OpenLog) -> Result<Offset, LogError> {
    let OpenLog { disk, dir, id, .. } = open;
    let found = checkpoint_file::read(disk, dir, START_FILE).await;
    let start = match found.map_err(LogError::io("read the start of", &**dir))? {
        Found::Missing => return Ok(Offset::ZERO),
        Found::Corrupt => None,
        Found::Body(text) => decode_start(&text),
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
pub(super) async fn save(files: &LogFiles, start: Offset) -> Result<(), LogError> {
    write(files, start).await.map_err(|e| files.failed("write the start of", &files.dir, e))
}

/// Like [`save`], for a log start offset that does not decrease. On a full disk it overwrites the file in place.
pub(super) async fn raise(files: &LogFiles, start: Offset) -> Result<(), LogError> {
    let written = write_or_overwrite(files, start).await;
    written.map_err(|e| files.failed("write the start of", &files.dir, e))
}

/// Like [`raise`], but a full disk is no error. It sets [`LogFiles::has_unsaved_start`] instead.
pub(super) async fn try_save(files: &mut LogFiles, start: Offset) -> Result<(), LogError> {
    match write_or_overwrite(files, start).await {
        Ok(()) => files.has_unsaved_start = false,
        Err(e) if error::is_full(&e) || e.kind() == std::io::ErrorKind::NotFound => {
            files.has_unsaved_start = true;
        }
        Err(e) => return Err(files.failed("write the start of", &files.dir, e)),
    }
    Ok(())
}

/// Repeats a [`try_save`] that has found no space. Until it succeeds, a startup treats the deleted segments as lost.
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

pub(super) fn decode_start(text: &[u8]) -> Option<Offset> {
    std::str::from_utf8(text).ok()?.parse().ok().map(Offset)
}
