//! Reconciles a partition's tier with the store, when either has lost something. Nothing here changes an object.
//!
//! The metadata can be older than the store: after a restore from a backup, after `norn metadata recover`, or
//! after a clone has owned the store. All tiers are then marked as outdated. Uploading from the old state
//! would turn the newer objects into garbage. Adopting the newest manifest blindly would join two logs that
//! may have different records at the same offsets.
//!
//! Invariant: the leader of an outdated tier rejects records until it has compared its log with the newest
//! manifest. Clones use the same leader epochs, so the comparison uses the bytes of the last common batch.
//!
//! - If the logs agree, the leader adopts the manifest.
//! - If they differ, the leader keeps its own records. The other records become a fork if this cluster owns
//!   the store.
//! - After a recovery of the metadata, the store has this cluster's own commits, so the store wins. The
//!   exception is a manifest whose offsets a later leader has reused: it was never committed, and becomes a
//!   fork.
//!
//! A write that was in progress can extend the log during the comparison. `find_manifest` therefore checks
//! the log end again before it commits, and otherwise leaves the decision to the next attempt.
//!
//! A cluster never drops local records for a deletion that its own metadata lacks, unless its own `retention.ms`
//! has expired them. An original that restarts after its clone has the same disks as a backup that starts after
//! its original, so the rule applies to both. The other writer's later records then become a fork.
//!
//! That deletion may also come after the adoption. So the replicas do not empty a log that ends before the adopted
//! records. They pad it with empty batches, and the store serves all offsets up to [`Tier::adopted_end`]. After the
//! deletion, the tier restarts at the log's first record, and the log serves its records again. Copying the adopted
//! records instead would delay writes, and their producer ids would collide with those that this cluster allocates.
//!
//! Only the store of a recovered cluster wins over a log that does not continue it.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use norn_core::{
    controller::{ConfigEdit, ConfigOp, ConfigTarget, Request, ResourceEdits, Response, Wanted},
    metadata::{FeatureLevel, Tier},
    tier::{Adoption, FormatError, Manifest, ObjectId, ObjectName, TierChange, newest_manifest},
};
use norn_env::clock;
use norn_log::LogView;
use norn_node::controller::RequestError;
use norn_protocol::{batch::BatchIter, types::Offset};
use tracing::{error, info, warn};

use super::{
    error::TierError,
    footers::{find_epochs, gather},
    forks,
    led::{LedPartition, Snapshot, local_batch, segments_from},
    probe::{check_marker, while_mounted},
};

/// The store's newest manifest, which may contain commits that the tier in the metadata lacks.
enum Newest {
    Absent,
    Read(Box<Manifest>),
    /// From this offset of the tier onward, the manifest has a clone's records, and no fork preserves the tier's own records.
    Diverged(Box<Manifest>, Offset),
    Corrupt(ObjectId),
}

/// Commits the store's newest manifest, if the metadata does not know it.
pub(super) async fn find_manifest(led: &LedPartition, snapshot: &Snapshot) -> Result<(), TierError> {
    let context = &led.context;
    let tier = snapshot.tier;
    let log = &snapshot.view.log;
    // Until the partition knows that its tier is outdated, it accepts further records.
    if tier.is_outdated && !snapshot.is_in_view() {
        return Ok(());
    }
    let names = while_mounted(context, context.store.list(&led.prefix.folder())).await?;
    let newest_id = newest_manifest(&names);
    let stored = read_newest(led, &tier, newest_id).await?;
    let is_erased = tier.has_records() && names.iter().all(|name| ObjectName::parse(name).is_none());
    let newest = match &stored {
        Newest::Corrupt(id) => adopt_objects(led, snapshot, *id).await?,
        Newest::Diverged(manifest, first) => adopt_shared(led, snapshot, manifest, *first).await?,
        Newest::Read(manifest) if tier.is_outdated => adopt(led, snapshot, manifest).await?,
        // The log has diverged since then.
        Newest::Read(manifest) if Some(manifest.id) > tier.manifest => manifest.tier_up_to(tier.end),
        // Another copy of the cluster has deleted the topic, or has switched its tiering off.
        _ if is_erased && (tier.is_outdated || (snapshot.view.is_padded() && snapshot.is_superseded())) => {
            return begin_anew(led, snapshot).await;
        }
        _ if !tier.is_outdated => return Ok(()),
        _ => {
            led.is_manifest_in_doubt.store(newest_id < tier.manifest, Relaxed);
            tier
        }
    };
    let mut newest = spare_local_records(led, snapshot, newest).await?;

    if tier.is_outdated {
        // A write in progress has added records. The next check compares them.
        if led.snapshot().is_none_or(|later| later.view.log.end != log.end) {
            return Ok(());
        }
        norn_env::sometimes!("tier manifest found after a recovery");
        info!(
            log = %led.name,
            known = %tier.end,
            found = %newest.end,
            "read the remote log end offset from the remote storage"
        );
    }
    let is_continued = newest.end <= tier.end || continues(log, &newest);
    if !is_continued && must_pad(snapshot, &newest) {
        newest.adopted_end = newest.end;
    }
    led.commit(&tier, TierChange::Found { newest, is_continued }).await;
    Ok(())
}

/// Whether the replicas must keep their records as they continue after `newest`, which another copy of the cluster has written.
fn must_pad(snapshot: &Snapshot, newest: &Tier) -> bool {
    let Snapshot { view, image, .. } = snapshot;
    let has_kept_records = view.stored_start.max(newest.start) < view.log.end;
    has_kept_records
        && view.log.end < newest.end
        && image.tier_owner().has_yielded
        && image.has_level(FeatureLevel::SAFE_DEFAULTS)
}

/// Returns `found`, unless its start offset results from a trim that this metadata lacks, of records that are still on the local
/// disk. In that case the tier restarts at the local log start offset, and this cluster uploads those records again as the owner.
async fn spare_local_records(
    led: &LedPartition,
    snapshot: &Snapshot,
    found: Tier,
) -> Result<Tier, TierError> {
    let Snapshot { tier, view, image, .. } = snapshot;
    let may_lack_commits = tier.is_outdated || snapshot.is_superseded();
    // Without a clone, the store has records that this cluster has acknowledged, and whose offsets it must not reuse.
    let needs_store = !image.tier_owner().has_yielded && !continues(&view.log, &found);
    if !may_lack_commits || needs_store {
        return Ok(found);
    }

    let log = &view.stored_log();
    let first = tier.start.max(log.start);
    let end = without_padding(log, first, found.start.min(log.end)).await?;
    if end <= first || has_expired(led, log, first, end).await? {
        return Ok(found);
    }

    warn!(
        log = %led.name, local_start = %first, trimmed_start = %found.start,
        "the remote storage has a deletion of records that this cluster's metadata lacks: the partition keeps those that \
         its disks have. To repeat the deletion, run `norn topic trim {} --partition {} --before {end}`",
        snapshot.topic.name, led.index
    );
    Ok(Tier { start: first, end: first, manifest: found.manifest, ..Tier::default() })
}

/// Returns `end` without the empty batches before it. It looks no further back than `first`.
async fn without_padding(log: &LogView, first: Offset, mut end: Offset) -> Result<Offset, TierError> {
    while first < end {
        let batch = local_batch(log, end.plus(-1)).await?.unwrap_or_default();
        match BatchIter::new(&batch).next() {
            Some(Ok((header, _))) if header.is_empty() => end = header.base_offset,
            _ => break,
        }
    }
    Ok(end)
}

/// Whether this cluster's own `retention.ms` has expired the local records from `first` up to `end`.
async fn has_expired(
    led: &LedPartition,
    log: &LogView,
    first: Offset,
    end: Offset,
) -> Result<bool, TierError> {
    // The caller's snapshot lacks a retention that was just adopted.
    let total = led.snapshot().ok_or(TierError::PartitionUnavailable)?.total;
    let Some(retention_ms) = total.ms else { return Ok(false) };
    let batch = local_batch(log, end.plus(-1)).await?.unwrap_or_default();
    let Some(Ok((last, _))) = BatchIter::new(&batch).next() else { return Ok(false) };

    let earlier = segments_from(log, first).into_iter().filter(|segment| segment.next <= end);
    let newest_ms = earlier.map(|segment| segment.newest_ms).fold(last.max_timestamp, i64::max);
    Ok(last.max_timestamp >= 0 && clock::wall_ms().saturating_sub(newest_ms) > retention_ms)
}

/// Reads the newest manifest. `id` is the highest manifest id in the folder.
async fn read_newest(led: &LedPartition, tier: &Tier, id: Option<ObjectId>) -> Result<Newest, TierError> {
    let context = &led.context;
    let Some(id) = id else { return Ok(Newest::Absent) };
    // A read-only cluster commits the owner's manifests without their later records.
    if Some(id) == tier.manifest && tier.is_outdated {
        let known = while_mounted(context, context.store.newest_readable(&led.prefix, vec![id])).await?;
        return Ok(known.map_or(Newest::Absent, |known| Newest::Read(Box::new(known))));
    }
    if Some(id) <= tier.manifest {
        return Ok(Newest::Absent);
    }

    let newest = match context.store.manifest(&led.prefix, id).await {
        Err(TierError::Corrupt { cause, .. }) if !matches!(cause, FormatError::Version(_)) => {
            return Ok(Newest::Corrupt(id));
        }
        read => read?,
    };
    if tier.is_switched_off() && newest.extension.deleted_ms.is_some() {
        return Ok(Newest::Absent);
    }
    let displaced = forks::displaced_by(context, &newest, tier).await?;
    let manifest = Box::new(displaced.unwrap_or(newest));
    Ok(match manifest.diverges_from(tier) {
        Some(first) => Newest::Diverged(manifest, first),
        None => Newest::Read(manifest),
    })
}

/// Returns the tier without the clone's records from `first` onward. Fails if the local disk cannot provide those offsets
/// instead.
async fn adopt_shared(
    led: &LedPartition,
    snapshot: &Snapshot,
    newest: &Manifest,
    first: Offset,
) -> Result<Tier, TierError> {
    let next = snapshot.view.log.start.max(first).min(snapshot.tier.end);
    if first.max(newest.start) < next {
        return Err(TierError::Diverged { first, next });
    }
    adopt_retention(led, newest).await?;
    Ok(newest.tier_up_to(next))
}

/// Returns the tier of the corrupt manifest `id`, derived from its objects. The owner then rebuilds that manifest like any lost
/// one.
async fn adopt_objects(led: &LedPartition, snapshot: &Snapshot, id: ObjectId) -> Result<Tier, TierError> {
    let context = &led.context;
    let tier = &snapshot.tier;
    let name = led.prefix.manifest(id);
    if !tier.is_outdated || tier.is_switched_off() {
        return Err(TierError::CorruptNewest(name));
    }
    let (older, found) = while_mounted(context, gather(led)).await?;
    let Some(mut manifest) = older.rebuilt_as(id, found, tier, clock::wall_ms()) else {
        return Err(TierError::CorruptNewest(name));
    };
    manifest.epochs = while_mounted(context, find_epochs(led, &manifest)).await?;

    if let Some(first) = manifest.diverges_from(tier) {
        return Err(TierError::Diverged { first, next: tier.end });
    }
    let adopted = adopt(led, snapshot, &manifest).await?;
    // Only a readable manifest becomes a fork, so the other records would be garbage.
    if adopted.end < manifest.end {
        return Err(TierError::CorruptNewest(name));
    }
    error!(
        code = "tier-manifest-corrupt",
        log = %led.name, known_start = %tier.start, start = %adopted.start, end = %adopted.end,
        "{name} is corrupt: the partition uses the records of the objects in its folder instead; they \
         become readable once this cluster has taken the remote storage over"
    );
    Ok(adopted)
}

/// Returns the part of `newest` that an outdated tier adopts.
async fn adopt(led: &LedPartition, snapshot: &Snapshot, newest: &Manifest) -> Result<Tier, TierError> {
    adopt_retention(led, newest).await?;
    if newest.extension.deleted_ms.is_some() {
        warn!(
            log = %led.name, start = %newest.start, end = %newest.end,
            "the topic was deleted or its tiering switched off after the backup: it is recovered with the \
             records that were waiting to be deleted"
        );
    }

    // At the first check after a recovery, the store has this cluster's own commits, which take precedence.
    let Snapshot { tier, image, view, .. } = snapshot;
    let is_first_look =
        !image.tier_owner().has_yielded && snapshot.is_superseded() && tier.manifest != Some(newest.id);
    if is_first_look && !has_reused_offsets(&view.log, newest) {
        return Ok(Tier::of(newest));
    }
    // `snapshot` lacks the adopted retention.
    let total = led.snapshot().ok_or(TierError::PartitionUnavailable)?.total;
    let adoption =
        Adoption::new(tier, newest, view.log.start..view.log.end).with_retention(total, clock::wall_ms());
    let mut responses = BTreeMap::new();
    for offset in adoption.questions() {
        let comparison = forks::compare(&led.context, &view.log, newest, offset).await?;
        responses.insert(offset, comparison);
    }
    let adopted = adoption.decide(&responses);
    // The store would serve the log's records too, and the writer of a tombstone may delete its objects at any time.
    let is_deleted_by_clone = newest.extension.deleted_ms.is_some() && image.tier_owner().has_yielded;
    let has_local_records = view.stored_start < view.log.end;
    if is_deleted_by_clone && has_local_records && adopted.end > tier.end && !continues(&view.log, &adopted) {
        return Ok(newest.tier_up_to(tier.end));
    }
    if adopted.end < newest.end {
        warn!(
            log = %led.name, from = %adopted.end,
            "a former leader or a clone of this cluster has uploaded records that differ from the local \
             log: the log keeps its own records, and the uploaded ones become a fork if this cluster takes \
             the remote storage over"
        );
    }
    Ok(adopted)
}

/// Returns whether a later leader has written at the manifest's offsets. If so, the manifest was never committed, because each
/// leader starts at or above the committed end offset.
fn has_reused_offsets(log: &LogView, manifest: &Manifest) -> bool {
    let last = log.end.min(manifest.end).plus(-1);
    last >= log.start && log.epoch_at(last).is_some_and(|epoch| epoch > manifest.id.epoch)
}

/// Raises the topic's retention to that of the manifest's writer. The older setting would delete records that the writer has kept.
async fn adopt_retention(led: &LedPartition, newest: &Manifest) -> Result<(), TierError> {
    // The leader of another partition may have raised it by now.
    let Snapshot { topic, total, config, .. } = led.snapshot().ok_or(TierError::PartitionUnavailable)?;
    let longer = newest.longer_retention(total);
    if longer.is_empty() {
        return Ok(());
    }
    let mut edits = vec![];
    for (name, value) in &longer {
        edits.push(ConfigEdit {
            name: (*name).to_owned(),
            op: ConfigOp::Set,
            value: Some(value.to_string()),
        });
        // While nothing is uploaded, a local limit must equal the total one.
        if !config.copies {
            edits.push(ConfigEdit {
                name: format!("local.{name}"),
                op: ConfigOp::Set,
                value: Some("-2".to_owned()),
            });
        }
    }

    let resource =
        ResourceEdits { target: ConfigTarget::Topic(topic.name.to_string()), wanted: Wanted::Edited(edits) };
    let request = Request::AlterConfigs { resources: vec![resource], validate_only: false };
    let response = led.context.controller.request(request, led.context.store.deadline()).await?;
    let Response::Items(items) = &response else { return Err(RequestError::unexpected(&response).into()) };
    let settings: Vec<_> = longer.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let settings = settings.join(" ");
    if let Some(Err(failure)) = items.first() {
        return Err(TierError::ShorterRetention { settings, cause: failure.clone().into() });
    }
    warn!(
        topic = %topic.name,
        "the topic adopts {settings} from its newest manifest, because this cluster's older settings would \
         delete more records"
    );
    Ok(())
}

/// Commits an empty tier at the local log start offset, so that all local records are kept and uploaded again.
pub(super) async fn begin_anew(led: &LedPartition, snapshot: &Snapshot) -> Result<(), TierError> {
    // If the marker has disappeared since the last check, this may be a different store, which would lack the objects too.
    check_marker(&led.context).await?;
    let tier = &snapshot.tier;
    let start = tier.start.max(snapshot.view.stored_start);
    if tier.start < start {
        error!(
            code = "tier-records-deleted",
            log = %led.name,
            "the records from offset {} up to {start} are gone: the topic was deleted or its tiering switched off after the backup, \
             and the remote storage no longer has them. The partition keeps only the records on its disks",
            tier.start
        );
        led.context.metrics.tier.lost_offsets.inc_by(start.0.abs_diff(tier.start.0));
    }
    warn!(
        log = %led.name,
        %start,
        "the remote storage no longer has this partition: uploads restart at the local log start offset"
    );
    let newest = Tier { start, end: start, manifest: tier.manifest, is_trimmed: true, ..Tier::default() };
    led.commit(tier, TierChange::Found { newest, is_continued: true }).await;
    Ok(())
}

/// Whether recovered metadata may have forgotten that the topic was tiered before. Only the store then has the records below
/// the local log start offset, and a first manifest without them would make them garbage.
pub(super) fn may_have_forgotten(led: &LedPartition, now: &Snapshot) -> bool {
    let is_first = now.tier.manifest.is_none() && now.tier.generation == 0;
    is_first && now.tier.start < now.view.log.start && led.context.controller.members().recovery() > 0
}

/// Searches the store for such forgotten records, and commits them, or commits that there are none.
pub(super) async fn find_forgotten(led: &LedPartition, now: &Snapshot) -> Result<(), TierError> {
    let store = &led.context.store;
    let log = &now.view.log;
    let names = while_mounted(&led.context, store.list(&led.prefix.folder())).await?;
    let mut newest = now.tier;
    if let Some(id) = newest_manifest(&names) {
        let manifest = store.manifest(&led.prefix, id).await?;
        // The log has all later records, and may since have received different records at those offsets.
        if let Some(last) = manifest.object_at(log.start.plus(-1)) {
            newest = Tier::of(&manifest.ending_at(last.next));
        }
    }
    if !continues(log, &newest) {
        return Err(TierError::OtherHistory(log.start));
    }
    led.commit(&now.tier, TierChange::Found { newest, is_continued: true }).await;
    Ok(())
}

/// Whether the leader epochs show that the log continues the tier.
pub(super) fn continues(log: &LogView, tier: &Tier) -> bool {
    let last_epoch = if log.start < tier.end { log.epoch_at(tier.end.plus(-1)) } else { None };
    tier.is_continued_by(log.end, last_epoch)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use norn_core::tier::Prefix;
    use norn_protocol::types::LeaderEpoch;

    use super::*;
    use crate::testing::{TOPIC, empty_view};

    #[test]
    fn a_manifest_was_never_committed_if_a_later_leader_has_written_at_its_offsets() {
        norn_env::testing::run(|| async {
            let mut log = empty_view().await.log;
            log.end = Offset(20);
            let epochs = Arc::make_mut(&mut log.epochs);
            epochs.assign(LeaderEpoch(1), Offset(0));
            epochs.assign(LeaderEpoch(2), Offset(10));

            // The leader epoch of the manifest's writer, and the manifest's end offset.
            for (epoch, end, is_reused) in [(1, 10, false), (1, 11, true), (1, 30, true), (2, 30, false)] {
                let mut manifest =
                    Manifest::empty(&Prefix { cluster: "c".into(), topic_id: TOPIC, partition: 0 });
                manifest.id.epoch = LeaderEpoch(epoch);
                manifest.end = Offset(end);
                assert_eq!(has_reused_offsets(&log, &manifest), is_reused, "epoch {epoch}, end {end}");
            }
        });
    }
}
