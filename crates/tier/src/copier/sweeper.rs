//! Deletes a partition's garbage and the objects whose deletion delay has expired. Its listings also find forks, and objects
//! that are missing or too short.
//!
//! It lists the folder at the start of the epoch, after a failed put, and daily.

use std::sync::atomic::Ordering::Relaxed;

use norn_core::{
    metadata::Tier,
    tier::{Manifest, ObjectEntry, ObjectId, ObjectKind, ObjectName, Prefix},
};
use norn_env::{
    clock::{self, Instant},
    objects::Listed,
    task,
};
use norn_protocol::types::Offset;

use super::{draft::Draft, invariants};
use crate::{
    error::TierError,
    forks,
    led::{LedPartition, Snapshot},
    probe::while_mounted,
    store::{LONG_OBJECTS, names_of},
};

/// A partition with a fork is listed after this number of manifest intervals, since only a listing shows the fork's purge.
const FORK_INTERVALS: u32 = 10;

#[derive(Default)]
pub(super) struct Sweeper {
    list_at: Option<Instant>,
    /// The records below this offset were purged, that is, deleted without the deletion delay.
    purged_below: Offset,
    /// The first object that was missing from the last listing and whose records are not on the local disks.
    lost: Option<Lost>,
}

struct Lost {
    name: String,
    object: ObjectEntry,
}

impl Sweeper {
    pub async fn step(&mut self, draft: &mut Draft<'_>) -> Result<(), TierError> {
        let led = draft.led;
        let Some(tier) = draft.owned_snapshot().map(|snapshot| snapshot.tier) else { return Ok(()) };
        if !self.is_due(draft, &tier) && draft.base.garbage.is_empty() && self.lost.is_none() {
            return Ok(());
        }

        let _permit = led.context.permits.acquire(1).await;
        let Some(snapshot) = draft.owned_snapshot() else { return Ok(()) };
        let tier = snapshot.tier;
        let garbage = std::mem::take(&mut draft.base.garbage);
        let deleted = led.delete(&tier, &garbage).await;
        draft.needs_listing |= deleted.is_err();
        if !draft.needs_listing {
            draft.waiting.clear_garbage();
        }
        if self.is_due(draft, &tier) {
            let mut manifest = draft.manifest(&snapshot).await?;
            let listed = self.list(draft, &snapshot, &mut manifest).await;
            if cfg!(debug_assertions) && listed.is_ok() {
                invariants::check_listed(draft, &tier, self.list_at);
            }
            let expired = self.delete_due(draft, &tier, &mut manifest).await;
            draft.summarise(&snapshot, &manifest);
            listed.and(expired)?;
        }
        deleted?;
        self.report_lost(draft, &tier).await
    }

    fn is_listing_due(&self, draft: &Draft<'_>) -> bool {
        draft.needs_listing || self.list_at.is_none_or(|at| at <= clock::now())
    }

    fn is_due(&self, draft: &Draft<'_>, tier: &Tier) -> bool {
        let led = draft.led;
        let Some(summary) = &draft.base.summary else { return true };
        let delay = led.delay(tier);
        let is_purged = delay.purged_below() != self.purged_below;
        let has_due = summary.oldest_deletion_ms.is_some_and(|at_ms| is_purged || delay.is_over(at_ms));
        (has_due && led.context.may_delete())
            || self.is_listing_due(draft)
            || led.is_manifest_in_doubt.load(Relaxed)
    }

    /// Deletes the objects whose deletion delay has expired. This needs no put, so it also works in a full store.
    async fn delete_due(
        &mut self,
        draft: &mut Draft<'_>,
        tier: &Tier,
        manifest: &mut Manifest,
    ) -> Result<(), TierError> {
        let led = draft.led;
        if tier.manifest != Some(manifest.id) || !draft.base.is_inspected {
            return Ok(());
        }
        let delay = led.delay(tier);
        let mut due = manifest.due_objects(&delay);
        if draft.base.is_blocked {
            // A restore would find these objects missing until the next manifest. They are therefore deleted first only if the
            // store has no space for that manifest.
            due.extend(manifest.trimmed_objects(delay.purged_below()));
        }
        let names: Vec<_> = due.iter().map(|object| manifest.name_of(object)).collect();
        if led.delete(tier, &names).await? {
            draft.base.amendments.forget(&due, manifest);
            self.purged_below = delay.purged_below();
        }
        Ok(())
    }

    /// Lists the partition's folders, if that is due.
    async fn list(
        &mut self,
        draft: &mut Draft<'_>,
        snapshot: &Snapshot,
        manifest: &mut Manifest,
    ) -> Result<(), TierError> {
        if !self.is_listing_due(draft) {
            return Ok(());
        }
        let led = draft.led;
        let context = &led.context;
        let own = while_mounted(context, context.store.listing(&led.prefix)).await?;
        let later: Vec<_> = own
            .iter()
            .filter_map(|object| ObjectName::parse(&object.name))
            .filter(|name| Some(name.id) > snapshot.tier.manifest)
            .collect();
        let manifests: Vec<_> =
            later.iter().filter(|name| name.kind == ObjectKind::Manifest).map(|name| name.id).collect();
        let foreign = manifests.iter().copied().filter(|id| id.epoch > led.epoch).max();
        // The manifest may be from a newer leader that this broker has not heard of yet.
        if foreign.is_some() && !led.still_leads(&snapshot.tier).await? {
            return Ok(());
        }
        inspect(draft, snapshot, manifest, manifests).await?;
        draft.base.is_inspected = true;
        draft.base.has_orphans = later.iter().any(|name| draft.uploads.passes_over(name.id));

        self.lost = None;
        if snapshot.tier.manifest == Some(manifest.id) {
            for prefix in manifest.owned_prefixes() {
                if prefix != led.prefix {
                    let listed = while_mounted(context, context.store.listing(&prefix)).await?;
                    self.sweep(draft, snapshot, manifest, &prefix, &listed).await?;
                }
            }
            self.sweep(draft, snapshot, manifest, &led.prefix, &own).await?;
            draft.waiting.clear_garbage();
        }
        if let Some(id) = foreign.filter(|id| Some(*id) > draft.base.rival) {
            return Err(TierError::ForeignManifest(led.prefix.manifest(id)));
        }

        let mut interval = context.settings.sweep_interval;
        if !draft.base.kept.is_empty() {
            interval = interval.min(FORK_INTERVALS * context.manifest_interval());
        }
        self.list_at = Some(clock::now() + interval);
        draft.needs_listing = false;
        Ok(())
    }

    /// Compares one folder with the committed manifest.
    async fn sweep(
        &mut self,
        draft: &Draft<'_>,
        snapshot: &Snapshot,
        manifest: &Manifest,
        prefix: &Prefix,
        listed: &[Listed],
    ) -> Result<(), TierError> {
        let garbage = task::compute(listed.len() > LONG_OBJECTS, || {
            self.note_missing(draft.led, snapshot, manifest, prefix, listed);
            manifest.garbage_among(names_of(listed), &draft.base.kept)
        });
        draft.led.delete(&snapshot.tier, &garbage).await.map(drop)
    }

    fn note_missing(
        &mut self,
        led: &LedPartition,
        snapshot: &Snapshot,
        manifest: &Manifest,
        prefix: &Prefix,
        listed: &[Listed],
    ) {
        let tiered = manifest.objects_within(snapshot.tier.start..snapshot.tier.end);
        for object in tiered.iter().filter(|object| manifest.prefix_of(object) == prefix) {
            let name = manifest.name_of(object);
            let found = listed.binary_search_by(|other| other.name.cmp(&name));
            if found.is_ok_and(|at| listed[at].len >= object.object_bytes()) {
                continue;
            }
            if object.next > snapshot.view.log.start {
                led.proofs.lock().suspect(object.id);
            } else if self.lost.is_none() {
                self.lost = Some(Lost { name, object: *object });
            }
        }
    }

    /// Fails until the operator has restored the lost object, or until its records are deleted.
    async fn report_lost(&mut self, draft: &mut Draft<'_>, tier: &Tier) -> Result<(), TierError> {
        let Some(Lost { name, object }) = &self.lost else { return Ok(()) };
        let led = draft.led;
        let footer = while_mounted(&led.context, led.context.store.footer(name, object)).await?;
        if footer.is_none() && object.next > tier.start {
            return Err(led.lost_records(name.clone(), object.first.max(tier.start)..object.next));
        }
        // Further objects may be lost.
        self.lost = None;
        draft.needs_listing = true;
        Ok(())
    }
}

/// Preserves the forks among the `later` manifests and in the committed one, and releases the purged forks.
async fn inspect(
    draft: &mut Draft<'_>,
    snapshot: &Snapshot,
    manifest: &mut Manifest,
    later: Vec<ObjectId>,
) -> Result<(), TierError> {
    let led = draft.led;
    let context = &led.context;
    let tier = &snapshot.tier;
    let base = &mut draft.base;
    if let Some(rival) = while_mounted(context, context.store.newest_readable(&led.prefix, later)).await? {
        // The records from before tiering was switched off were deleted on purpose.
        if !tier.is_switched_off() {
            let forked = forks::preserve(led, snapshot, manifest, &rival, &mut base.amendments).await?;
            base.amendments.preserve(forked, manifest);
        }
        // This must come last, because these entries show whether the rival's writer has displaced records of this tier.
        base.amendments.preserve(manifest.forked_in(&rival), manifest);
        base.rival = Some(rival.id);
    }

    let forked = match tier.manifest {
        Some(id) if id != manifest.id => forks::discover(context, manifest).await?,
        Some(_) if manifest.end > tier.end => {
            forks::preserve(led, snapshot, manifest, manifest, &mut base.amendments).await?
        }
        _ => vec![],
    };
    base.amendments.preserve(forked, manifest);
    base.kept = forks::release_purged(context, manifest, &mut base.amendments).await?;
    Ok(())
}
