//! Looks up the partitions that requests name: local ones in the partition table, all others in the metadata image.

use std::sync::Arc;

use norn_core::{
    metadata::{self, Image},
    mirror::epochs::Lineage,
};
use norn_partition::{
    partition::{Partition, PartitionTable, View},
    remote::{RemoteCache, RemoteLog, is_remote},
};
use norn_protocol::{
    ErrorCode,
    types::{NodeId, PartitionIndex, TopicId},
};

use crate::api::Replicas;

/// The replica id of tools that compare replicas.
pub(in crate::api) const DEBUGGING_REPLICA: i32 = -2;

/// The partitions of this broker, and the image with those of all brokers.
#[derive(Default)]
pub(in crate::api) struct PartitionLookup {
    table: Arc<PartitionTable>,
    image: Arc<Image>,
    cache: Option<Arc<RemoteCache>>,
}

impl PartitionLookup {
    pub fn new(replicas: &Replicas) -> PartitionLookup {
        let table = replicas.table();
        let controller = &replicas.controller;
        let cache = Some(replicas.remote.clone());
        PartitionLookup { table, image: controller.image(), cache }
    }

    /// Returns the partition's remote log, if some of its records exist only in the object store.
    pub fn remote<'a>(&'a self, partition: &'a Partition, view: &'a View) -> Option<RemoteLog<'a>> {
        let cache = self.cache.as_deref()?;
        if !is_remote(view, view.log_start) {
            return None;
        }
        Some(RemoteLog { cache, partition, view })
    }

    /// The lineage of a partition that is mirrored or was promoted.
    pub fn lineage(&self, partition: &Partition) -> Option<Lineage> {
        let id = partition.id();
        Lineage::of(self.image.topic(id.topic)?, id.index)
    }

    /// Finds a partition by the topic name of a request, or by the topic id if the request has no name.
    ///
    /// A partition that is still being opened is not reported as unknown: librdkafka would abandon its ListOffsets, and skip to
    /// the log's end.
    pub fn resolve(&self, name: Option<&str>, id: TopicId, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        let found = self.table.resolve(name, id, index);
        found.map_err(|error| match in_image(&self.image, error, name, id, index) {
            Some(_) => ErrorCode::NotLeaderOrFollower,
            None => error,
        })
    }
}

/// Returns the error for a partition that is not in the table of `node`. If other brokers host it, the client's metadata is
/// stale, and an "unknown" error would not trigger a refresh (Kafka's `ReplicaManager.getPartitionOrError`).
pub(in crate::api) fn missing_here(
    image: &Image,
    node: NodeId,
    error: ErrorCode,
    name: Option<&str>,
    id: TopicId,
    index: i32,
) -> ErrorCode {
    // A partition that is assigned to this broker is about to be opened.
    match in_image(image, error, name, id, index) {
        Some(partition) if !partition.replicas.contains(&node) => ErrorCode::NotLeaderOrFollower,
        _ => error,
    }
}

/// The partition in the image, if `error` says that the table does not know it.
fn in_image<'a>(
    image: &'a Image,
    error: ErrorCode,
    name: Option<&str>,
    id: TopicId,
    index: i32,
) -> Option<&'a Arc<metadata::Partition>> {
    if !matches!(error, ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId) {
        return None;
    }
    let topic = name.map_or_else(|| image.topic(id), |name| image.topic_by_name(name))?;
    topic.partition(PartitionIndex(index))
}
