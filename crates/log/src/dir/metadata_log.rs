//! Replaces the metadata log of a data directory: one that is corrupt or missing, or one from before a recovery of the cluster.
//!
//! A recovery prepares the new log in a separate directory. Writing the new log's id to `meta.properties` is the commit point of
//! the switch. The renames follow, and after a crash they are completed when the data directory is next opened.

use super::error::DirError;
use super::files::Files;
use super::{LogDir, METADATA_DIR, Meta};
use uuid::Uuid;

/// The name suffixes of a prepared log, and of the log that it has replaced.
const NEW: &str = "-new";
const OLD: &str = "-old";

impl LogDir {
    /// Quarantines what is left of the metadata log, and gives the directory a new id in the quorum, both durably. Returns the name of
    /// the quarantined directory, if there was one. After a crash between the two steps the log is missing, which leads here again.
    pub async fn renew_metadata_log(&mut self) -> Result<Option<String>, DirError> {
        let id = Uuid::from_bytes(norn_env::rand::uuid_bytes());
        let files = &self.files;
        let exists =
            files.disk.exists(METADATA_DIR).await.map_err(files.error("looking for", METADATA_DIR))?;
        let quarantine = exists.then(|| name_of(id, "-corrupt"));
        if let Some(name) = &quarantine {
            files.disk.rename(METADATA_DIR, name).await.map_err(files.error("renaming", METADATA_DIR))?;
        }
        files.disk.sync_dir("").await.map_err(files.error("syncing the directory of", METADATA_DIR))?;
        self.change_meta(|meta| {
            meta.metadata_log_id = Some(id);
            meta.had_metadata_log = false;
        })
        .await?;
        Ok(quarantine)
    }

    /// Creates the empty directory for the metadata log with this id, and returns its name. Removes those of interrupted attempts.
    pub async fn prepare_metadata_log(&self, id: Uuid) -> Result<String, DirError> {
        let files = &self.files;
        for entry in files.disk.list("").await.map_err(files.error("listing", "."))? {
            if entry.is_dir && entry.name.starts_with(METADATA_DIR) && entry.name.ends_with(NEW) {
                files.disk.remove_dir(&entry.name).await.map_err(files.error("removing", &entry.name))?;
            }
        }
        let name = name_of(id, NEW);
        files.disk.create_dir_all(&name).await.map_err(files.error("creating", &name))?;
        sync(files).await?;
        Ok(name)
    }

    /// Replaces the metadata log by the prepared one, atomically and durably. If `has_log` is false, the node gets one from the quorum.
    /// Returns the name under which the former log is kept, if there was one.
    pub async fn switch_metadata_log(&mut self, id: Uuid, has_log: bool) -> Result<Option<String>, DirError> {
        self.change_meta(|meta| {
            meta.metadata_log_id = Some(id);
            meta.had_metadata_log = has_log;
        })
        .await?;
        finish_switch(&self.files, &self.meta).await?;
        let former = name_of(id, OLD);
        Ok(exists(&self.files, &former).await?.then_some(former))
    }
}

/// Renames the prepared log that `meta` names into place, unless that is done already.
pub(super) async fn finish_switch(files: &Files, meta: &Meta) -> Result<(), DirError> {
    let Some(id) = meta.metadata_log_id else { return Ok(()) };
    let prepared = name_of(id, NEW);
    if !exists(files, &prepared).await? {
        return Ok(());
    }

    // A process may have been killed before it synced the name of `meta.properties`, or the first rename.
    sync(files).await?;
    if exists(files, METADATA_DIR).await? {
        let former = name_of(id, OLD);
        files.disk.rename(METADATA_DIR, &former).await.map_err(files.error("renaming", METADATA_DIR))?;
        sync(files).await?;
    }
    files.disk.rename(&prepared, METADATA_DIR).await.map_err(files.error("renaming", &prepared))?;
    sync(files).await
}

fn name_of(id: Uuid, suffix: &str) -> String {
    format!("{METADATA_DIR}.{}{suffix}", id.simple())
}

async fn exists(files: &Files, name: &str) -> Result<bool, DirError> {
    files.disk.exists(name).await.map_err(files.error("looking for", name))
}

async fn sync(files: &Files) -> Result<(), DirError> {
    files.disk.sync_dir("").await.map_err(files.error("syncing the directory of", METADATA_DIR))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::{DirConfig, JournalConfig};
    use norn_env::disk::Disk;
    use norn_env::testing::run;

    const ID: Uuid = Uuid::from_u128(7);

    /// Opens a data directory after a switch that ended with this step. Returns whether it has the new id, and its log's content.
    async fn after_crash(steps: usize) -> (bool, Vec<u8>) {
        let root = tempfile::tempdir().unwrap();
        let disk = Disk::open(root.path()).unwrap();
        let journal = JournalConfig { files: 3, file_bytes: 64 << 10 };
        let config = DirConfig { node_id: 1, cluster_id: None, journal };
        let (mut dir, task) = LogDir::open(disk.clone(), config.clone()).await.unwrap();
        disk.create_dir_all(METADATA_DIR).await.unwrap();

        let abandoned = dir.prepare_metadata_log(Uuid::max()).await.unwrap();
        let prepared = dir.prepare_metadata_log(ID).await.unwrap();
        assert!(!disk.exists(&abandoned).await.unwrap());
        for (name, content) in [(METADATA_DIR, "old"), (&prepared, "new")] {
            disk.replace_file(&format!("{name}/log"), vec![content.into()]).await.unwrap();
        }
        if steps >= 1 {
            dir.change_meta(|meta| meta.metadata_log_id = Some(ID)).await.unwrap();
        }
        if steps >= 2 {
            disk.rename(METADATA_DIR, &name_of(ID, OLD)).await.unwrap();
        }
        if steps >= 3 {
            assert_eq!(dir.switch_metadata_log(ID, true).await.unwrap(), Some(name_of(ID, OLD)));
        }
        task.abort();
        assert!(task.await.is_err());

        let (dir, _task) = LogDir::open(disk.clone(), config).await.unwrap();
        let former = disk.read_file(&format!("{}/log", name_of(ID, OLD))).await.unwrap();
        assert_eq!(former.as_deref(), (steps > 0).then_some(&b"old"[..]), "the former log is kept");
        let content = disk.read_file(&format!("{METADATA_DIR}/log")).await.unwrap().unwrap();
        (dir.meta().quorum_id() == ID, content.to_vec())
    }

    #[test]
    fn a_crash_during_a_switch_leaves_the_old_log_with_the_old_id_or_the_new_log_with_the_new_one() {
        run(|| async {
            assert_eq!(after_crash(0).await, (false, b"old".to_vec()));
            for steps in 1..=3 {
                assert_eq!(after_crash(steps).await, (true, b"new".to_vec()), "{steps} steps");
            }
        });
    }
}
