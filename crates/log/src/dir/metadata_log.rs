//! Makes way for a new metadata log in a data directory whose former one is corrupt or missing.

use super::error::DirError;
use super::{LogDir, METADATA_DIR};
use uuid::Uuid;

impl LogDir {
    /// Quarantines what is left of the metadata log, and gives the directory a new id in the quorum, both durably. Returns the name of
    /// the quarantined directory, if there was one. After a crash between the two steps the log is missing, which leads here again.
    pub async fn renew_metadata_log(&mut self) -> Result<Option<String>, DirError> {
        let (id, files) = (Uuid::from_bytes(norn_env::rand::uuid_bytes()), &self.files);
        let exists =
            files.disk.exists(METADATA_DIR).await.map_err(files.error("looking for", METADATA_DIR))?;
        let quarantine = exists.then(|| format!("{METADATA_DIR}.{}-corrupt", id.simple()));
        if let Some(name) = &quarantine {
            files.disk.rename(METADATA_DIR, name).await.map_err(files.error("renaming", METADATA_DIR))?;
        }
        files.disk.sync_dir("").await.map_err(files.error("syncing the directory of", METADATA_DIR))?;
        self.change_meta(|meta| (meta.metadata_log_id, meta.had_metadata_log) = (Some(id), false)).await?;
        Ok(quarantine)
    }
}
