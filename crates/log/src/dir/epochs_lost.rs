//! A file that records that a corrupt journal may have lost leader epochs, of any log.
//!
//! Each log must then verify its epochs against its records when it is opened. Startup replaces the corrupt journal, and the
//! process may exit before all logs were opened. So this file remains until a shutdown at which all logs had been opened.

use super::error::DirError;
use super::files::Files;
use crate::reserve;

pub(super) const FILE: &str = ".norn-epochs-lost";

/// Writes the file if `are_lost` is set. Returns whether the file exists.
pub(super) async fn note(files: &Files, are_lost: bool) -> Result<bool, DirError> {
    if are_lost {
        // The replay may have filled the disk.
        let write = || files.disk.replace_file(FILE, vec![]);
        reserve::with(&files.disk, write).await.map_err(files.error("replacing", FILE))?;
    }
    Ok(are_lost || exists(files).await?)
}

/// Durably removes the marker file.
pub(super) async fn forget(files: &Files) -> Result<(), DirError> {
    if exists(files).await? { files.remove(FILE).await } else { Ok(()) }
}

async fn exists(files: &Files) -> Result<bool, DirError> {
    files.disk.exists(FILE).await.map_err(files.error("looking up", FILE))
}
