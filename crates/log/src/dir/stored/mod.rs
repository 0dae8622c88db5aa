//! Reads the logs of a data directory that no process has open, without changing anything. Each segment appears as startup would find
//! it after replaying the journal, so acknowledged records are visible even if a power loss dropped them from their segment file.

mod content;
mod log;
mod scan;

use std::collections::BTreeSet;
use std::sync::Arc;

use norn_env::disk::Disk;
use norn_protocol::types::Offset;

use super::error::DirError;
use super::files::Files;
use super::journal::JournalConfig;
use super::journal::replay;
use super::journal::replay_plan::ReplayPlan;
use super::meta_properties::{self, Meta};
use super::{clean_shutdown, epochs_lost};
use crate::format_version::META_FILE;
use crate::log_id::LogId;

pub use log::StoredLog;
pub use scan::ScanItem;

/// A data directory with what its last process has recorded.
pub struct StoredDir {
    files: Files,
    plan: ReplayPlan,
    /// Whether the recorded leader epochs are complete.
    has_epochs: bool,
    pub meta: Meta,
    /// Whether the last process shut down cleanly, so that the journal has nothing to replay.
    pub is_clean: bool,
    /// The journal's corrupt or missing frames: file and position.
    pub corrupt_journal: Vec<(String, u64)>,
    /// The directory names of the logs, by topic and partition.
    pub logs: Vec<String>,
}

impl StoredDir {
    /// Reads the identity and the journal of the directory. `None` if it is no data directory.
    pub async fn read(disk: Disk) -> Result<Option<StoredDir>, DirError> {
        let files = Files { disk };
        let Some(text) = files.read(META_FILE).await? else { return Ok(None) };
        // Any node's directory will do. `load` reports a file that does not parse.
        let node_id = Meta::parse(&String::from_utf8_lossy(&text)).map_or(-1, |meta| meta.node_id);
        let Some(meta) = meta_properties::load(&files, node_id, None).await? else { return Ok(None) };
        let marker = clean_shutdown::read(&files).await?;
        let is_clean = marker.is_some();
        let (plan, corrupt_journal) = match marker {
            Some(marker) => {
                let logs = marker.closed.into_iter().chain(marker.unopened).collect();
                (ReplayPlan { logs, ..ReplayPlan::default() }, Vec::new())
            }
            None => {
                let (plan, report) = replay::read_plan(&files, JournalConfig::default()).await?;
                (plan, report.corrupt)
            }
        };
        let listed = files.disk.list("").await.map_err(files.error("listing", "."))?;
        let has_epochs =
            corrupt_journal.is_empty() && !listed.iter().any(|entry| entry.name == epochs_lost::FILE);

        let mut logs: Vec<String> = Vec::new();
        for entry in listed {
            if entry.is_dir && LogId::parse_dir_name(&entry.name).is_some() {
                logs.push(entry.name);
            }
        }
        logs.sort_by(|a, b| LogId::parse_dir_name(a).cmp(&LogId::parse_dir_name(b)));
        Ok(Some(StoredDir { files, plan, has_epochs, meta, is_clean, corrupt_journal, logs }))
    }

    /// The logs that have had durable records here and whose directories are gone, with their flushed offsets.
    pub fn missing_logs(&self) -> Vec<(Arc<str>, Offset)> {
        let present: BTreeSet<_> = self.logs.iter().map(String::as_str).collect();
        let recorded = self.plan.logs.iter().map(|(name, state)| (name.clone(), state.flushed.end));
        recorded.filter(|(name, end)| *end > Offset::ZERO && !present.contains(&**name)).collect()
    }

    /// Reads the small files of the log with this directory name.
    pub async fn log(&self, name: &str) -> Result<StoredLog<'_>, DirError> {
        let read = StoredLog::read(&self.files, &self.plan, name, self.has_epochs).await;
        read.map_err(self.files.error("reading", name))
    }
}
