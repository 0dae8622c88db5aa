//! Migrates the data directories of version 0.1 (format 1) when a broker starts, before any of them is opened.
//!
//! All directories are read before the first is changed, and all are staged before the first is committed; [`OlderDir`] has
//! these steps. Only the metadata depends on several directories. A directory whose disk is absent now can therefore be
//! migrated when it returns.

mod metadata_log;
mod old_files;

use std::collections::BTreeMap;

use norn_config::Config;
use norn_core::{
    format1::{self, Node},
    metadata::Record,
};
use norn_env::{clock, disk::Disk};
use norn_log::{
    LogId,
    dir::{MIGRATED_VERSION, Meta, OlderDir, OlderLogs},
    partition::read_topic_id,
};
use norn_node::error::{BrokerError, MigrationError};
use norn_protocol::types::{NodeId, PartitionIndex, TopicId};
use tracing::info;
use uuid::Uuid;

/// One of `log.dirs` that has been used before.
pub(crate) struct UsedDir {
    /// Whether this is the first of `log.dirs`, which has the metadata log.
    pub is_first: bool,
    pub disk: Disk,
    pub meta: Meta,
}

impl UsedDir {
    pub fn needs_migration(&self) -> bool {
        self.meta.format_version == MIGRATED_VERSION
    }
}

/// The data to stage in one directory.
struct Plan {
    logs: OlderLogs,
    /// The records of its new metadata log, if it has one.
    metadata: Option<Vec<Record>>,
}

/// Migrates those of the directories that have format 1, or continues their migration.
pub(crate) async fn migrate(config: &Config, used: &[UsedDir]) -> Result<(), BrokerError> {
    let began = clock::now();
    if !used.iter().any(|dir| dir.is_first) {
        let dir = config.storage.log_dirs.first().map(|path| path.display().to_string()).unwrap_or_default();
        return Err(MigrationError::MetadataMissing { dir }.into());
    }

    let mut dirs: Vec<(OlderDir, bool)> = vec![];
    for dir in used {
        if dir.needs_migration() {
            dirs.extend(OlderDir::lock(dir.disk.clone(), config.node_id).await?.zip(Some(dir.is_first)));
        }
    }

    let mut plans = vec![];
    for (dir, is_first) in &dirs {
        info!("{}: migrating the data directory from format 1", dir.disk().root().display());
        if !dir.is_committed() {
            plans.push((dir, plan(dir, *is_first, used).await?));
        }
    }
    for (dir, plan) in plans {
        if let Err(error) = stage(dir, plan).await {
            // This frees space on a full disk. If it fails, the next startup removes the staged files.
            let _may_fail = dir.unstage().await;
            return Err(error.into());
        }
    }
    for (dir, _) in &mut dirs {
        let committed = dir.commit().await;
        committed.map_err(|error| MigrationError::stopped(dir.disk(), error))?;
    }
    for (dir, _) in dirs {
        let disk = dir.disk().clone();
        let finished = dir.finish(|bytes| format1::producer_snapshot(bytes).ok()).await;
        finished.map_err(|error| MigrationError::stopped(&disk, error))?;
        info!("{}: migrated the data directory in {:?}", disk.root().display(), clock::now() - began);
    }
    Ok(())
}

/// Reads what the directory has to stage.
async fn plan(dir: &OlderDir, is_first: bool, used: &[UsedDir]) -> Result<Plan, MigrationError> {
    let disk = dir.disk();
    let meta = dir.meta();
    let logs = old_files::read_logs(disk).await?;
    if !is_first {
        return Ok(Plan { logs, metadata: None });
    }

    let metadata = old_files::read_metadata(disk, matches!(logs, OlderLogs::Closed { .. })).await?;
    let found = find_logs(used).await?;
    let dir = disk.root().display().to_string();
    let Some(cluster_id) = meta.cluster_id.as_deref() else {
        return Err(MigrationError::corrupt(disk, "meta.properties", "cluster.id is missing"));
    };
    match metadata.cluster_id() {
        // With empty metadata, the topics of all logs would seem deleted.
        None if !found.is_empty() => return Err(MigrationError::MetadataMissing { dir }),
        Some(other) if other != cluster_id => {
            return Err(MigrationError::OtherCluster {
                dir,
                found: other.into(),
                expected: cluster_id.into(),
            });
        }
        _ => {}
    }

    let directories: Vec<_> = used.iter().map(|dir| dir.meta.directory_id).collect();
    let node = Node { id: NodeId(meta.node_id), cluster_id, directories: &directories };
    let directory_of = |topic: &str, topic_id: TopicId, index: PartitionIndex| {
        let log = |topic_id| LogId { topic: topic.into(), partition: index.0, topic_id };
        found.get(&log(topic_id)).or_else(|| found.get(&log(TopicId::NONE))).copied()
    };
    Ok(Plan { logs, metadata: Some(metadata.records(&node, directory_of)) })
}

/// Returns the id of the data directory of each log. A log without a valid `partition.metadata` has the id [`TopicId::NONE`].
/// If a log exists in two directories, format 1 used the copy in the later one.
async fn find_logs(used: &[UsedDir]) -> Result<BTreeMap<LogId, Uuid>, MigrationError> {
    let mut found = BTreeMap::new();
    for UsedDir { disk, meta, .. } in used {
        for entry in old_files::list(disk, "").await? {
            if !entry.is_dir {
                continue;
            }
            let Some((topic, partition)) = LogId::parse_dir_name(&entry.name) else {
                continue;
            };
            let topic_id = read_topic_id(disk, &entry.name).await.map_err(|error| {
                MigrationError::stopped(disk, format!("reading {} failed: {error}", entry.name))
            })?;
            let log = LogId { topic: topic.into(), partition, topic_id: topic_id.unwrap_or(TopicId::NONE) };
            found.insert(log, meta.directory_id);
        }
    }
    Ok(found)
}

async fn stage(dir: &OlderDir, plan: Plan) -> Result<(), MigrationError> {
    let stopped = |error| MigrationError::stopped(dir.disk(), error);
    // Version 0.1 may have run since an earlier attempt.
    dir.unstage().await.map_err(stopped)?;
    dir.stage_logs(plan.logs).await.map_err(stopped)?;
    match plan.metadata {
        Some(records) => metadata_log::stage(dir, &records).await,
        None => Ok(()),
    }
}
