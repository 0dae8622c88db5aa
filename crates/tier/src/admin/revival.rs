//! Recovers records that are waiting for deletion: adds deleted objects to a restored partition, and copies those that the
//! partition cannot own.

use std::{collections::BTreeSet, ops::Range};

use norn_core::{
    controller::Failure,
    producer::Aborted,
    tier::{BuiltObject, Manifest, ObjectBuilder, ObjectEntry, ObjectId, merge_objects},
};
use norn_env::{objects::StoreErrorKind, task};
use norn_protocol::{
    ErrorCode,
    batch::empty_batch,
    types::{LeaderEpoch, Offset},
};
use tracing::warn;

use super::refusal;
use crate::{
    TierContext,
    error::TierError,
    probe::{put_while_mounted, while_mounted},
};

/// The maximum number of offsets that one empty batch can span.
const BATCH_OFFSETS_MAX: u64 = 1 << 31;

/// The objects that were missing or corrupt when they were to be copied.
#[derive(Default)]
pub(super) struct Uncopied {
    count: usize,
    first_cause: Option<String>,
}

impl Uncopied {
    pub fn add(&mut self, other: Uncopied) {
        self.count += other.count;
        self.first_cause = self.first_cause.take().or(other.first_cause);
    }

    /// Fails if an object could not be copied.
    pub fn require_none(&self) -> Result<(), Failure> {
        let Some(cause) = &self.first_cause else { return Ok(()) };
        Err(refusal(format!(
            "{} of its objects could not be copied ({cause}). Repeat the command once `norn tier verify` \
             passes for the source, or pass --accept-loss to restore the rest",
            self.count
        )))
    }

    pub fn warning(&self, copy: &str) -> Option<String> {
        let cause = self.first_cause.as_ref()?;
        Some(format!(
            "{} of its objects could not be copied ({cause}): keep the source until `norn tier verify` passes for it, then delete \
             topic {copy} and repeat the command",
            self.count
        ))
    }
}

/// Lowers the start offset of a restored manifest as far as the store has records. Where no existing object fits, it uploads a
/// new one.
pub(super) async fn revive(context: &TierContext, manifest: &mut Manifest) -> Result<(), Failure> {
    forget_missing(context, manifest).await?;
    let mut objects = vec![];
    let mut id = unused_id(manifest);
    for revival in manifest.revivals() {
        if let Some(whole) = revival.object.filter(|object| object.next == revival.offsets.end) {
            objects.push(whole);
            continue;
        }

        let len = revival.object.map_or(1, |object| object.object_bytes());
        let _memory = context.buffer.acquire(len.min(context.buffer.limit()) as usize).await;
        let built = match revival.object {
            Some(object) => rebuild(context, manifest, object, revival.offsets, id).await?,
            None => gap(context, manifest, revival.offsets, id),
        };
        put_while_mounted(context, &manifest.prefix.records(id), built.parts).await?;
        objects.push(built.entry);
        id.nonce += 1;
    }
    manifest.revive(objects);
    Ok(())
}

/// Uploads an empty object for each range of lost offsets, so that consumers can skip the range.
pub(super) async fn fill(
    context: &TierContext,
    manifest: &mut Manifest,
    holes: Vec<Range<Offset>>,
) -> Result<(), Failure> {
    let mut id = unused_id(manifest);
    for hole in holes {
        if hole.end.0.abs_diff(hole.start.0) > BATCH_OFFSETS_MAX {
            return Err(refusal(format!(
                "too many offsets are missing before {}: move the older objects out of the topic's folder",
                hole.end
            )));
        }
        let built = gap(context, manifest, hole, id);
        put_while_mounted(context, &manifest.prefix.records(id), built.parts).await?;
        let index = manifest.objects.partition_point(|object| object.first < built.entry.first);
        manifest.objects.insert(index, built.entry);
        id.nonce += 1;
    }
    Ok(())
}

/// Returns the id for the restore's next object. The objects that the restore has already uploaded use the lowest ids.
fn unused_id(manifest: &Manifest) -> ObjectId {
    let own = manifest.objects.iter().filter(|object| object.origin == 0).count() as u64;
    ObjectId { sequence: 0, nonce: manifest.id.nonce + own, ..manifest.id }
}

/// Replaces the objects of other folders with copies in the restored partition's own folder.
pub(super) async fn copy(context: &TierContext, manifest: &mut Manifest) -> Result<Uncopied, Failure> {
    let mut uncopied = Uncopied::default();
    let mut objects = manifest.objects.clone();
    let mut id = unused_id(manifest);
    for object in &mut objects {
        if object.origin == 0 {
            continue;
        }
        let _memory =
            context.buffer.acquire(object.object_bytes().min(context.buffer.limit()) as usize).await;
        match rebuild(context, manifest, *object, object.first..object.next, id).await {
            Ok(built) => {
                put_while_mounted(context, &manifest.prefix.records(id), built.parts).await?;
                *object = built.entry;
                id.nonce += 1;
            }
            // One lost object must not block the copying of the others. Readers report it, or find its replacement.
            Err(failure) if failure.code == ErrorCode::CorruptMessage => {
                warn!(topic_id = %manifest.prefix.topic_id, "a restore could not copy an object: {}", failure.message);
                uncopied.add(Uncopied { count: 1, first_cause: Some(failure.message) });
            }
            Err(failure) => return Err(failure),
        }
    }
    manifest.objects = objects;
    Ok(uncopied)
}

/// Removes the objects that the manifest still lists although its leader has since deleted them.
async fn forget_missing(context: &TierContext, manifest: &mut Manifest) -> Result<(), TierError> {
    if manifest.extension.dropped.is_empty() {
        return Ok(());
    }
    let mut stored = BTreeSet::new();
    for origin in &manifest.origins {
        stored.extend(while_mounted(context, context.store.list(&origin.prefix.folder())).await?);
    }
    manifest.retain_dropped(|manifest, dropped| stored.contains(&manifest.name_of(&dropped.object)));
    Ok(())
}

/// Builds a copy of an object. Only the first part is copied if later offsets were uploaded again, for example after tiering
/// was switched off and on.
async fn rebuild(
    context: &TierContext,
    manifest: &Manifest,
    object: ObjectEntry,
    offsets: Range<Offset>,
    id: ObjectId,
) -> Result<BuiltObject, Failure> {
    let objects = &context.store.objects;
    let name = manifest.name_of(&object);
    let len = object.object_bytes();
    let bytes = match objects.get(&name, 0..len, objects.deadline_for(len)).await {
        Err(error) if error.kind() == StoreErrorKind::Length => {
            return Err(Failure { code: ErrorCode::CorruptMessage, message: error.to_string() });
        }
        read => read.map_err(TierError::from)?,
    };
    let chunk_bytes = context.settings.chunk_bytes;
    let built = task::compute(true, || merge_objects(&[(object, bytes)], offsets, id, chunk_bytes));
    built.map_err(|cause| Failure {
        code: ErrorCode::CorruptMessage,
        message: format!("the records in {name} cannot be restored: {cause}"),
    })
}

/// Builds an object with an empty batch, which lets readers skip the offsets that were deleted before they were uploaded.
fn gap(context: &TierContext, manifest: &Manifest, offsets: Range<Offset>, id: ObjectId) -> BuiltObject {
    let epoch = manifest.epoch_at(offsets.start).unwrap_or(LeaderEpoch(0));
    let mut builder = ObjectBuilder::new(offsets.start, context.settings.chunk_bytes);
    builder
        .push(empty_batch(offsets.start, offsets.end, epoch).bytes)
        .expect("the batch must be the first of the object");
    builder.finish(id, &Aborted::default())
}
