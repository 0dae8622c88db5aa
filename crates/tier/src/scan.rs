//! The first broker's daily search for folders that belong to no topic or partition.
//!
//! Such a folder may belong to a topic that was lost in a recovery, or to another cluster with the same id. It is therefore
//! kept, unless its tombstones show that an owner of this store deleted it.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::{
    controller::TierRequest,
    health::Partitions,
    metadata::Image,
    tier::{ObjectName, Prefix, cluster_folder, is_fork, taken_folder, topic_folder},
};
use norn_env::{
    clock::{self, Instant},
    objects::Listed,
};
use norn_node::metrics::GaugeShare;
use norn_protocol::types::{PartitionIndex, TopicId, parse_uuid};
use tracing::{info, warn};

use super::{TierContext, error::TierError, probe::while_mounted, retired::RetiredFolder};

/// The number of names that are read from a folder that has no topic.
const NAMES_READ: usize = 100;

pub(super) struct FolderScan {
    due_at: Instant,
    unknown: GaugeShare,
    forks: GaugeShare,
}

impl FolderScan {
    pub fn new(context: &TierContext) -> FolderScan {
        let metrics = &context.metrics.tier;
        FolderScan {
            due_at: clock::now(),
            unknown: GaugeShare::new(&metrics.unknown_topics, 0),
            forks: GaugeShare::new(&metrics.forks, 0),
        }
    }

    pub async fn step(&mut self, context: &TierContext) -> Result<(), TierError> {
        if clock::now() < self.due_at {
            return Ok(());
        }
        let folders = context.store.folders(&cluster_folder(&context.cluster)).await?;
        let image = context.controller.current_image(context.store.deadline()).await?;
        let strays = strays_among(context, &image, folders).await?;
        let origins = origins_of(context, &image, strays.values().copied().collect()).await?;

        let mut unknown = Partitions::default();
        let mut forks = Partitions::default();
        let mut deleted = vec![];
        for id in strays.into_keys() {
            if origins.contains(&id) {
                continue;
            }
            if is_fork(id) {
                forks.add(id);
            } else if is_deleted(context, &image, id).await? {
                deleted.push(id);
            } else {
                unknown.add(id);
            }
        }
        for topic_id in deleted {
            // A restore may take it over meanwhile, which the purger checks before it deletes anything.
            info!(%topic_id, "resuming a topic deletion that the cluster which previously used this remote storage began");
            context.request(TierRequest::Deleted(topic_id)).await?;
        }
        if unknown.count > 0 {
            warn!(
                "the remote storage has objects of the topic ids {unknown}, which are not tiered topics of \
                 this cluster. The objects are kept: `norn tier list` shows their names"
            );
        }
        if forks.count > 0 {
            warn!(
                "the remote storage keeps the forks {forks}, with records that are missing from this \
                 cluster's logs or differ from them: `norn tier restore` restores a fork by its id, and \
                 `norn tier purge` deletes it"
            );
        }

        let outgrown = scan_partitions(context, &image).await?;
        self.unknown.set(unknown.count + outgrown);
        self.forks.set(forks.count);
        self.due_at = clock::now() + context.settings.sweep_interval;
        Ok(())
    }
}

/// The topics of this cluster id that a restore has taken over.
pub(super) async fn taken_topics(context: &TierContext) -> Result<BTreeSet<TopicId>, TierError> {
    let names = while_mounted(context, context.store.list(&taken_folder(&context.cluster))).await?;
    Ok(names.iter().filter_map(|name| parse_uuid(name.rsplit_once('/')?.1)).map(TopicId).collect())
}

/// The folders of a topic's partitions.
pub(super) async fn partitions_of(
    context: &TierContext,
    topic_id: TopicId,
) -> Result<Vec<Prefix>, TierError> {
    let folders =
        while_mounted(context, context.store.folders(&topic_folder(&context.cluster, topic_id))).await?;
    let partitions = folders.iter().filter_map(|folder| folder.parse::<i32>().ok());
    Ok(partitions.map(|partition| Prefix { cluster: context.cluster.clone(), topic_id, partition }).collect())
}

/// The topics with objects that neither the metadata nor a take-over accounts for, each with one of its partitions.
async fn strays_among(
    context: &TierContext,
    image: &Image,
    folders: Vec<String>,
) -> Result<BTreeMap<TopicId, i32>, TierError> {
    let store = &context.store;
    let taken = taken_topics(context).await?;
    let mut strays = BTreeMap::new();
    for folder in folders {
        let Some(id) = parse_uuid(&folder).map(TopicId) else { continue };
        if image.is_deleted_tier(id)
            || taken.contains(&id)
            || image.topic(id).is_some_and(|topic| topic.uses_store())
        {
            continue;
        }
        let folder = topic_folder(&context.cluster, id);
        let listed = store.objects.list(&folder, None, NAMES_READ, store.deadline()).await?;
        if let Some(partition) = stored_partition(&listed) {
            strays.insert(id, partition);
        }
    }
    Ok(strays)
}

/// Returns a partition that may have objects, based on the first names in its topic's folder. Directories and unrelated files
/// remain after a purge.
fn stored_partition(listed: &[Listed]) -> Option<i32> {
    match listed.iter().find_map(|object| ObjectName::parse(&object.name)) {
        Some(name) => Some(name.prefix.partition),
        None => (listed.len() >= NAMES_READ).then_some(0),
    }
}

/// The topic ids from which these partitions of any topic were restored. A restore keeps the numbers of partitions.
async fn origins_of(
    context: &TierContext,
    image: &Image,
    partitions: BTreeSet<i32>,
) -> Result<BTreeSet<TopicId>, TierError> {
    let mut origins = BTreeSet::new();
    let tiered: Vec<_> = image.topics().filter(|topic| topic.is_tiered()).map(|topic| topic.id).collect();
    for partition in partitions {
        for &topic_id in &tiered {
            // Leaders replace their manifests during the scan.
            let tier = context
                .controller
                .image()
                .topic(topic_id)
                .and_then(|topic| topic.tier(PartitionIndex(partition)));
            let Some(id) = tier.and_then(|tier| tier.manifest) else { continue };
            let prefix = Prefix { cluster: context.cluster.clone(), topic_id, partition };
            if let Some(manifest) = context.store.newest_readable(&prefix, vec![id]).await? {
                origins.extend(manifest.origins.iter().map(|origin| origin.prefix.topic_id));
            }
        }
    }
    Ok(origins)
}

/// Whether the newest manifest of each partition is a tombstone with this cluster's store id.
async fn is_deleted(context: &TierContext, image: &Image, topic: TopicId) -> Result<bool, TierError> {
    if image.topic(topic).is_some() {
        return Ok(false);
    }
    let store = image.tier_store().map(|store| store.id);
    let mut has_tombstone = false;
    let prefixes = partitions_of(context, topic).await?;
    for prefix in prefixes {
        let folder = RetiredFolder::read(context, prefix).await?;
        // A purge that was interrupted leaves objects without a manifest.
        let Some(manifest) = folder.manifest() else { continue };
        if folder.deleted_ms().is_none() || manifest.extension.store != store {
            return Ok(false);
        }
        has_tombstone = true;
    }
    Ok(has_tombstone)
}

/// Reports and counts the topics to which only the original of this cluster has added partitions.
async fn scan_partitions(context: &TierContext, image: &Image) -> Result<usize, TierError> {
    if !image.tier_store().is_some_and(|store| store.is_inherited) {
        return Ok(0);
    }

    let mut count = 0;
    let tiered: Vec<_> = image.topics().filter(|topic| topic.is_tiered()).map(|topic| topic.id).collect();
    for id in tiered {
        let last = partitions_of(context, id).await?.iter().map(|prefix| prefix.partition).max();
        let total = last.map_or(0, |last| last.saturating_add(1));
        // The topic may have grown during the scan.
        if let Some(topic) =
            context.controller.image().topic(id).filter(|topic| topic.partition_count() < total)
        {
            warn!(
                "the remote storage has partitions that this cluster lost when it was started from a \
                 backup or recovered: `norn topic add-partitions {} --total {total}` restores their \
                 records",
                topic.name
            );
            count += 1;
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use norn_core::tier::ObjectId;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn foreign_files_neither_count_as_a_topic_nor_hide_one() {
        let prefix = Prefix { cluster: "c".into(), topic_id: TopicId(Uuid::from_u128(7)), partition: 3 };
        let own = Listed { name: prefix.records(ObjectId::default()), len: 1 };
        let foreign = vec![Listed { name: format!("{}/.notes", prefix.folder()), len: 1 }; NAMES_READ];
        assert_eq!(stored_partition(&[]), None);
        assert_eq!(stored_partition(&foreign[..1]), None);
        assert_eq!(stored_partition(&[foreign[0].clone(), own]), Some(3));
        assert_eq!(stored_partition(&foreign), Some(0));
    }
}
