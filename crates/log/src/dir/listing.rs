//! Lists the logs of a data directory at the start, with those whose topic is unknown.

use norn_env::disk::{DirEntry, TEMPORARY_SUFFIX};
use norn_protocol::types::TopicId;

use super::LogDir;
use super::error::DirError;
use crate::error::LogError;
use crate::format_version::META_FILE;
use crate::log_id::{LogId, RenameReason};
use crate::partition;

/// The logs in a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FoundLogs {
    pub logs: Vec<LogId>,
    /// Logs without a valid `partition.metadata`, so that their topic is unknown: their id is [`TopicId::NONE`].
    pub unidentified: Vec<LogId>,
    /// Empty logs whose creation a crash interrupted. Their id is [`TopicId::NONE`] too.
    pub unfinished: Vec<LogId>,
}

impl LogDir {
    /// Lists the logs in the directory. Also removes the temporary file of an interrupted write of `meta.properties`.
    pub async fn logs(&self) -> Result<FoundLogs, DirError> {
        let dir = self.clone();
        let listing = async move {
            let entries = dir.disk().list("").await.map_err(dir.files.error("listing", "."))?;
            let found = dir.find_logs(&entries).await?;
            Ok::<_, DirError>((entries, found))
        };
        let listed = self.disk().run_together(listing).await;
        let (entries, found) = listed.map_err(self.files.error("listing", "."))??;

        let temporary = format!("{META_FILE}{TEMPORARY_SUFFIX}");
        if entries.iter().any(|entry| entry.name == temporary) {
            norn_env::sometimes!("rare: startup removes an unfinished meta.properties");
            let _excludes_writes = self.format.begin_write().await;
            // The file is harmless, so a failure must not prevent the startup.
            let _may_fail = self.files.remove(&temporary).await;
        }
        Ok(found)
    }

    async fn find_logs(&self, entries: &[DirEntry]) -> Result<FoundLogs, DirError> {
        let disk = self.disk();
        let mut found = FoundLogs::default();
        for entry in entries {
            if !entry.is_dir {
                continue;
            }
            if LogId::is_unused_dir_name(&entry.name, RenameReason::Stray) {
                self.strays.lock().insert(entry.name.clone());
            }
            let Some((topic, partition)) = LogId::parse_dir_name(&entry.name) else { continue };

            let log = |topic_id| LogId { topic: topic.into(), partition, topic_id };
            let topic_id = partition::read_topic_id(disk, &entry.name).await;
            match topic_id.map_err(self.files.error("reading", &entry.name))? {
                Some(topic_id) => found.logs.push(log(topic_id)),
                None => {
                    let files = disk.list(&entry.name).await;
                    let files = files.map_err(self.files.error("listing", &entry.name))?;
                    if !partition::is_unfinished(&files) {
                        found.unidentified.push(log(TopicId::NONE));
                    } else if partition::has_only_first_files(&files)
                        && !self.logs.contains_key(entry.name.as_str())
                    {
                        found.unfinished.push(log(TopicId::NONE));
                    }
                }
            }
        }
        Ok(found)
    }

    /// Returns whether the remains of a log's `partition.metadata` show that it belongs to this topic. The log's name and the
    /// journal cannot: an earlier topic may have had the same name, offsets and epochs.
    pub async fn shows_topic_id(&self, id: &LogId) -> Result<bool, LogError> {
        let name = id.dir_name();
        let shows = partition::shows_topic_id(self.disk(), &name, id.topic_id).await;
        shows.map_err(LogError::io("read the metadata of", name))
    }

    /// Writes the `partition.metadata` of a log that lacks it, durably.
    pub async fn identify(&self, id: &LogId) -> Result<(), LogError> {
        self.require_name(id).await?;
        let name = id.dir_name();
        let written = partition::write_topic_id(self.disk(), &name, id.topic_id).await;
        written.map_err(LogError::io("write the metadata of", name))
    }
}
