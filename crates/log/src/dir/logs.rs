//! Opens, closes, renames and removes the logs of a data directory.

use super::LogDir;
use super::error::DirError;
use super::group_commit::queue::Submission;
use super::log_state::{LogState, RecoveryPoint};
use crate::config::LogConfig;
use crate::durability::{LogKey, SyncError};
use crate::error::LogError;
use crate::log_id::{LogId, RenameReason};
use crate::partition::{self, LastShutdown, OpenLog, PartitionLog, Recovered, Visitor};
use crate::segment::LOG_SUFFIX;
use norn_env::budget::Permit;
use norn_env::sync::MutexGuard;
use norn_env::task;
use norn_protocol::types::Offset;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The state that a data directory has recorded for a log that an operator has moved to another directory.
#[derive(Clone, Copy, Debug)]
pub struct MovedLog {
    last_shutdown: LastShutdown,
    high_watermark: Offset,
}

impl LogDir {
    /// Opens a log, or creates it; see [`PartitionLog::open`]. Records below the flushed offset that the journal has
    /// recorded are not scanned. [`OpenLog::is_replicated`] explains the flag.
    pub async fn open_log(
        &self,
        id: LogId,
        config: LogConfig,
        is_replicated: bool,
        visit: Visitor<'_>,
    ) -> Result<(PartitionLog, Recovered), LogError> {
        self.require_name(&id).await?;
        let name: Arc<str> = id.dir_name().into();
        self.write_tails(&name).await?;
        let (key, first) = self.queue.register(name.clone());
        let known = if first {
            self.logs.get(&name).cloned().unwrap_or_default()
        } else {
            self.current_state(key).await?
        };
        if !first && self.report.new {
            norn_env::sometimes!("rare: log is reopened by the process that created its data directory");
        }
        let recorded = self.recorded(&name, &known, first);
        let written = match self.written.get(&name) {
            Some(written) if first => *written,
            _ => Offset::ZERO,
        };
        let moved = if known == LogState::default() { self.moved_here().get(&id).copied() } else { None };
        let MovedLog { last_shutdown, high_watermark } = moved.unwrap_or(recorded);

        let open = OpenLog {
            disk: self.disk().clone(),
            dir: name,
            id,
            key,
            config,
            group_commit: self.group_commit.clone(),
            creations: self.creations.clone(),
            removals: self.removals.clone(),
            format: self.format.clone(),
            last_shutdown,
            high_watermark,
            written,
            epochs: known.epochs,
            // The journal of the former directory may have had some of its epochs.
            is_journal_corrupt: self.is_journal_corrupt || moved.is_some(),
            is_replicated,
        };
        let opened = PartitionLog::open(open, visit).await;

        match &opened {
            Ok((log, _)) => {
                let end = log.end();
                let position = log.position_of(end);
                let point = RecoveryPoint { segment: position.segment, position: position.byte, end };
                self.queue.push(key, Submission::Opened(point));
            }
            // The caller opens it again once its topic is identified.
            Err(LogError::Unidentified { .. }) if first => self.queue.unregister_unopened(key),
            Err(_) => self.queue.unregister_unopenable(key),
        }
        // The caller would quarantine the directory.
        if let Err(LogError::OtherTopic { path, .. }) = &opened {
            self.require_listed(path).await?;
        }
        opened
    }

    /// Writes what an earlier opening of the log has left in memory.
    async fn write_tails(&self, name: &Arc<str>) -> Result<(), LogError> {
        self.tails
            .write_of(name, &self.files)
            .await
            .map_err(LogError::io("write the newest records of", &**name))
    }

    /// Returns the state in which the previous process left a log. `first` means that this process has not opened the log yet.
    fn recorded(&self, name: &str, state: &LogState, first: bool) -> MovedLog {
        let last_shutdown = if first && self.closed.contains(name) {
            LastShutdown::Clean(Some(state.flushed.end))
        } else {
            LastShutdown::Unclean { flushed: state.flushed.end }
        };
        MovedLog { last_shutdown, high_watermark: state.high_watermark() }
    }

    /// The highest offset that the previous process is known to have reached in the log with this name.
    pub fn recorded_end(&self, id: &LogId) -> Offset {
        let name = id.dir_name();
        let flushed = self.recovery_point(&name).unwrap_or_default().end;
        self.written.get(name.as_str()).map_or(flushed, |written| flushed.max(*written))
    }

    /// Forgets a log that an operator has moved to another directory, so that the next one of its name starts empty here. Returns
    /// what was recorded of it; `None` if that is nothing, or if the log is still here.
    pub async fn forget_moved(&self, id: &LogId) -> Result<Option<MovedLog>, LogError> {
        let name = id.dir_name();
        let Some(state) = self.logs.get(name.as_str()) else { return Ok(None) };
        if self.has_directory(id).await? {
            return Ok(None);
        }
        let is_unopened = true;
        let moved = self.recorded(&name, state, is_unopened);
        self.forget(name.into()).await?;
        Ok(Some(moved))
    }

    /// Imports the state that another data directory had recorded of a log that was moved here.
    pub fn take_over(&mut self, id: &LogId, moved: MovedLog) {
        self.moved_here().insert(id.clone(), moved);
    }

    fn moved_here(&self) -> MutexGuard<'_, BTreeMap<LogId, MovedLog>> {
        self.moved_here.lock()
    }

    /// Removes a log that is not open from the journal's state.
    async fn forget(&self, name: Arc<str>) -> Result<(), LogError> {
        let (key, _) = self.queue.register(name);
        self.forget_log(key).await?;
        self.queue.unregister(key);
        Ok(())
    }

    /// The current state of a log that this process has opened before.
    pub(super) async fn current_state(&self, log: LogKey) -> Result<LogState, LogError> {
        let (reply, response) = oneshot::channel();
        self.queue.push(log, Submission::Describe(reply));
        let response = task::wait(|| "group commit: the state of a log".to_owned(), response).await;
        response.map_err(|_| LogError::from(SyncError::ended()))
    }

    /// Waits for a permit to close a log, which bounds the number of concurrent closes.
    pub async fn permit_close(&self) -> Permit {
        self.closes.acquire(1).await
    }

    /// Closes a log: everything is durable, and the next startup need not scan it.
    pub async fn close_log(&self, log: PartitionLog) -> Result<Offset, LogError> {
        let key = log.key();
        let end = log.close().await?;
        self.queue.unregister(key);
        Ok(end)
    }

    /// Renames the directory of a closed log, durably, so that its topic's name is free. Returns the new name; `None`
    /// if there is no such directory.
    ///
    /// The rename is atomic: after a crash, startup finds either the log or a renamed directory that it knows how to handle.
    pub async fn rename_log(&self, id: &LogId, reason: RenameReason) -> Result<Option<String>, LogError> {
        let name = id.dir_name();
        let io = |operation| LogError::io(operation, name.as_str());
        if reason == RenameReason::Stray {
            self.write_tails(&name.as_str().into()).await?;
        }
        // The journal must forget the log before its directory is renamed, or startup would replay its ranges into the next log
        // of that name.
        self.forget(name.as_str().into()).await?;
        let disk = self.disk();
        if !self.has_directory(id).await? {
            return Ok(None);
        }
        let renamed = id.unused_dir_name(reason, norn_env::rand::uuid_bytes());
        disk.rename(&name, &renamed).await.map_err(io("rename"))?;
        if reason == RenameReason::Stray {
            self.strays.lock().insert(renamed.clone());
        }
        disk.sync_dir("").await.map_err(io("sync the parent of"))?;
        self.names.release(&name);
        Ok(Some(renamed))
    }

    /// The directories of deleted logs that still have to be removed.
    pub async fn deleted(&self) -> Result<Vec<String>, DirError> {
        let listed = self.disk().list("").await.map_err(self.files.error("listing", "."))?;
        let deleted = listed
            .into_iter()
            .filter(|e| e.is_dir && LogId::is_unused_dir_name(&e.name, RenameReason::Deleted));
        let deleted: Vec<String> = deleted.map(|entry| entry.name).collect();
        if let Some(first) = deleted.first() {
            // Another task may not have synced its rename yet. A partly removed log must not return under its former name.
            self.disk().sync_dir("").await.map_err(self.files.error("syncing the directory of", first))?;
        }
        Ok(deleted)
    }

    /// Removes a directory that [`LogDir::deleted`] lists. A crash may leave a part of it, under the same name.
    pub async fn remove_deleted(&self, name: &str) -> Result<(), LogError> {
        assert!(
            LogId::is_unused_dir_name(name, RenameReason::Deleted),
            "{name} is not a deleted log's directory"
        );
        self.disk().remove_dir(name).await.map_err(LogError::io("remove", name))
    }

    /// Removes a log without renaming it first, if [`LogDir::rename_log`] has failed. `partition.metadata` is removed last, so
    /// that what a crash leaves is not taken for another topic's log.
    pub async fn remove_in_place(&self, id: &LogId) -> Result<(), LogError> {
        self.require_name(id).await?;
        let name = id.dir_name();
        let io = |operation| LogError::io(operation, name.as_str());
        let disk = self.disk();
        let files = disk.list(&name).await.map_err(io("list"))?;
        for file in files.iter().filter(|file| file.name != partition::METADATA_FILE) {
            disk.remove(&format!("{name}/{}", file.name)).await.map_err(io("remove a file of"))?;
        }
        disk.sync_dir(&name).await.map_err(io("sync"))?;
        disk.remove_dir(&name).await.map_err(io("remove"))?;
        disk.sync_dir("").await.map_err(io("sync the parent of"))?;
        self.names.release(&name);
        Ok(())
    }

    /// Frees the name of a log that has [lost records](LogError::RecordsLost), so that it starts empty. Returns the name under which its
    /// remaining records are kept, if there are any.
    pub async fn discard_lost(&self, id: &LogId) -> Result<Option<String>, LogError> {
        self.moved_here().remove(id);
        self.discard_empty(id).await?;
        self.rename_log(id, RenameReason::Stray).await
    }

    /// Removes what a failed creation has left of a log. Returns false, and removes nothing, if the directory has
    /// records or belongs to another topic.
    pub async fn discard_empty(&self, id: &LogId) -> Result<bool, LogError> {
        let name = id.dir_name();
        let io = |operation| LogError::io(operation, name.as_str());
        let disk = self.disk();
        if !self.has_directory(id).await? {
            return Ok(true);
        }

        let other = partition::read_topic_id(disk, &name).await.map_err(io("read the metadata of"))?;
        let files = disk.list(&name).await.map_err(io("list"))?;
        let records = files.iter().any(|file| file.name.ends_with(LOG_SUFFIX) && file.len > 0);
        if records || other.is_some_and(|other| other != id.topic_id) {
            return Ok(false);
        }
        if let Some(renamed) = self.rename_log(id, RenameReason::Deleted).await? {
            self.remove_deleted(&renamed).await?;
        }
        Ok(true)
    }
}
