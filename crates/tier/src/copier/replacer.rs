//! Replaces objects with new ones that cover the same offsets. This applies to missing, corrupt and small objects, and to an
//! object that straddles the remote log end offset.
//!
//! The old objects may hold the only copy of the records, so each new object is read back before a manifest lists it.

use std::ops::Range;

use bytes::Bytes;
use futures::future::try_join_all;
use norn_core::{
    metadata::Tier,
    tier::{BuiltObject, FormatError, Manifest, ObjectEntry, Salvage, merge_objects},
};
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_protocol::types::Offset;
use tracing::{debug, error, warn};

use super::draft::Draft;
use crate::{
    TierContext,
    error::TierError,
    probe::while_mounted,
    source::Source,
    store::{LONG_BYTES, is_long},
};

/// The longest time that a manifest is delayed while other partitions replace their objects.
const QUEUE_TIMEOUT: Duration = Duration::from_millis(500);
/// The maximum number of a merge's source objects that are downloaded concurrently.
const DOWNLOADS_AT_ONCE: usize = 8;

#[derive(Default)]
pub(super) struct Replacer {
    source: Source,
}

impl Replacer {
    /// Runs the due repairs and merges. No new replacement starts after half a manifest interval, and uploads then get a whole
    /// interval.
    pub async fn step(&mut self, draft: &mut Draft<'_>, may_merge: bool) -> Result<(), TierError> {
        let led = draft.led;
        let context = &led.context;
        if !is_due(draft, may_merge) {
            return Ok(());
        }
        let queue_deadline = clock::now() + QUEUE_TIMEOUT.min(context.manifest_interval());
        let Ok(_slot) = clock::wait_until(queue_deadline, context.replacers.acquire(1)).await else {
            return Ok(());
        };

        let permit = context.permits.acquire(1).await;
        let Some(snapshot) = draft.owned_snapshot() else { return Ok(()) };
        let manifest = draft.manifest(&snapshot).await?;
        drop(permit);
        let tier = snapshot.tier;
        // A new leader knows the outcomes of transactions only once its high watermark has caught up.
        let stable = snapshot.view.last_stable.max(snapshot.view.log.start).min(tier.end);
        let mut repairs = manifest.objects_within(tier.start..tier.end).to_vec();
        repairs.retain(|object| object.next <= stable && led.proofs.lock().is_suspect(object.id));
        let merges = if may_merge {
            task::compute(is_long(&manifest), || draft.merges(&snapshot, &manifest))
        } else {
            vec![]
        };
        drop(snapshot);

        if let Some(straddler) = manifest.straddler(&tier) {
            return self.repair(draft, &manifest, straddler, &tier).await;
        }
        let ends_at = clock::now() + context.manifest_interval() / 2;
        for object in &repairs {
            self.repair(draft, &manifest, object, &tier).await?;
            if ends_at <= clock::now() {
                return Ok(());
            }
        }
        for sources in merges {
            merge(draft, &manifest, sources, &tier).await?;
            if ends_at <= clock::now() {
                break;
            }
        }
        Ok(())
    }

    /// Replaces a suspect object if it really is missing or corrupt, or replaces the object that straddles the remote log end
    /// offset.
    async fn repair(
        &mut self,
        draft: &mut Draft<'_>,
        manifest: &Manifest,
        object: &ObjectEntry,
        tier: &Tier,
    ) -> Result<(), TierError> {
        let led = draft.led;
        let context = &led.context;
        let name = manifest.name_of(object);
        let offsets = object.first.max(tier.start)..object.next.min(tier.end);
        let is_straddler = object.next > tier.end;
        let Some(local_start) = led.snapshot().map(|snapshot| snapshot.view.log.start) else { return Ok(()) };
        let _memory = context.buffer.acquire(2 * object.object_bytes() as usize).await;
        let downloaded = download(context, manifest, object).await?;
        // Records that were deleted meanwhile are not lost. The next attempt leaves them out.
        let is_trimmed = || led.tier().is_none_or(|latest| latest.start > offsets.start);
        if is_trimmed() {
            return Ok(());
        }
        match downloaded {
            Some(_) if !is_straddler => {
                led.proofs.lock().proven(object, clock::now());
                return Ok(());
            }
            Some(bytes) => {
                // If the tier ends in the middle of one of the object's batches, the records come from the local disks or from
                // the object's valid batches.
                if let Ok(cut) = build(draft, vec![(*object, bytes)], offsets.clone()) {
                    let entry = put_proven(draft, manifest, cut).await?;
                    draft.base.amendments.replace(&[*object], vec![entry], tier);
                    return Ok(());
                }
            }
            None if !is_straddler && offsets.end <= local_start => {
                // The object stays in the manifest, so that the operator can restore it.
                let lost = led.lost_records(name, offsets);
                error!(code = "tier-object-lost", log = %led.name, "{lost}");
                context.metrics.tier.errors.inc();
                led.proofs.lock().mark_lost(object.id);
                return Ok(());
            }
            None => {}
        }

        let copied = self.copy_again(draft, manifest, object, offsets.clone()).await;
        let (pieces, lost) = copied.inspect_err(|_| draft.needs_listing = true)?;
        if lost > 0 && is_trimmed() {
            draft.needs_listing = true;
            return Ok(());
        }
        draft.base.amendments.replace(&[*object], pieces, tier);
        context.metrics.tier.repaired_objects.inc();
        context.metrics.tier.lost_offsets.inc_by(lost);
        if lost == 0 {
            warn!(log = %led.name, "{name} is missing or corrupt: its records were uploaded again");
        } else {
            error!(
                code = "tier-object-partly-lost",
                log = %led.name,
                "{name} is missing or corrupt, and the local disks lack {lost} of its offsets: the others \
                 were uploaded again, and `norn tier verify` lists the lost ones"
            );
        }
        Ok(())
    }

    /// Uploads these offsets of an object again, from the local disks or else from the object's valid batches. Also returns the
    /// number of lost offsets.
    async fn copy_again(
        &mut self,
        draft: &mut Draft<'_>,
        manifest: &Manifest,
        object: &ObjectEntry,
        mut offsets: Range<Offset>,
    ) -> Result<(Vec<ObjectEntry>, u64), TierError> {
        let led = draft.led;
        let context = &led.context;
        let mut pieces = vec![];
        let mut lost = 0;
        while !offsets.is_empty() {
            let snapshot = led.snapshot().ok_or(TierError::PartitionUnavailable)?;
            let mut unreadable = offsets.start..offsets.end.min(snapshot.view.log.start);
            if unreadable.is_empty() {
                if snapshot.view.last_stable < offsets.end {
                    return Err(TierError::PartitionUnavailable);
                }
                let bytes_max = draft.put_size.bytes();
                let local =
                    self.source.read(led, &snapshot, draft.next_id(), offsets.clone(), bytes_max).await?;
                if local.entry.next > offsets.end {
                    let name = manifest.name_of(object);
                    return Err(TierError::LostRecords { name, first: offsets.start, next: offsets.end });
                }
                if local.entry.bytes > 0 {
                    drop(snapshot);
                    offsets.start = local.entry.next;
                    pieces.push(put_proven(draft, manifest, local).await?);
                    continue;
                }
                unreadable.end = local.entry.next;
            }
            drop(snapshot);

            let salvage = salvage(context, manifest, object).await?;
            while offsets.start < unreadable.end {
                let (piece, gaps) = salvage.object(
                    offsets.start..unreadable.end,
                    draft.next_id(),
                    context.settings.chunk_bytes,
                );
                offsets.start = piece.entry.next;
                lost += gaps;
                pieces.push(put_proven(draft, manifest, piece).await?);
            }
        }
        Ok((pieces, lost))
    }
}

fn is_due(draft: &Draft<'_>, may_merge: bool) -> bool {
    let Some(summary) = &draft.base.summary else { return false };
    let has_work =
        summary.has_straddler || (may_merge && summary.has_merges) || draft.led.proofs.lock().has_suspects();
    has_work && draft.base.is_inspected && !draft.base.amendments.has_replacements()
}

async fn merge(
    draft: &mut Draft<'_>,
    manifest: &Manifest,
    objects: &[ObjectEntry],
    tier: &Tier,
) -> Result<(), TierError> {
    let led = draft.led;
    let context = &led.context;
    let bytes: u64 = objects.iter().map(ObjectEntry::object_bytes).sum();
    let _memory = context.buffer.acquire(bytes as usize).await;
    context.require_space().await?;
    let mut sources = vec![];
    for some in objects.chunks(DOWNLOADS_AT_ONCE) {
        let downloads: Vec<_> = some.iter().map(|object| download(context, manifest, object)).collect();
        let downloaded = try_join_all(downloads).await?;
        for (object, bytes) in some.iter().zip(downloaded) {
            match bytes {
                Some(bytes) => sources.push((*object, bytes)),
                None => led.proofs.lock().suspect(object.id),
            }
        }
    }
    if sources.len() < objects.len() {
        return Ok(());
    }

    let first = &objects[0];
    match build(draft, sources, first.first..objects[objects.len() - 1].next) {
        Ok(merged) => {
            let entry = put_proven(draft, manifest, merged).await?;
            draft.base.amendments.replace(objects, vec![entry], tier);
            context.metrics.tier.merged_objects.inc_by(objects.len() as u64);
            debug!(log = %led.name, objects = objects.len(), first = %entry.first, next = %entry.next, "objects merged");
        }
        Err(cause) => {
            warn!(log = %led.name, "{} cannot be merged with the following objects: {cause}", manifest.name_of(first));
            led.proofs.lock().mark_lost(first.id);
        }
    }
    Ok(())
}

/// Builds the replacement object. It shares the memory of the source objects, which is freed after the upload.
fn build(
    draft: &mut Draft<'_>,
    sources: Vec<(ObjectEntry, Bytes)>,
    offsets: Range<Offset>,
) -> Result<BuiltObject, FormatError> {
    let id = draft.next_id();
    let chunk_bytes = draft.led.context.settings.chunk_bytes;
    let bytes: usize = sources.iter().map(|(_, bytes)| bytes.len()).sum();
    task::compute(bytes > LONG_BYTES, move || merge_objects(&sources, offsets, id, chunk_bytes))
}

/// Downloads and verifies an object. Returns `None` if it is missing or corrupt.
async fn download(
    context: &TierContext,
    manifest: &Manifest,
    object: &ObjectEntry,
) -> Result<Option<Bytes>, TierError> {
    let _permit = context.permits.acquire(1).await;
    while_mounted(context, context.store.object(&manifest.name_of(object), object)).await
}

async fn salvage(
    context: &TierContext,
    manifest: &Manifest,
    object: &ObjectEntry,
) -> Result<Salvage, TierError> {
    let _permit = context.permits.acquire(1).await;
    let bytes = while_mounted(context, context.store.remains(&manifest.name_of(object), object)).await?;
    Ok(task::compute(bytes.len() > LONG_BYTES, || Salvage::of(&bytes, object, manifest)))
}

async fn put_proven(
    draft: &mut Draft<'_>,
    manifest: &Manifest,
    object: BuiltObject,
) -> Result<ObjectEntry, TierError> {
    let led = draft.led;
    let entry = object.entry;
    led.context.require_space().await?;
    draft.put(object).await?;
    let read = download(&led.context, manifest, &entry).await;
    let proven = read.and_then(|bytes| bytes.ok_or_else(|| TierError::NotKept(manifest.name_of(&entry))));
    draft.needs_listing |= proven.is_err();
    proven.map(|_| entry)
}
