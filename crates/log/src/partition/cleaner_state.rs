//! A log's compaction state: the cleaner's checkpoint with its file, and whether the current cleaner pass is still valid.

use std::sync::Arc;

use norn_protocol::types::Offset;

use super::files::LogFiles;
use crate::checkpoint_file;
use crate::cleaning::checkpoint::{CLEANER_FILE, CleanerCheckpoint};
use crate::error::LogError;
use crate::format_version::DirFormat;

pub(super) struct CleanerState {
    /// The present checkpoint. It changes only after its file is written.
    checkpoint: Arc<CleanerCheckpoint>,
    /// A repair has rewritten a segment since the last pass began, perhaps with records that the pass had removed.
    is_pass_undone: bool,
    /// The format of the data directory, which must be raised before it has a checkpoint.
    format: DirFormat,
}

impl CleanerState {
    pub fn new(checkpoint: CleanerCheckpoint, format: DirFormat) -> CleanerState {
        CleanerState { checkpoint: Arc::new(checkpoint), is_pass_undone: false, format }
    }

    pub fn checkpoint(&self) -> &Arc<CleanerCheckpoint> {
        &self.checkpoint
    }

    /// Returns whether `cleaned` may become the cleaned offset. A pass that a repair has invalidated must not record its result.
    /// A further repair may still lower the offset, which a pass never does.
    pub fn may_finish_at(&self, cleaned: Offset) -> bool {
        !self.is_pass_undone || cleaned < self.checkpoint.cleaned
    }

    /// Begins a pass that may rewrite the records below `reach`.
    pub async fn begin_pass(&mut self, files: &LogFiles, reach: Offset) -> Result<(), LogError> {
        self.is_pass_undone = false;
        self.change(files, |checkpoint| checkpoint.reach = checkpoint.reach.max(reach)).await
    }

    /// Begins a repair that rewrites a segment up to `end`, which invalidates the current cleaner pass.
    pub async fn begin_repair(&mut self, files: &LogFiles, end: Offset) -> Result<(), LogError> {
        let reach = self.checkpoint.reach.max(end);
        // Save even an unchanged checkpoint. Recovery may have lowered the cleaned offset in memory, and the replica to repair
        // from was chosen by that offset.
        self.save(files, CleanerCheckpoint { reach, ..CleanerCheckpoint::clone(&self.checkpoint) }).await?;
        self.is_pass_undone = true;
        Ok(())
    }

    /// Changes the checkpoint, durably. After an error for a full disk, the log is still online.
    pub async fn change(
        &mut self,
        files: &LogFiles,
        change: impl FnOnce(&mut CleanerCheckpoint),
    ) -> Result<(), LogError> {
        let mut changed = CleanerCheckpoint::clone(&self.checkpoint);
        change(&mut changed);
        if changed == *self.checkpoint { Ok(()) } else { self.save(files, changed).await }
    }

    /// Removes the checkpoint, durably.
    pub async fn remove(&mut self, files: &LogFiles) -> Result<(), LogError> {
        files.remove_file(&format!("{}/{CLEANER_FILE}", files.dir)).await?;
        self.checkpoint = Arc::default();
        files.sync_dir().await
    }

    async fn save(&mut self, files: &LogFiles, checkpoint: CleanerCheckpoint) -> Result<(), LogError> {
        let saved = match self.format.raise(&files.disk).await {
            Ok(()) => {
                checkpoint_file::write(&files.disk, &files.dir, CLEANER_FILE, &checkpoint.encode()).await
            }
            failed => failed,
        };
        saved.map_err(|e| files.failed_unless_full("write the cleaner's checkpoint of", &files.dir, e))?;
        self.checkpoint = Arc::new(checkpoint);
        Ok(())
    }
}
