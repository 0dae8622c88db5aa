//! Reads the objects of a partition, and checks them against their manifest and their checksums.

use std::ops::Range;

use futures::future::try_join_all;
use norn_core::tier::{
    Manifest, ObjectEntry, Prefix,
    api::{Source, Verified},
    is_fork, verify_object,
};
use norn_env::{
    clock::{self, Duration},
    objects::StoreErrorKind,
    task,
};
use norn_protocol::types::{Offset, PartitionIndex};

use super::{catalog, stored};
use crate::{TierContext, error::TierError};

/// A verify command returns after this time, or after `PROBLEMS_MAX` problems. The client can then show its progress, and other
/// commands can take the permit.
const STEP: Duration = Duration::from_secs(5);
const PROBLEMS_MAX: usize = 100;
/// The longest chain of replacements that is followed while an object is being read.
const REPLACEMENTS_MAX: usize = 4;

/// An object that fails to provide some offsets.
struct Problem {
    object: ObjectEntry,
    offsets: Range<Offset>,
    cause: String,
}

/// The manifest to verify, and the problems that are not tied to one of its objects.
struct Current {
    manifest: Manifest,
    problems: Vec<String>,
}

pub(super) async fn partitions(
    context: &TierContext,
    source: &Source,
    partitions: &[(i32, Offset)],
) -> Result<Vec<Verified>, TierError> {
    let mut steps = vec![];
    for (partition, from) in partitions {
        steps.push(from_offset(context, catalog::prefix_of(source, *partition), *from));
    }
    try_join_all(steps).await
}

pub(super) async fn from_offset(
    context: &TierContext,
    prefix: Prefix,
    from: Offset,
) -> Result<Verified, TierError> {
    let mut verified = Verified::default();
    let manifest = match current_manifest(context, &prefix).await {
        Ok(Some(Current { manifest, problems })) => {
            if from == Offset::ZERO {
                verified.problems = problems;
            }
            manifest
        }
        // A fork has only the partitions in which the clones differ.
        Ok(None) if is_fork(prefix.topic_id) => return Ok(verified),
        Ok(None) => {
            return Ok(Verified {
                problems: vec![format!("{} has no manifest", prefix.folder())],
                ..verified
            });
        }
        Err(error) if error.is_lost_object() => {
            return Ok(Verified { problems: vec![error.to_string()], ..verified });
        }
        Err(error) => return Err(error),
    };

    let ends_at = clock::now() + STEP;
    let mut problems = vec![];
    for entry in manifest.objects_from(from) {
        problems.extend(check_twice(context, &manifest, entry).await?);
        verified.objects += 1;
        verified.bytes += entry.bytes;
        if clock::now() >= ends_at || problems.len() >= PROBLEMS_MAX {
            verified.next = Some(entry.next);
            break;
        }
    }
    for Problem { offsets, cause, .. } in confirm(context, &manifest, problems).await? {
        verified.problems.push(format!("offsets {} to {}: {cause}", offsets.start, offsets.end.plus(-1)));
    }
    Ok(verified)
}

/// Returns the problems that really affect readers. Since the check, retention may have deleted an object, or a merge or a
/// repair may have replaced it.
async fn confirm(
    context: &TierContext,
    manifest: &Manifest,
    mut suspected: Vec<Problem>,
) -> Result<Vec<Problem>, TierError> {
    let mut confirmed = vec![];
    for _ in 0..REPLACEMENTS_MAX {
        if suspected.is_empty() {
            break;
        }
        let newer = newer_manifests(context, manifest).await?;
        let start = newer.first().filter(|own| own.prefix == manifest.prefix).unwrap_or(manifest).start;
        suspected.retain(|problem| problem.offsets.end > start);

        let mut replacements: Vec<(&Manifest, ObjectEntry)> = vec![];
        for problem in std::mem::take(&mut suspected) {
            let Some(replacing) = newer.iter().find(|newer| replaces(newer, manifest, &problem, start))
            else {
                confirmed.push(problem);
                continue;
            };
            replacements
                .extend(replacing.replacement_of(&problem.object).iter().map(|object| (replacing, *object)));
        }
        replacements.dedup_by_key(|(_, object)| object.id);
        for (replacing, object) in replacements {
            suspected.extend(check_twice(context, replacing, &object).await?);
        }
    }
    confirmed.extend(suspected);
    Ok(confirmed)
}

/// Returns the partition's current manifest, and the manifests of the origins whose objects another topic maintains.
async fn newer_manifests(context: &TierContext, manifest: &Manifest) -> Result<Vec<Manifest>, TierError> {
    let mut newer = vec![];
    newer.extend(current_manifest(context, &manifest.prefix).await?.map(|current| current.manifest));
    for origin in &manifest.origins {
        if origin.is_owned {
            continue;
        }
        match catalog::newest(&context.store, origin.prefix.clone()).await {
            Err(error) if error.is_lost_object() => {}
            read => newer.extend(read?),
        }
    }
    Ok(newer)
}

/// Whether other objects of `newer` have the problem's records from `start` on.
fn replaces(newer: &Manifest, verified: &Manifest, problem: &Problem, start: Offset) -> bool {
    let first = problem.offsets.start.max(start).max(verified.start);
    let Some(listed) = verified.object_at(first) else { return false };
    // At the offsets that a later folder added, an origin has different records.
    let is_source = |prefix: &Prefix| prefix == verified.prefix_of(listed);
    let has_history =
        is_source(&newer.prefix) || newer.origins.iter().any(|origin| is_source(&origin.prefix));
    let last = listed.next.plus(-1);
    let is_covered = newer.object_at(first).is_some() && newer.object_at(last).is_some();
    let is_same = has_history && is_covered && newer.epoch_at(last) == verified.epoch_at(last);
    is_same && !newer.replacement_of(&problem.object).is_empty()
}

/// Returns the manifest to verify. For a tiered topic of this cluster, this is the one that consumers use. For any other topic,
/// it is the one that a restore would use.
async fn current_manifest(context: &TierContext, prefix: &Prefix) -> Result<Option<Current>, TierError> {
    let image = context.controller.catch_up().await;
    let topic = image.topic(prefix.topic_id).filter(|topic| topic.is_tiered());
    let Some(tier) = topic.and_then(|topic| topic.tier(PartitionIndex(prefix.partition))) else {
        let Some(stored) = Box::pin(stored::read(&context.store, prefix)).await? else { return Ok(None) };
        let mut problems: Vec<_> =
            stored.gaps(&image).iter().take(PROBLEMS_MAX).map(|gap| gap.describe()).collect();
        if !stored.has_manifest {
            problems
                .push(format!("{} has no manifest: a restore rebuilds it from the objects", prefix.folder()));
        }
        return Ok(Some(Current { manifest: stored.manifest, problems }));
    };
    let committed = catalog::committed(context, prefix.clone()).await?;
    let mut manifest = committed.unwrap_or_else(|| Manifest::new(prefix.clone(), tier.start));
    manifest.trim(tier.start);
    Ok(Some(Current { manifest, problems: vec![] }))
}

/// Checks an object, and repeats a failed check, because the bytes may have been corrupted in transit.
async fn check_twice(
    context: &TierContext,
    manifest: &Manifest,
    entry: &ObjectEntry,
) -> Result<Option<Problem>, TierError> {
    let name = manifest.name_of(entry);
    if check(context, &name, entry).await?.is_none() {
        return Ok(None);
    }
    check(context, &name, entry).await
}

/// Checks one object. An error means that the request to the store failed, not that the object is corrupt.
async fn check(context: &TierContext, name: &str, entry: &ObjectEntry) -> Result<Option<Problem>, TierError> {
    let objects = &context.store.objects;
    let problem = |offsets, cause| Problem { object: *entry, offsets, cause };
    let offsets = entry.first..entry.next;
    let len = entry.object_bytes();
    let _memory = context.buffer.acquire(len.min(context.buffer.limit()) as usize).await;
    let object = match objects.get(name, 0..len, objects.deadline_for(len)).await {
        Err(error) if matches!(error.kind(), StoreErrorKind::NotFound | StoreErrorKind::Length) => {
            return Ok(Some(problem(offsets, error.to_string())));
        }
        read => read?,
    };
    Ok(match task::compute(true, || verify_object(&object, entry)) {
        Ok(footer) => {
            let lost = footer.lost(entry).pop();
            lost.map(|lost| problem(lost, "no replica had them at the time of the upload".to_owned()))
        }
        Err(cause) => Some(problem(offsets, format!("{name} is corrupt: {cause}"))),
    })
}
