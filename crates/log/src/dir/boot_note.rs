//! The content of the lock file, from which a startup learns whether the files have all that the last process appended.
//!
//! That is so if the content is the disk's current [boot id](norn_env::disk::Disk::boot_id). The note needs no fsync, since it only
//! matters until the next reboot. A failed fsync empties the file, and nothing but [`write`] may undo that.

use norn_env::disk::{File, Open};

use super::LOCK;
use super::error::DirError;
use super::files::Files;

/// Follows the boot id while appends may be only in the process's memory.
pub const TAILS_MARK: &str = " with unwritten tails";

/// Returns whether the lock file contains the current boot id, and nothing else.
pub(super) async fn is_boot_noted(files: &Files) -> Result<bool, DirError> {
    let noted = files.read(LOCK).await?;
    if noted.as_ref().is_some_and(|noted| noted.ends_with(TAILS_MARK.as_bytes())) {
        norn_env::sometimes!("rare: process has ended with unwritten tails");
    }
    Ok(noted.is_some_and(|noted| noted == files.disk.boot_id()))
}

/// Returns whether the lock file contains the current boot id with the [`TAILS_MARK`]. The files then lack only the tails.
pub(super) async fn is_boot_marked(files: &Files) -> Result<bool, DirError> {
    let noted = files.read(LOCK).await?;
    Ok(noted.is_some_and(|noted| noted == files.disk.boot_id() + TAILS_MARK))
}

/// Writes the current boot id.
pub(super) async fn write(files: &Files) -> Result<(), DirError> {
    if is_boot_noted(files).await? {
        return Ok(());
    }
    // The truncation comes first, so that one that hangs cannot remove a later mark.
    change(files, async |file, id| {
        file.truncate(id.len() as u64).await?;
        file.write_at(0, vec![id.into()]).await
    })
    .await
}

/// Adds the [`TAILS_MARK`]. Returns false if the boot id is not noted, because [`write`] may then be about to remove the mark.
pub(super) async fn mark(files: &Files) -> Result<bool, DirError> {
    if !is_boot_noted(files).await? {
        return Ok(false);
    }
    change(files, async |file, id| file.write_at(id.len() as u64, vec![TAILS_MARK.into()]).await).await?;
    Ok(true)
}

/// Removes the [`TAILS_MARK`] that this process has added.
pub(super) async fn unmark(files: &Files) -> Result<(), DirError> {
    change(files, async |file, id| file.truncate(id.len() as u64).await).await
}

async fn change(
    files: &Files,
    apply: impl AsyncFnOnce(File, String) -> std::io::Result<()>,
) -> Result<(), DirError> {
    let changed = async { apply(files.disk.open_file(LOCK, Open::Write).await?, files.disk.boot_id()).await };
    changed.await.map_err(files.error("writing", LOCK))
}
