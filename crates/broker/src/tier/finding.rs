//! Reconciles a partition's tier with the store, when either has lost something. Nothing here changes an object.

use std::sync::atomic::Ordering::Relaxed;

use norn_core::{
    metadata::Tier,
    tier::{newest_manifest, Manifest, ObjectKind, ObjectName, TierChange},
};
use norn_log::LogView;
use norn_protocol::types::Offset;
use tracing::{info, warn};

use super::{
    error::TierError,
    led::{LedPartition, Snapshot},
    probe::{check_marker, while_mounted},
};

/// The tier's manifest; an empty one before the first commit.
pub(super) async fn committed_manifest(led: &LedPartition, now: &Snapshot) -> Result<Manifest, TierError> {
    let manifest = if now.tier.has_records() { now.tier.manifest } else { None };
    let read = match manifest {
        Some(id) => while_mounted(&led.context, led.context.store.manifest(&led.prefix, id)).await,
        None => while_mounted(&led.context, obsolete_manifest(led, &now.tier)).await,
    };
    match read {
        Err(cause) if cause.is_lost_object() => {
            led.is_manifest_in_doubt.store(true, Relaxed);
            if now.tier.start >= now.view.log.start {
                begin_anew(led, now).await?;
            } else {
                find_manifest(led, now).await?;
            }
            Err(TierError::LostManifest { cause: Box::new(cause), local_start: now.view.log.start })
        }
        read => read.inspect(|_| led.is_manifest_in_doubt.store(false, Relaxed)),
    }
}

/// The manifest of a tier without records. It is empty if the store has lost it, or if the topic was switched off since.
async fn obsolete_manifest(led: &LedPartition, tier: &Tier) -> Result<Manifest, TierError> {
    let store = &led.context.store;
    match tier.manifest {
        Some(id) => match store.manifest(&led.prefix, id).await {
            Err(error) if error.is_lost_object() => {}
            read => return read,
        },
        None if tier.generation == 0 => return Ok(Manifest::new(led.prefix.clone(), Offset::ZERO)),
        None => {}
    }
    let names = store.list(&led.prefix.folder()).await?;
    store.empty_manifest(&led.prefix, &names).await
}

/// Commits the store's newest manifest, if the metadata does not know it.
pub(super) async fn find_manifest(led: &LedPartition, now: &Snapshot) -> Result<(), TierError> {
    let store = &led.context.store;
    let tier = now.tier;
    let names = while_mounted(&led.context, store.list(&led.prefix.folder())).await?;
    let id = newest_manifest(&names).filter(|id| Some(*id) > tier.manifest);
    let newest = match id {
        Some(id) if tier.is_outdated => Tier::of(&store.manifest(&led.prefix, id).await?),
        // The log has gone its own way since.
        Some(id) => Tier::of(&store.manifest(&led.prefix, id).await?.ending_at(tier.end)),
        None if !tier.is_outdated => return Ok(()),
        // The lost metadata has deleted the topic, or switched it off.
        None if tier.has_records() && names.iter().all(|name| ObjectName::parse(name).is_none()) => {
            return begin_anew(led, now).await;
        }
        None => {
            led.is_manifest_in_doubt.store(newest_manifest(&names) < tier.manifest, Relaxed);
            tier
        }
    };
    let is_continued = newest.end <= tier.end || continues(&now.view.log, &newest);
    if tier.is_outdated {
        norn_env::sometimes!("tier manifest found after a recovery");
        info!(log = %led.name, known = %tier.end, found = %newest.end, "read the tiered end from the remote storage");
    }
    led.commit(&tier, TierChange::Found { newest, is_continued }).await;
    Ok(())
}

/// Commits an empty tier at the local start, so that all records on the disk stay and are copied again.
async fn begin_anew(led: &LedPartition, now: &Snapshot) -> Result<(), TierError> {
    // A store that has lost its marker since the last check may be another, which lacks the objects too.
    check_marker(&led.context).await?;
    let start = now.tier.start.max(now.view.log.start);
    warn!(log = %led.name, %start, "the remote storage no longer has this partition: copying begins again at the local start");
    let newest = Tier { start, end: start, manifest: now.tier.manifest, is_trimmed: true, ..Tier::default() };
    led.commit(&now.tier, TierChange::Found { newest, is_continued: true }).await;
    Ok(())
}

/// Whether recovered metadata may have forgotten that the topic was tiered before. Only the store then has the records below the local
/// start, and a first manifest without them would make them garbage.
pub(super) fn may_have_forgotten(led: &LedPartition, now: &Snapshot) -> bool {
    let is_first = now.tier.manifest.is_none() && now.tier.generation == 0;
    is_first && now.tier.start < now.view.log.start && led.context.controller.members().recovery() > 0
}

/// Commits those records, or that there are none.
pub(super) async fn find_forgotten(led: &LedPartition, now: &Snapshot) -> Result<(), TierError> {
    let store = &led.context.store;
    let log = &now.view.log;
    let names = while_mounted(&led.context, store.list(&led.prefix.folder())).await?;
    let mut newest = now.tier;
    if let Some(id) = newest_manifest(&names) {
        let manifest = store.manifest(&led.prefix, id).await?;
        // The log has all later records, and may have got others at their offsets since.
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

/// Fails if one of these objects is a manifest of a leader epoch that the partition has not reached. No manifest of this leader outranks it.
pub(super) async fn reject_foreign(led: &LedPartition, names: &[ObjectName]) -> Result<(), TierError> {
    let later = names.iter().rfind(|name| name.kind == ObjectKind::Manifest && name.id.epoch > led.epoch);
    let Some(later) = later else { return Ok(()) };
    // It may be that of a successor, of which this broker has not heard yet.
    led.context.controller.current_image(led.context.store.deadline()).await?;
    led.snapshot().map_or(Ok(()), |_| Err(TierError::ForeignManifest(led.prefix.manifest(later.id))))
}

fn continues(log: &LogView, tier: &Tier) -> bool {
    let last_epoch = if log.start < tier.end { log.epoch_at(tier.end.plus(-1)) } else { None };
    tier.is_continued_by(log.end, last_epoch)
}
