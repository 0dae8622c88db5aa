//! Handles logs on disk that do not match the metadata image. *Strays*, whose topics are not in the image, are quarantined.

use std::collections::BTreeMap;

use norn_core::metadata::Image;
use norn_log::{LogId, RenameReason, dir::LogDir};
use norn_protocol::types::{NodeId, TopicId};
use tracing::warn;

use super::assigned_to;

/// The logs of unknown topics, each with its data directory.
pub(super) fn strays(image: &Image, on_disk: &BTreeMap<LogId, usize>) -> Vec<(LogId, usize)> {
    let is_unknown = |log: &LogId| image.topic(log.topic_id).is_none();
    on_disk.iter().filter(|(log, _)| is_unknown(log)).map(|(log, dir)| (log.clone(), *dir)).collect()
}

/// The logs of known topics that the image does not assign to this node, each with its data directory.
pub(super) fn unassigned(
    image: &Image,
    node: NodeId,
    on_disk: &BTreeMap<LogId, usize>,
) -> Vec<(LogId, usize)> {
    let is_unassigned = |log: &LogId| {
        image.topic(log.topic_id).is_some() && assigned_to(image, log.partition_id(), node).is_none()
    };
    on_disk.iter().filter(|(log, _)| is_unassigned(log)).map(|(log, dir)| (log.clone(), *dir)).collect()
}

/// Keeps an unassigned log as a stray. A recovery from a lost majority may have lost the reassignment that brought the only
/// copy here.
pub(super) async fn quarantine_unassigned(dir: &LogDir, log: &LogId) {
    let explanation = "which the metadata does not assign to this node. The metadata was recovered from a lost majority, \
         and may lack a reassignment";
    rename_stray(dir, log, explanation, "which is not assigned to this node").await;
}

/// Keeps a partition's second log as a stray. Under its own name, it would take space unnoticed, and a later startup could
/// mistake it for the replica once the first log is gone.
pub(super) async fn quarantine_duplicate(dir: &LogDir, log: &LogId) {
    norn_env::sometimes!("rare: second log of a partition becomes a stray");
    let explanation = "whose replica uses a log in another data directory";
    rename_stray(dir, log, explanation, explanation).await;
}

/// Matches logs without a valid `partition.metadata` by their names. If the log of a partition of this node is missing, an
/// unidentified log with the same name may be that log. It is added to `on_disk`, and verified when it is opened. Returns the
/// others.
pub(crate) fn identify_logs(
    image: &Image,
    node: NodeId,
    on_disk: &mut BTreeMap<LogId, usize>,
    unidentified: Vec<(LogId, usize)>,
) -> Vec<(LogId, usize)> {
    let missing = missing_logs(image, node, on_disk).into_iter();
    let mut missing: BTreeMap<String, LogId> = missing.map(|log| (log.dir_name(), log)).collect();
    let mut others = vec![];
    for (log, dir) in unidentified {
        match missing.remove(&log.dir_name()) {
            Some(identified) => {
                on_disk.insert(identified, dir);
            }
            None => others.push((log, dir)),
        }
    }
    others
}

/// The logs that this node should have according to the image, but that are not on disk.
pub(super) fn missing_logs(image: &Image, node: NodeId, on_disk: &BTreeMap<LogId, usize>) -> Vec<LogId> {
    let logs = image.topics().flat_map(|topic| {
        let here = topic.partitions().filter(|(_, partition)| partition.replicas.contains(&node));
        here.map(|(index, _)| LogId { topic: topic.name.clone(), partition: index.0, topic_id: topic.id })
    });
    logs.filter(|log| !on_disk.contains_key(log)).collect()
}

/// Renames a stray to `<name>.<uuid>-stray`, which frees its name, and keeps its files, as Kafka does.
///
/// Only an operator can decide whether to delete them: this node has not seen the topic's deletion, and the metadata may
/// belong to other logs.
pub(super) async fn quarantine(dir: &LogDir, log: &LogId) {
    let explanation = if log.topic_id == TopicId::NONE {
        "whose topic id is unknown because its partition.metadata is missing or corrupt".to_owned()
    } else {
        format!(
            "whose topic id {} is not in the cluster's metadata. The topic was deleted while this broker was down, or the \
             metadata was restored from a backup, or the log belongs to another cluster",
            log.topic_id
        )
    };
    rename_stray(dir, log, &explanation, "whose topic is not in the cluster's metadata").await;
}

/// Renames a stray, and logs why it is one: with the `explanation`, or only the `summary` if the rename fails.
async fn rename_stray(dir: &LogDir, log: &LogId, explanation: &str, summary: &str) {
    let root = dir.disk().root().display();
    match dir.rename_log(log, RenameReason::Stray).await {
        Ok(Some(name)) => warn!(
            "{root}/{name} is a stray: it is the log of {log}, {explanation}. The broker does not use it; \
             remove it if its records are no longer needed"
        ),
        Ok(None) => {}
        Err(cause) => warn!("{root}/{log} is a stray, {summary}. It could not be renamed: {cause}"),
    }
}
