//! Compares a log with the manifest of another writer. Records that only the manifest has are preserved as a restorable *fork*.

use norn_core::{
    metadata::Tier,
    tier::{
        Amendments, Comparison, Dropped, Manifest, ObjectId, Prefix, cluster_folder, fork_id, is_fork_of,
    },
};
use norn_env::clock;
use norn_log::LogView;
use norn_protocol::types::{Offset, TopicId, parse_uuid};
use tracing::warn;

use super::{
    TierContext,
    error::TierError,
    led::{LedPartition, Snapshot, local_batch, segments_from},
    probe::while_mounted,
    store::{manifest_ids, put_manifest},
};

/// The maximum number of forks per partition and owner epoch.
const FORKS_MAX: u64 = 1000;

/// Compares the batches with `offset` byte for byte.
pub(super) async fn compare(
    context: &TierContext,
    log: &LogView,
    other: &Manifest,
    offset: Offset,
) -> Result<Comparison, TierError> {
    let newest_ms = segments_from(log, offset).first().map_or(i64::MAX, |segment| segment.newest_ms);
    let unknown = Comparison::Unknown { epoch: log.epoch_at(offset), newest_ms };
    let Some(object) = other.witness_at(offset) else { return Ok(unknown) };
    let Some(own) = local_batch(log, offset).await? else { return Ok(unknown) };
    let name = other.name_of(object);
    let stored = while_mounted(context, context.store.batch(&name, object, offset)).await?;
    Ok(match stored {
        Some(stored) if stored == own => Comparison::Same,
        Some(_) => Comparison::Different,
        None => unknown,
    })
}

/// Returns whether the log and the manifest have different epochs at an offset from `from` on. Padding always does, even if both
/// have the same records after it.
fn has_other_epochs(log: &LogView, other: &Manifest, from: Offset) -> bool {
    let common = from.max(log.start).max(other.start)..log.end.min(other.end);
    let starts = log.epochs.entries().iter().map(|entry| entry.start.max(common.start));
    starts.filter(|start| common.contains(start)).any(|start| {
        log.epoch_at(start).zip(other.epoch_at(start)).is_some_and(|(own, stored)| own != stored)
    })
}

/// Uploads a fork's manifest if `other` has diverged. Returns the objects that the manifest `own` must then preserve.
pub(super) async fn preserve(
    led: &LedPartition,
    snapshot: &Snapshot,
    own: &Manifest,
    other: &Manifest,
    amendments: &mut Amendments,
) -> Result<Vec<Dropped>, TierError> {
    let context = &led.context;
    let Snapshot { tier, view, image, .. } = snapshot;
    let has_clones = image.tier_store().is_some_and(|store| store.is_inherited);
    let last = if other.end <= tier.end {
        Comparison::Same
    } else if has_clones && has_other_epochs(&view.log, other, tier.end) {
        Comparison::Different
    } else {
        compare(context, &view.log, other, other.end.plus(-1)).await?
    };
    let start = own.fork_start(other, tier, view.log.start..view.log.end, last, has_clones);
    amendments.diverge(&other.divergences_for(tier, start, last, has_clones));
    let Some(start) = start else { return Ok(vec![]) };

    // The partitions of a topic that fork in one owner epoch get the same id.
    for number in 0..FORKS_MAX {
        let id = fork_id(led.prefix.topic_id, image.tier_owner().epoch.nonce.wrapping_add(number));
        let present = manifests_of(context, &led.prefix, id).await?;
        if image.is_deleted_tier(id) || present.iter().any(|present| *present != other.id) {
            continue;
        }
        let fork = other.to_fork(id, start);
        if present.is_empty() {
            put_manifest(context, &fork).await?;
        }
        warn!(
            log = %led.name, start = %fork.start, end = %fork.end,
            "the remote storage has records that are missing from this log or differ from it. They are \
             kept as the fork {id}: `norn tier restore` restores them by that id, and `norn tier purge \
             {id}` deletes them"
        );
        return Ok(own.needed_by(&fork, clock::wall_ms()));
    }
    Err(TierError::ForeignManifest(led.prefix.manifest(other.id)))
}

/// Releases the objects of the forks that no longer have a manifest. Returns the ids of the other forks' manifests.
pub(super) async fn release_purged(
    context: &TierContext,
    manifest: &mut Manifest,
    amendments: &mut Amendments,
) -> Result<Vec<ObjectId>, TierError> {
    let mut kept = vec![];
    for fork in manifest.forks() {
        let mut ids = manifests_of(context, &manifest.prefix, fork).await?;
        // A fork stays in the folder of its cluster when its topic is taken over.
        for origin in &manifest.origins {
            ids.extend(manifests_of(context, &origin.prefix, fork).await?);
        }
        if ids.is_empty() {
            amendments.release(fork, manifest);
        }
        kept.extend(ids);
    }
    Ok(kept)
}

/// Returns the objects of all forks of a partition, after the manifest that listed them was lost.
pub(super) async fn discover(context: &TierContext, manifest: &Manifest) -> Result<Vec<Dropped>, TierError> {
    let prefix = &manifest.prefix;
    let folders = while_mounted(context, context.store.folders(&cluster_folder(&prefix.cluster))).await?;
    let mut forked = vec![];
    for folder in folders {
        let id = parse_uuid(&folder).map(TopicId).filter(|id| is_fork_of(*id, prefix.topic_id));
        let Some(id) = id else { continue };
        if let Some(fork) = read_fork(context, prefix, id).await? {
            forked.extend(manifest.needed_by(&fork, clock::wall_ms()));
        }
    }
    Ok(forked)
}

/// Returns the manifest with the records of `tier`, if the writer of `newest` has turned them into a fork.
pub(super) async fn displaced_by(
    context: &TierContext,
    newest: &Manifest,
    tier: &Tier,
) -> Result<Option<Manifest>, TierError> {
    let prefix = &newest.prefix;
    let mut own = vec![];
    for id in newest.forks() {
        let fork = read_fork(context, prefix, id).await?;
        own.extend(fork.filter(|fork| fork.is_fork_with(tier)));
    }
    // A later fork may have the records of a third clone.
    let Some(fork) = own.into_iter().min_by_key(|fork| fork.id) else { return Ok(None) };
    let displaced = while_mounted(context, context.store.newest_readable(prefix, vec![fork.id])).await?;
    let Some(mut displaced) = displaced.filter(|displaced| displaced.diverges_from(tier).is_none()) else {
        return Ok(None);
    };
    // Both have the records before the fork in common, and the other writer may have deleted some since.
    displaced.trim(fork.start.min(newest.start));
    Ok(Some(displaced))
}

async fn manifests_of(
    context: &TierContext,
    partition: &Prefix,
    fork: TopicId,
) -> Result<Vec<ObjectId>, TierError> {
    let prefix = Prefix { topic_id: fork, ..partition.clone() };
    let listed = while_mounted(context, context.store.listing(&prefix)).await?;
    Ok(manifest_ids(&listed))
}

async fn read_fork(
    context: &TierContext,
    partition: &Prefix,
    fork: TopicId,
) -> Result<Option<Manifest>, TierError> {
    let ids = manifests_of(context, partition, fork).await?;
    let prefix = Prefix { topic_id: fork, ..partition.clone() };
    while_mounted(context, context.store.newest_readable(&prefix, ids)).await
}
