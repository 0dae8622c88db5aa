//! Compares the data directories of this broker's replicas with those in the metadata image (KIP-858).

use std::collections::BTreeMap;

use norn_core::{
    controller::{ITEMS_MAX, Request},
    metadata::Image,
};
use norn_log::{LogId, dir::LogDir};
use norn_node::controller::{Controller, RequestError};
use norn_protocol::types::{NodeId, PartitionIndex, TopicId};
use tracing::{error, warn};
use uuid::Uuid;

use super::{old_copies::is_outdated, open::ids};

/// Reports to the controller the replicas whose logs an operator has moved to another data directory. Otherwise the controller
/// would consider them offline if the former directory is missing.
pub async fn report_moved(
    controller: &Controller,
    logs: &BTreeMap<LogId, usize>,
    dirs: &[LogDir],
) -> Result<(), RequestError> {
    let node = controller.node();
    let broker_epoch = controller.broker_epoch();
    let moved = moved(&controller.image(), node, logs, dirs);
    for replicas in moved.chunks(ITEMS_MAX) {
        let replicas = replicas.to_vec();
        controller
            .request_until_answered(Request::AssignDirectories { node, broker_epoch, replicas })
            .await?;
    }
    Ok(())
}

/// The replicas whose data directory differs from that in the image, each with its actual directory. Omits outdated logs.
fn moved(
    image: &Image,
    node: NodeId,
    logs: &BTreeMap<LogId, usize>,
    dirs: &[LogDir],
) -> Vec<(TopicId, PartitionIndex, Uuid)> {
    let moved = logs.iter().filter_map(|(log, dir)| {
        let index = PartitionIndex(log.partition);
        let topic = image.topic(log.topic_id)?;
        let partition = topic.partition(index)?;
        let assigned = partition.directory_on(node)?;
        let directory = dirs.get(*dir)?.meta().directory_id;
        let is_moved = assigned != directory && !is_outdated(image, node, log, dirs, *dir);
        is_moved.then_some((log.topic_id, index, directory))
    });
    moved.collect()
}

/// Finds data directories that contain replicas of this broker according to the image, but are not open. Adds those to
/// `unavailable` that are not in `log.dirs`.
///
/// The id of a directory that could not be opened is unknown. The first missing ids are therefore assumed to be the directories
/// that are already in `unavailable`.
pub fn find_missing_dirs(
    image: &Image,
    node: NodeId,
    logs: &BTreeMap<LogId, usize>,
    dirs: &[LogDir],
    unavailable: &mut Vec<(String, String)>,
) {
    let ids = ids(dirs);
    let mut missing: BTreeMap<Uuid, usize> = BTreeMap::new();
    for topic in image.topics() {
        for (index, partition) in topic.partitions() {
            let Some(id) = partition.directory_on(node).filter(|id| !id.is_nil() && !ids.contains(id)) else {
                continue;
            };
            let log = LogId { topic: topic.name.clone(), partition: index.0, topic_id: topic.id };
            let is_found = logs.get(&log).is_some_and(|dir| !is_outdated(image, node, &log, dirs, *dir));
            if partition.isr.contains(&node) && !is_found {
                *missing.entry(id).or_default() += 1;
            }
        }
    }
    if missing.len() > unavailable.len() {
        let all = missing.len() + ids.len();
        for (id, replicas) in &missing {
            error!(
                code = "directory-missing",
                "1 of {all} data directories of this node is missing (id {id}): its {replicas} replicas \
                 are offline. Mount its disk. To continue without their records, run an unclean leader \
                 election, or delete their topics"
            );
        }
        let reason = "it is missing: its disk is not mounted, or another disk or an old copy is in its place";
        let unnamed = missing.keys().skip(unavailable.len());
        let unnamed: Vec<_> = unnamed.map(|id| (id.to_string(), reason.to_owned())).collect();
        unavailable.extend(unnamed);
    } else if !missing.is_empty() {
        let replicas = missing.values().sum::<usize>();
        warn!("{replicas} replicas are offline, because their data directories could not be opened");
    }
}
