//! Reads the data directories of a stopped node into its report.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use norn_config::Config;
use norn_core::{
    metadata::Image,
    recovery::{FoundLog, LogEnd, MetadataCopy, Report},
};
use norn_env::disk::Disk;
use norn_log::{
    LogConfig, LogError, LogId, Visit,
    dir::{self, DirError, LogDir, METADATA_DIR},
};
use norn_node::controller::{StoredMetadata, StoredMetadataError};
use norn_partition::data_dirs::{self, OpenDirs};
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex};
use norn_quorum::{
    Members,
    recovery::{self, Lineage},
};
use tokio::sync::watch;

use super::error::RecoveryError;

/// The maximum number of logs that are open at a time.
const OPEN_LOGS_MAX: usize = 32;

/// A node's report, together with the data that only this node needs.
pub(super) struct Inventory {
    pub report: Report,
    /// The members in the node's metadata log.
    pub members: Option<Members>,
    pub dirs_of_logs: BTreeMap<LogId, usize>,
}

/// Opens the data directories, and reads them. The caller closes those in `open`, also after an error.
pub(super) async fn take_inventory(config: &Config, open: &mut OpenDirs) -> Result<Inventory, RecoveryError> {
    let node = NodeId(config.node_id);
    let cluster_id = cluster_id(config).await?;
    let mut fitted = config.clone();
    data_dirs::fit_defaults(&mut fitted).await;
    data_dirs::open_all(&fitted, open).await?;
    let mut problems: Vec<_> = open.unavailable.iter().map(|(_, reason)| reason.clone()).collect();

    let disk = open.dirs[0].disk().clone();
    let log_id = open.dirs[0].meta().quorum_id();
    let (metadata, members) = match read_metadata(&disk).await {
        Ok(found) => found.unzip(),
        Err(StoredMetadataError::Log(error)) if error.is_loss() => {
            problems.push(error.without_remedy());
            (None, None)
        }
        Err(error) => return Err(RecoveryError::Metadata(error)),
    };

    let image = metadata.as_ref().map(|copy| copy.state.image().clone());
    let image = Arc::new(image.unwrap_or_default());
    let ids = data_dirs::ids(&open.dirs);
    if image.broker(node).is_some_and(|own| own.directories.iter().any(|id| !ids.contains(id))) {
        problems.push("a data directory that it had is missing: check log.dirs and the mounts".to_owned());
    }

    let found = std::mem::take(&mut open.logs);
    let images = watch::channel(image.clone()).1;
    let dirs_of_logs = data_dirs::find_logs(&mut open.dirs, found, &images, node).await.identified;
    let logs = read_logs(&open.dirs, &dirs_of_logs, &image, &mut problems).await;
    let prepared_for = Lineage::recovery_of(log_id);
    let heard_of = recovery::heard_of(&disk).await;
    let report = Report { node, cluster_id, log_id, prepared_for, heard_of, problems, logs, metadata };
    Ok(Inventory { report, members, dirs_of_logs })
}

/// Returns the cluster id of the data directories without opening them, because opening would format any that are empty.
async fn cluster_id(config: &Config) -> Result<String, RecoveryError> {
    let paths = &config.storage.log_dirs;
    for path in paths {
        let Ok(disk) = Disk::open(path) else { continue };
        match dir::check(&disk, config.node_id, None).await.map(|meta| meta?.cluster_id) {
            Ok(Some(cluster_id)) => return Ok(cluster_id),
            Ok(None) | Err(DirError::Disk { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let dirs: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
    Err(RecoveryError::NoData { dirs: dirs.join(",") })
}

/// Reads the metadata log. Returns `None` if there is no log, or only the bootstrap snapshot with which a learner begins.
async fn read_metadata(disk: &Disk) -> Result<Option<(MetadataCopy, Members)>, StoredMetadataError> {
    recovery::finish_installation(disk, METADATA_DIR).await?;
    let Some(stored) = StoredMetadata::read(disk).await? else { return Ok(None) };
    let state = stored.state(stored.last())?;
    let members = stored.members().clone();
    if state.image().cluster_id().is_none() {
        return Ok(None);
    }

    let voters = members.voters().filter_map(|raft_id| members.get(raft_id));
    let copy = MetadataCopy {
        recovery: members.recovery(),
        initial_voters: members
            .initial_voters()
            .iter()
            .map(|(node, id)| (NodeId(*node as i32), *id))
            .collect(),
        voters: voters.map(|voter| (NodeId(voter.node as i32), voter.directory)).collect(),
        last_term: stored.last_term(),
        last_index: stored.last(),
        state,
    };
    Ok(Some((copy, members)))
}

async fn read_logs(
    dirs: &[LogDir],
    dirs_of_logs: &BTreeMap<LogId, usize>,
    image: &Image,
    problems: &mut Vec<String>,
) -> Vec<FoundLog> {
    let all: Vec<_> = dirs_of_logs.iter().collect();
    let mut logs = vec![];
    for chunk in all.chunks(OPEN_LOGS_MAX) {
        let reads: Vec<_> = chunk.iter().map(|(log, dir)| read_end(&dirs[**dir], log, image)).collect();
        let ends = join_all(reads).await;
        for ((log, _), end) in chunk.iter().zip(ends) {
            if let Err(error) = &end {
                problems.push(format!("{log} cannot be opened: {error}"));
            }
            let topic = log.topic.clone();
            let partition = PartitionIndex(log.partition);
            logs.push(FoundLog { topic_id: log.topic_id, topic, partition, end: end.ok() });
        }
    }
    logs
}

async fn read_end(dir: &LogDir, id: &LogId, image: &Image) -> Result<LogEnd, LogError> {
    let partition = image.partition(id.partition_id());
    let is_replicated = partition.is_none_or(|partition| partition.replicas.len() > 1);
    let mut ignore = |_: Visit<'_>| {};
    let (log, recovered) = dir.open_log(id.clone(), LogConfig::default(), is_replicated, &mut ignore).await?;

    let has_records = log.start() < log.end();
    let last = if has_records { log.epochs().iter().rfind(|epoch| epoch.start < log.end()) } else { None };
    let epoch = last.map_or(LeaderEpoch::NONE, |last| last.epoch);
    let offset = dir.close_log(log).await?;
    Ok(LogEnd { epoch, offset, is_intact: recovered.corrupt.is_empty() })
}
