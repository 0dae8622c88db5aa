//! The leader epochs of a log, and the recording of their changes (Kafka's `LeaderEpochFileCache`).
//!
//! A new epoch is an entry in the disk's next group commit, not a replaced file, so that a broker takes over thousands of
//! leaderships quickly. Records of the epoch are written once that entry is durable. The checkpoint file is written after
//! many changes, and where there is no journal.

use std::ops::Range;
use std::sync::Arc;

use norn_protocol::types::{LeaderEpoch, Offset};

use super::EPOCHS_FILE;
use super::epoch_recovery::EpochSource;
use super::files::LogFiles;
use crate::checkpoint_file;
use crate::durability::EpochFuture;
use crate::epoch_cache::EpochCache;
use crate::epoch_changes::EpochChange;
use crate::error::LogError;

/// The most changes that a log leaves in the journal, which repeats them in each of its files. After more, the log writes its
/// checkpoint file.
const CHANGES_MAX: usize = 32;

pub(super) struct LeaderEpochs {
    cache: Arc<EpochCache>,
    /// Changes that may not be durable yet.
    flushes: Vec<EpochFuture>,
    /// The number of changes since the checkpoint file was written.
    unsaved_changes: usize,
    /// The checkpoint file is missing, and the journal has not recorded that.
    is_file_missing: bool,
}

impl LeaderEpochs {
    /// Starts without epochs, until [`LeaderEpochs::restore`] is called. `unsaved_changes` counts the changes in the journal.
    pub fn new(unsaved_changes: usize) -> LeaderEpochs {
        LeaderEpochs { cache: Arc::default(), flushes: Vec::new(), unsaved_changes, is_file_missing: false }
    }

    /// Installs the recovered epochs of a log with these `offsets`.
    pub async fn restore(
        &mut self,
        files: &LogFiles,
        mut cache: EpochCache,
        source: EpochSource,
        offsets: Range<Offset>,
    ) -> Result<(), LogError> {
        let is_truncated = cache.truncate_from_end(offsets.end);
        cache.truncate_from_start(offsets.start);
        self.cache = Arc::new(cache);
        self.is_file_missing = source == EpochSource::Journal;
        if source == EpochSource::Records {
            self.save(files).await?;
        } else if is_truncated {
            // The truncation is durable before anything is appended.
            self.change(files, EpochChange::Truncated { end: offsets.end });
        }
        Ok(())
    }

    pub fn cache(&self) -> &Arc<EpochCache> {
        &self.cache
    }

    /// Returns whether all changes are known to be durable.
    pub fn is_flushed(&self) -> bool {
        self.flushes.is_empty()
    }

    /// Adds an epoch to the cache and records it. An epoch below the log's latest takes the log offline: its records
    /// and the metadata do not belong together.
    pub fn assign(&mut self, files: &LogFiles, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        let latest = self.cache.latest();
        if let Some(latest) = latest.filter(|latest| *latest > epoch) {
            let reason = format!(
                "leader epoch {epoch} is below {latest}, the epoch of its last records: the log belongs to another topic, \
                 or the cluster metadata is older than the log; restore the metadata, or remove the log's directory"
            );
            return Err(files.fault.set(crate::SyncError::new(reason)).into());
        }
        if latest != Some(epoch) && Arc::make_mut(&mut self.cache).assign(epoch, start) {
            self.change(files, EpochChange::Started { epoch, start });
        }
        Ok(())
    }

    /// Removes the epochs that start at `end` or later. Durable when it returns.
    pub async fn truncate_from_end(&mut self, files: &LogFiles, end: Offset) -> Result<(), LogError> {
        if Arc::make_mut(&mut self.cache).truncate_from_end(end) {
            self.change(files, EpochChange::Truncated { end });
            self.flush(files).await?;
        }
        Ok(())
    }

    /// Removes all epochs. Durable when it returns.
    pub async fn clear(&mut self, files: &LogFiles) -> Result<(), LogError> {
        self.cache = Arc::default();
        self.change(files, EpochChange::Truncated { end: Offset::ZERO });
        self.flush(files).await
    }

    /// Follows a new log start offset. Nothing is recorded, since recovery repeats this.
    pub fn truncate_from_start(&mut self, start: Offset) {
        Arc::make_mut(&mut self.cache).truncate_from_start(start);
    }

    /// Submits a change of the epochs to the journal.
    fn change(&mut self, files: &LogFiles, change: EpochChange) {
        if std::mem::take(&mut self.is_file_missing) {
            self.record(files, EpochChange::Truncated { end: Offset::ZERO });
        }
        self.record(files, change);
    }

    fn record(&mut self, files: &LogFiles, change: EpochChange) {
        self.unsaved_changes += 1;
        self.flushes.push(files.group_commit.change_epochs(files.key, change));
    }

    /// Waits until all changes of the epochs are durable.
    pub async fn flush(&mut self, files: &LogFiles) -> Result<(), LogError> {
        let mut is_recorded = true;
        if !self.flushes.is_empty() {
            files.group_commit.commit_now();
        }
        for flush in std::mem::take(&mut self.flushes) {
            is_recorded &= flush.await.map_err(|error| {
                files.fault.set(error.clone());
                LogError::from(error)
            })?;
        }

        let is_wanted =
            || files.group_commit.should_save_epochs() || norn_env::buggify!("epochs are saved early", 0.5);
        let is_save_due = self.unsaved_changes > CHANGES_MAX || (self.unsaved_changes > 0 && is_wanted());
        if is_recorded && !is_save_due { Ok(()) } else { Box::pin(self.save(files)).await }
    }

    /// Writes the checkpoint file, durably.
    pub async fn save(&mut self, files: &LogFiles) -> Result<(), LogError> {
        let text = self.cache.encode();
        debug_assert_eq!(
            EpochCache::decode(&text).as_ref(),
            Some(&*self.cache),
            "startup would read these epochs"
        );
        let saved = checkpoint_file::write(&files.disk, &files.dir, EPOCHS_FILE, &text).await;
        saved.map_err(|e| files.failed("write the epochs of", &files.dir, e))?;
        // If a crash loses this entry, startup applies the changes again to a file that has them, which changes nothing.
        drop(files.group_commit.change_epochs(files.key, EpochChange::Saved));
        self.unsaved_changes = 0;
        Ok(())
    }
}
