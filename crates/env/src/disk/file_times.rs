//! The times that a file system stores for a file.

/// When a file was created and last written, in Unix ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileTimes {
    /// `None` if the file system does not store it.
    pub created_ms: Option<i64>,
    pub modified_ms: i64,
}

#[cfg(not(madsim))]
impl FileTimes {
    /// Returns `None` if the modification time is unknown. Some file systems and archives use the time 0 for that.
    pub(super) fn of(metadata: &std::fs::Metadata) -> Option<FileTimes> {
        use std::time::{SystemTime, UNIX_EPOCH};

        let unix_ms = |time: SystemTime| {
            let since_epoch = time.duration_since(UNIX_EPOCH).ok()?;
            i64::try_from(since_epoch.as_millis()).ok().filter(|ms| *ms > 0)
        };
        let created_ms = metadata.created().ok().and_then(unix_ms);
        let modified_ms = metadata.modified().ok().and_then(unix_ms)?;
        Some(FileTimes { created_ms, modified_ms })
    }
}
