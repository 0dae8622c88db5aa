//! Records changes of a log's leader epochs.
//!
//! A new epoch is an entry in the disk's next group commit, not a replaced file, so that a broker takes over thousands of
//! leaderships quickly. Records of the epoch are written once that entry is durable. The checkpoint file is written after
//! many changes, and where there is no journal.

use std::sync::Arc;

use norn_protocol::types::{LeaderEpoch, Offset};

use super::{PartitionLog, EPOCHS_FILE};
use crate::checkpoint_file;
use crate::epoch_changes::EpochChange;
use crate::error::LogError;

/// Changes that the journal repeats at the beginning of each of its files. After more, the log writes its checkpoint file.
const CHANGES_MAX: usize = 32;

impl PartitionLog {
    /// Starts `epoch` at `start`, as this replica becomes its leader. Durable with one of the next group commits,
    /// which the first record of the epoch waits for.
    pub async fn assign_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        self.begin_operation()?;
        self.add_epoch(epoch, start)?;
        self.in_operation = false;
        Ok(())
    }

    /// Adds an epoch to the cache and records it. An epoch below the log's latest takes the log offline: its records
    /// and the metadata do not belong together.
    pub(super) fn add_epoch(&mut self, epoch: LeaderEpoch, start: Offset) -> Result<(), LogError> {
        let latest = self.epochs.latest();
        if let Some(latest) = latest.filter(|latest| *latest > epoch) {
            let reason = format!(
                "leader epoch {epoch} is below {latest}, the epoch of its last records: the log belongs to another topic, \
                 or the cluster metadata is older than the log; restore the metadata, or remove the log's directory"
            );
            return Err(LogError::Offline { reason: self.shared.fail(&reason) });
        }
        if latest != Some(epoch) && Arc::make_mut(&mut self.epochs).assign(epoch, start) {
            self.change_epochs(EpochChange::Started { epoch, start });
        }
        Ok(())
    }

    /// Submits a change of the epochs to the journal.
    pub(super) fn change_epochs(&mut self, change: EpochChange) {
        if std::mem::take(&mut self.epochs_file_missing) {
            self.record(EpochChange::Truncated { end: Offset::ZERO });
        }
        self.record(change);
    }

    fn record(&mut self, change: EpochChange) {
        self.epoch_changes += 1;
        self.epoch_tickets.push(self.group_commit.change_epochs(self.key, change));
    }

    /// Waits until all changes of the epochs are durable.
    pub(super) async fn flush_epochs(&mut self) -> Result<(), LogError> {
        let mut is_recorded = true;
        if !self.epoch_tickets.is_empty() {
            self.group_commit.commit_now();
        }
        for ticket in std::mem::take(&mut self.epoch_tickets) {
            is_recorded &= ticket.await.map_err(|error| {
                self.shared.fail(&error.reason);
                LogError::from(error)
            })?;
        }
        let is_wanted =
            || self.group_commit.should_save_epochs() || norn_env::buggify!("epochs are saved early", 0.5);
        let is_save_due = self.epoch_changes > CHANGES_MAX || (self.epoch_changes > 0 && is_wanted());
        match is_recorded && !is_save_due {
            true => Ok(()),
            false => self.save_epochs().await,
        }
    }

    pub(super) async fn save_epochs(&mut self) -> Result<(), LogError> {
        let saved = checkpoint_file::write(&self.disk, &self.dir, EPOCHS_FILE, &self.epochs.encode()).await;
        saved.map_err(|e| self.failed("write the epochs of", &self.dir, e))?;
        // If a crash loses this entry, a start applies the changes again to a file that has them, which changes
        // nothing.
        drop(self.group_commit.change_epochs(self.key, EpochChange::Saved));
        self.epoch_changes = 0;
        Ok(())
    }
}
