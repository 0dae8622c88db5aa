//! Deletes the logs of deleted topics, and of replicas that have left. Each is first renamed to
//! `<topic>-<partition>.<uuid>-delete`, so that a new log can reuse the name at once. Then its files are removed, one log at a
//! time per disk, so that logs in use wait less for the disk.

use std::io::ErrorKind;

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use norn_env::budget::Budget;
use norn_log::{LogError, LogId, RenameReason, dir::LogDir};
use tracing::{info, warn};

/// A deleted log whose name is free again: its id, its data directory, and its new name if files remain to be removed.
pub(super) type RenamedLog = (LogId, usize, Option<String>);

/// The deletions in all data directories.
pub(super) struct Deletions {
    /// One for each data directory.
    deleters: Vec<LogDeleter>,
    /// The renames in progress. A shutdown waits for them, because the next startup could not distinguish their logs from
    /// strays.
    renaming: FuturesUnordered<BoxFuture<'static, RenamedLog>>,
}

impl Deletions {
    pub fn new(dirs: &[LogDir]) -> Self {
        let deleters = dirs.iter().cloned().map(LogDeleter::new).collect();
        Deletions { deleters, renaming: FuturesUnordered::new() }
    }

    /// Begins to rename a closed log; see [`LogDeleter::free_name`].
    pub fn begin(&mut self, log: LogId, dir: usize, was_created: bool) {
        let deleter = self.deleters[dir].clone();
        let rename = async move {
            let renamed = deleter.free_name(&log, was_created).await;
            (log, dir, renamed)
        };
        self.renaming.push(rename.boxed());
    }

    pub fn renaming_count(&self) -> usize {
        self.renaming.len()
    }

    pub async fn next_renamed(&mut self) -> Option<RenamedLog> {
        self.renaming.next().await
    }

    pub fn removal(&self, dir: usize, name: String) -> BoxFuture<'static, ()> {
        let deleter = self.deleters[dir].clone();
        async move { deleter.remove_files(&name).await }.boxed()
    }

    /// Returns, for each data directory, a future for the removals that the previous process did not finish.
    pub fn leftovers(&self) -> impl Iterator<Item = BoxFuture<'static, ()>> + use<> {
        let remove = |deleter: LogDeleter| async move { deleter.remove_leftovers().await }.boxed();
        self.deleters.clone().into_iter().map(remove)
    }
}

/// Deletes logs in one data directory.
#[derive(Clone)]
struct LogDeleter {
    dir: LogDir,
    /// Permits one removal of files at a time.
    removal: Budget,
}

impl LogDeleter {
    fn new(dir: LogDir) -> Self {
        LogDeleter { dir, removal: Budget::of_pending_work("the removal of other logs", 1) }
    }

    /// Renames a closed log. Returns the new name, or `None` if no files are left to remove.
    ///
    /// `was_created` is false if opening a new log failed. Then the directory of that name may contain another topic's
    /// records, and is removed only if it is empty.
    async fn free_name(&self, log: &LogId, was_created: bool) -> Option<String> {
        let root = self.dir.disk().root().display();
        if !was_created {
            if let Err(cause) = self.dir.discard_empty(log).await {
                warn!("{root}/{log}, the empty log of a deleted topic, could not be removed: {cause}");
            }
            return None;
        }
        match self.dir.rename_log(log, RenameReason::Deleted).await {
            Ok(name) => name,
            // A rename needs disk space, a removal does not. The journal no longer contains the log.
            Err(cause @ LogError::Io { .. }) => {
                let _permit = self.removal.acquire(1).await;
                if let Err(then) = self.dir.remove_in_place(log).await {
                    warn!(
                        "{root}/{log}, the log of a deleted topic, could not be renamed or removed: {cause}; {then}"
                    );
                }
                None
            }
            Err(cause) => {
                warn!("{root}/{log}, the log of a deleted topic, could not be renamed: {cause}");
                None
            }
        }
    }

    /// Removes the files of a renamed log.
    async fn remove_files(&self, name: &str) {
        let _permit = self.removal.acquire(1).await;
        // At startup, the leftovers may include a log that this process has just renamed, and whose files are already gone.
        let is_gone = |cause: &LogError| matches!(cause, LogError::Io { source, .. } if source.kind() == ErrorKind::NotFound);
        let Err(cause) = self.dir.remove_deleted(name).await else { return };
        if !is_gone(&cause) {
            let root = self.dir.disk().root().display();
            warn!(
                "{root}/{name}, the log of a deleted topic, could not be removed; the next startup will \
                 retry: {cause}"
            );
        }
    }

    /// Removes the renamed logs that the previous process did not remove.
    async fn remove_leftovers(&self) {
        match self.dir.deleted().await {
            Ok(deleted) => {
                for name in deleted {
                    info!("removing {}/{name}, the log of a deleted topic", self.dir.disk().root().display());
                    self.remove_files(&name).await;
                }
            }
            Err(cause) => {
                warn!(
                    "logs of deleted topics could not be listed; the next startup tries to remove them: \
                     {cause}"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use futures::FutureExt;
    use norn_env::{
        disk::{Disk, Open},
        task::Handle,
        testing::run,
    };
    use norn_log::dir::{DirConfig, DirExit, JournalConfig};
    use norn_protocol::types::TopicId;

    use super::*;

    fn log(partition: i32) -> LogId {
        LogId { topic: "orders".into(), partition, topic_id: TopicId::NONE }
    }

    async fn open(root: &Path) -> (LogDir, Handle<DirExit>) {
        let journal = JournalConfig { files: 3, file_bytes: 64 << 10 };
        let config = DirConfig { node_id: 1, cluster_id: None, journal };
        LogDir::open(Disk::open(root).unwrap(), config).await.unwrap()
    }

    async fn left(dir: &LogDir) -> usize {
        let listed = dir.disk().list("").await.unwrap();
        listed.iter().filter(|entry| entry.name.starts_with("orders")).count()
    }

    #[test]
    fn names_are_free_at_once_and_files_are_removed_one_log_at_a_time() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let (dir, _task) = open(root.path()).await;
            let deleter = LogDeleter::new(dir.clone());
            let mut renamed = vec![];
            for n in 0..3 {
                dir.disk().create_dir_all(&log(n).dir_name()).await.unwrap();
                renamed.push(deleter.free_name(&log(n), true).await.unwrap());
                assert!(!dir.disk().exists(&log(n).dir_name()).await.unwrap());
            }

            let permit = deleter.removal.acquire(1).await;
            let mut removals = renamed.iter().map(|name| deleter.remove_files(name).boxed());
            let mut first = removals.next().unwrap();
            assert!(futures::poll!(&mut first).is_pending());
            let mut second = removals.next().unwrap();
            drop(permit);

            // Permits are fair: the second removal waits for the first.
            assert!(futures::poll!(&mut second).is_pending());
            assert_eq!(left(&dir).await, 3);
            first.await;
            assert_eq!(left(&dir).await, 2);
            second.await;
            removals.next().unwrap().await;
            assert_eq!(left(&dir).await, 0);
        });
    }

    #[test]
    fn after_a_failed_creation_only_an_empty_directory_is_removed() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let (dir, _task) = open(root.path()).await;
            let deleter = LogDeleter::new(dir.clone());
            dir.disk().create_dir_all("orders-0").await.unwrap();
            let segment = "orders-0/00000000000000000000.log";
            let file = dir.disk().open_file(segment, Open::Create).await.unwrap();
            file.write_at(0, vec!["records".into()]).await.unwrap();
            assert_eq!(deleter.free_name(&log(0), false).await, None);
            assert!(dir.disk().exists(segment).await.unwrap());
            file.truncate(0).await.unwrap();
            assert_eq!(deleter.free_name(&log(0), false).await, None);
            assert_eq!(left(&dir).await, 0);
        });
    }
}
