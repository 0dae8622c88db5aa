//! Reads the objects of a partition, and checks them against their manifest and their checksums.

use std::ops::Range;

use norn_core::tier::{api::Verified, verify_object, Manifest, ObjectEntry, Prefix};
use norn_env::{
    clock::{self, Duration},
    objects::StoreErrorKind,
    task,
};
use norn_protocol::types::{Offset, PartitionIndex};

use super::catalog;
use crate::tier::{error::TierError, TierContext};

/// A command ends after this time or `PROBLEMS_MAX` problems. Its client then shows its progress, and other commands get the permit.
const STEP: Duration = Duration::from_secs(5);
const PROBLEMS_MAX: usize = 100;

pub(super) async fn from_offset(
    context: &TierContext,
    prefix: &Prefix,
    from: Offset,
) -> Result<Verified, TierError> {
    let mut verified = Verified::default();
    let manifest = match current_manifest(context, prefix).await {
        Ok(Some(manifest)) => manifest,
        Ok(None) => {
            return Ok(Verified {
                problems: vec![format!("{} has no manifest", prefix.folder())],
                ..verified
            })
        }
        Err(error) if error.is_lost_object() => {
            return Ok(Verified { problems: vec![error.to_string()], ..verified })
        }
        Err(error) => return Err(error),
    };
    let ends_at = clock::now() + STEP;
    let mut problems = vec![];
    for entry in manifest.objects_from(from) {
        let name = manifest.name_of(entry);
        // The bytes may have changed on their way.
        if check(context, &name, entry).await?.is_some() {
            problems.extend(check(context, &name, entry).await?);
        }
        verified.objects += 1;
        verified.bytes += entry.bytes;
        if clock::now() >= ends_at || problems.len() >= PROBLEMS_MAX {
            verified.next = Some(entry.next);
            break;
        }
    }
    if !problems.is_empty() {
        // Retention may have deleted the objects since.
        let start = current_manifest(context, prefix).await?.map_or(manifest.start, |now| now.start);
        let kept = problems.into_iter().filter(|(offsets, _)| offsets.end > start);
        verified.problems.extend(kept.map(|(offsets, cause)| {
            format!("offsets {} to {}: {cause}", offsets.start, offsets.end.plus(-1))
        }));
    }
    Ok(verified)
}

/// For a topic of this cluster, the manifest that consumers need. For any other, the one that a restore would take.
async fn current_manifest(context: &TierContext, prefix: &Prefix) -> Result<Option<Manifest>, TierError> {
    let committed =
        || context.controller.image().topic(prefix.topic_id)?.tier(PartitionIndex(prefix.partition));
    context.controller.catch_up().await;
    while let Some(tier) = committed() {
        let Some(id) = tier.manifest else { return Ok(Some(Manifest::new(prefix.clone(), tier.start))) };
        match context.store.manifest(prefix, id).await {
            Ok(mut manifest) => {
                manifest.trim(tier.start);
                return Ok(Some(manifest));
            }
            Err(error) if error.is_lost_object() && committed() != Some(tier) => {}
            Err(error) => return Err(error),
        }
    }
    catalog::newest(&context.store, prefix.clone()).await
}

/// The offsets that the object fails to provide, and why. An error means that the store has failed.
async fn check(
    context: &TierContext,
    name: &str,
    entry: &ObjectEntry,
) -> Result<Option<(Range<Offset>, String)>, TierError> {
    let store = &context.store;
    let offsets = entry.first..entry.next;
    let _memory = context.buffer.acquire(entry.object_bytes().min(context.buffer.limit()) as usize).await;
    let object = match store.objects.get_whole(name, entry.object_bytes(), store.deadline()).await {
        Err(error) if matches!(error.kind(), StoreErrorKind::NotFound | StoreErrorKind::Length) => {
            return Ok(Some((offsets, error.to_string())))
        }
        read => read?,
    };
    Ok(match task::compute(true, || verify_object(&object, entry)) {
        Ok(footer) => footer
            .lost(entry)
            .pop()
            .map(|lost| (lost, "no replica had them when they were copied".to_owned())),
        Err(cause) => Some((offsets, format!("{name} is corrupt: {cause}"))),
    })
}
