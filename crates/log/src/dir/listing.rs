//! Lists the logs of a data directory at the start, with those whose topic is unknown.

use norn_protocol::types::TopicId;

use super::error::DirError;
use super::LogDir;
use crate::error::LogError;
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
    /// Lists the logs in the directory.
    pub async fn logs(&self) -> Result<FoundLogs, DirError> {
        let dir = self.clone();
        let found = self.disk().run_together(async move { dir.find_logs().await }).await;
        found.map_err(self.files.error("listing", "."))?
    }

    async fn find_logs(&self) -> Result<FoundLogs, DirError> {
        let disk = self.disk();
        let mut found = FoundLogs::default();
        for entry in disk.list("").await.map_err(self.files.error("listing", "."))? {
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

    /// Writes the `partition.metadata` of a log that lacks it, durably.
    pub async fn identify(&self, id: &LogId) -> Result<(), LogError> {
        self.require_name(id).await?;
        let name = id.dir_name();
        let written = partition::write_topic_id(self.disk(), &name, id.topic_id).await;
        written.map_err(LogError::io("write the metadata of", name))
    }
}
