//! The logs that a starting broker finds in its data directories.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::metadata::Image;
use norn_log::{
    LogId,
    dir::{FoundLogs, LogDir},
};
use norn_node::controller::DeletedTopics;
use norn_protocol::types::NodeId;
use tokio::sync::watch;
use tracing::warn;

use crate::partition::identify_logs;

/// All logs on disk, each with the index of its data directory.
pub struct LogsOnDisk {
    pub identified: BTreeMap<LogId, usize>,
    /// Logs whose topic is unknown: their `partition.metadata` is missing or corrupt, and no partition lacks its log.
    pub unidentified: Vec<(LogId, usize)>,
    /// Logs that the broker does not use, because another data directory has a log of the same partition.
    pub duplicates: Vec<(LogId, usize)>,
    /// The topics of identified logs whose deletion is certain.
    pub deleted_topics: DeletedTopics,
}

/// Whether this node had a metadata log before. A new, empty log must not replace it, since all topics would seem deleted.
///
/// If other voters have the metadata too, only the first directory counts. After its disk was replaced, the node follows the
/// others as a learner.
pub fn had_metadata(dirs: &[LogDir], logs: &[FoundLogs], is_only_voter: bool) -> bool {
    let was_used = |dir: &LogDir| dir.meta().had_metadata_log || dir.meta().cluster_id.is_some();
    let has_data = dirs.iter().any(was_used)
        || logs.iter().any(|found| !found.logs.is_empty() || !found.unidentified.is_empty());
    let had_log = dirs.first().is_some_and(|dir| dir.meta().had_metadata_log);
    let is_renewed = dirs.first().is_some_and(|dir| dir.meta().metadata_log_id.is_some());
    if has_data && !had_log && !is_renewed && !is_only_voter {
        warn!(
            "the first data directory never had a metadata log, but other data directories have data: this \
             node copies the metadata from other nodes. If the original disk still exists, stop this \
             broker, mount it, and start again"
        );
    }
    had_log || (has_data && is_only_voter)
}

/// Identifies the logs in all directories.
pub async fn find_logs(
    dirs: &mut [LogDir],
    logs: Vec<FoundLogs>,
    image: &watch::Receiver<Arc<Image>>,
    node: NodeId,
) -> LogsOnDisk {
    let mut identified = BTreeMap::new();
    let mut unidentified = vec![];
    let mut unfinished = vec![];
    let mut duplicates = vec![];
    for (index, logs) in logs.into_iter().enumerate() {
        unidentified.extend(logs.unidentified.into_iter().map(|log| (log, index)));
        unfinished.extend(logs.unfinished.into_iter().map(|log| (log, index)));
        for log in logs.logs {
            let Some(other) = identified.insert(log.clone(), index) else { continue };
            // If a replica was copied again while its disk was absent, the older log on that disk must not replace the new one.
            let is_other_assigned = is_assigned(&image.borrow(), node, &log, dirs, other);
            let used = if is_other_assigned { other } else { index };
            let unused = if is_other_assigned { index } else { other };
            identified.insert(log.clone(), used);
            // Both logs stay in place if the choice was a guess, or if the used one may be a link to the other.
            let is_certain = is_assigned(&image.borrow(), node, &log, dirs, used);
            if is_certain && matches!(dirs[used].disk().is_link(&log.to_string()).await, Ok(false)) {
                duplicates.push((log.clone(), unused));
            }
            let used = dirs[used].disk().root().display();
            let unused = dirs[unused].disk().root().display();
            warn!(
                "two data directories contain a log of {log}: the broker uses {used}/{log}, not {unused}/{log}"
            );
        }
    }

    let image = image.borrow().clone();
    let unidentified = identify_logs(&image, node, &mut identified, unidentified);
    discard_unfinished(dirs, unfinished).await;
    pass_on_states(dirs, &identified).await;
    LogsOnDisk { identified, unidentified, duplicates, deleted_topics: DeletedTopics::default() }
}

/// Removes the leftovers of interrupted log creations. Either the topic has been deleted since, or its log is created again.
async fn discard_unfinished(dirs: &[LogDir], unfinished: Vec<(LogId, usize)>) {
    for (log, dir) in unfinished {
        norn_env::sometimes!("interrupted creation of a log discarded");
        if let Err(cause) = dirs[dir].discard_empty(&log).await {
            warn!(
                "{}/{log}, an empty log whose creation was interrupted, could not be removed: {cause}",
                dirs[dir].disk().root().display()
            );
        }
    }
}

/// Transfers the recorded state of each log that an operator has moved, from its former data directory to its new one. Without
/// its flushed offset, recovery would truncate the log at its first corrupt record.
async fn pass_on_states(dirs: &mut [LogDir], logs: &BTreeMap<LogId, usize>) {
    if dirs.len() == 1 {
        return;
    }
    for (log, dir) in logs {
        for former in (0..dirs.len()).filter(|former| former != dir) {
            match dirs[former].forget_moved(log).await {
                Ok(Some(moved)) => dirs[*dir].take_over(log, moved),
                Ok(None) => {}
                Err(error) => {
                    warn!(
                        "{} still lists {log}, which was moved: {error}",
                        dirs[former].disk().root().display()
                    );
                }
            }
        }
    }
}

/// Whether the image names this data directory for the node's replica.
fn is_assigned(image: &Image, node: NodeId, log: &LogId, dirs: &[LogDir], index: usize) -> bool {
    let partition = image.partition(log.partition_id());
    partition.and_then(|partition| partition.directory_on(node)) == Some(dirs[index].meta().directory_id)
}
