//! Finds what a store holds, without the metadata of the clusters that wrote it. Those may be changing it meanwhile.

use futures::future::try_join_all;
use norn_core::{
    metadata::Image,
    tier::{
        api::{Claims, Source, PAGE},
        cluster_folder, cluster_of_folder, newest_manifest, store_folder, topic_folder, Claim, Manifest,
        Prefix, StoredTopic,
    },
};
use norn_protocol::types::{parse_uuid, TopicId};

use crate::tier::{error::TierError, store::Store, TierContext};

/// The partitions whose manifests one command reads at once.
pub(super) const PARTITIONS_AT_ONCE: usize = 16;
/// How often a folder is listed if its leader replaces the manifest just then.
const LISTINGS_MAX: usize = 5;

pub(super) fn prefix_of(source: &Source, partition: i32) -> Prefix {
    Prefix { cluster: source.cluster.as_str().into(), topic_id: source.topic_id, partition }
}

/// Whether this cluster has the topic, or is deleting its objects.
pub(super) fn is_own(image: &Image, topic: TopicId) -> bool {
    image.topic(topic).is_some() || image.deleted_tiers().any(|deleted| deleted == topic)
}

/// A page of the ids of all clusters, or of the topics of one.
pub(super) async fn folders(
    store: &Store,
    cluster: Option<String>,
    after: Option<String>,
) -> Result<Vec<String>, TierError> {
    let parent = cluster.as_deref().map(cluster_folder).unwrap_or_default();
    let folders = store.objects.folders(&parent, store.deadline()).await?;
    let mut ids: Vec<_> = folders
        .into_iter()
        .filter_map(|folder| match cluster {
            None => cluster_of_folder(&folder),
            Some(_) => parse_uuid(&folder).map(|_| folder),
        })
        .collect();
    ids.retain(|id| Some(id) > after.as_ref());
    ids.sort_unstable();
    ids.truncate(PAGE);
    Ok(ids)
}

/// `None` if no partition has a manifest.
pub(super) async fn describe(
    store: &Store,
    source: &Source,
    is_brief: bool,
) -> Result<Option<StoredTopic>, TierError> {
    let folders =
        store.objects.folders(&topic_folder(&source.cluster, source.topic_id), store.deadline()).await?;
    let partitions: Vec<i32> = folders.iter().filter_map(|folder| folder.parse().ok()).collect();
    let mut topic = StoredTopic::default();
    let mut unreadable = None;
    for some in partitions.chunks(if is_brief { 1 } else { PARTITIONS_AT_ONCE }) {
        let reads: Vec<_> =
            some.iter().map(|partition| newest(store, prefix_of(source, *partition))).collect();
        match try_join_all(reads).await {
            Ok(manifests) => {
                for manifest in manifests.iter().flatten() {
                    topic.add(manifest);
                }
            }
            // Another partition knows the topic's name too.
            Err(error) if is_brief && error.is_lost_object() => unreadable = Some(error),
            Err(error) => return Err(error),
        }
        if is_brief && topic.manifests > 0 {
            return Ok(Some(topic));
        }
    }
    unreadable.map_or(Ok((topic.manifests > 0).then_some(topic)), Err)
}

/// The newest manifest of a partition.
pub(super) async fn newest(store: &Store, prefix: Prefix) -> Result<Option<Manifest>, TierError> {
    let mut outcome = Ok(None);
    for _ in 0..LISTINGS_MAX {
        let names = store.list(&prefix.folder()).await?;
        outcome = match newest_manifest(&names) {
            None if names.is_empty() => return Ok(None),
            // A listing is no snapshot, and may miss both the old manifest and the new one.
            None => Ok(None),
            Some(id) => match store.manifest(&prefix, id).await {
                Err(error) if error.is_lost_object() => Err(error),
                read => return read.map(Some),
            },
        };
    }
    outcome
}

/// The claims of all clusters with this id, except those of this one.
pub(super) async fn claims(context: &TierContext, cluster: &str) -> Result<Claims, TierError> {
    let store = &context.store;
    let parent = cluster_folder(cluster);
    let children = store.objects.folders(&parent, store.deadline()).await?;
    let mut names = vec![];
    for child in children {
        let folder = format!("{parent}/{child}");
        if parse_uuid(&child).is_none() {
            let listed = store.objects.list(&folder, None, PAGE, store.deadline()).await?;
            names.extend(
                listed.into_iter().map(|object| object.name).filter(|name| Claim::of_name(name).is_some()),
            );
            names.truncate(PAGE);
        }
    }

    // A copy from a backup shares its folder with its original, whose claims are higher than any that this metadata has.
    let image = context.controller.current_image(store.deadline()).await?;
    if let Some(own) = image.tier_store() {
        let folder = store_folder(&context.cluster, own.id);
        names.retain(|name: &String| !name.starts_with(&folder) || Claim::of_name(name) > Some(own.claim));
    }
    Ok(Claims { names, interval_ms: context.settings.task_interval.as_millis() as u64 })
}
