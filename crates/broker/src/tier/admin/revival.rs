//! `--with-deleted`: makes the objects that await their deletion part of a restored partition.

use std::{collections::BTreeSet, ops::Range};

use norn_core::{
    controller::Failure,
    producer::Aborted,
    tier::{merge_objects, BuiltObject, Ledger, Manifest, ObjectBuilder, ObjectEntry, ObjectId},
};
use norn_env::task;
use norn_protocol::{
    batch::empty_batch,
    types::{LeaderEpoch, Offset},
};

use super::refusal;
use crate::tier::{
    error::TierError,
    probe::{put_while_mounted, while_mounted},
    TierContext,
};

/// Lowers the start of a restored ledger as far as the store has records. Where no object fits, this puts one.
pub(super) async fn revive(context: &TierContext, ledger: &mut Ledger) -> Result<(), Failure> {
    forget_missing(context, ledger).await?;
    let mut objects = vec![];
    let mut id = ObjectId { sequence: 0, ..ledger.manifest.id };
    for revival in ledger.revivals() {
        let manifest = &ledger.manifest;
        if let Some(whole) = revival.object.filter(|object| object.next == revival.offsets.end) {
            objects.push(whole);
            continue;
        }

        let len = revival.object.map_or(1, |object| object.object_bytes());
        let _memory = context.buffer.acquire(len.min(context.buffer.limit()) as usize).await;
        let built = match revival.object {
            Some(object) => head(context, manifest, object, revival.offsets, id).await?,
            None => gap(context, manifest, revival.offsets, id),
        };
        put_while_mounted(context, &manifest.prefix.records(id), built.parts).await?;
        objects.push(built.entry);
        id.nonce += 1;
    }
    ledger.revive(objects);
    Ok(())
}

/// A ledger still lists the objects that its leader has deleted since.
async fn forget_missing(context: &TierContext, ledger: &mut Ledger) -> Result<(), TierError> {
    if ledger.annex.dropped.is_empty() {
        return Ok(());
    }
    let mut stored = BTreeSet::new();
    for origin in &ledger.manifest.origins {
        stored.extend(while_mounted(context, context.store.list(&origin.prefix.folder())).await?);
    }
    let manifest = &ledger.manifest;
    ledger.annex.dropped.retain(|dropped| stored.contains(&manifest.name_of(&dropped.object)));
    Ok(())
}

/// The first part of an object whose later offsets were uploaded again, as after tiering was switched off and on.
async fn head(
    context: &TierContext,
    manifest: &Manifest,
    object: ObjectEntry,
    offsets: Range<Offset>,
    id: ObjectId,
) -> Result<BuiltObject, Failure> {
    let objects = &context.store.objects;
    let name = manifest.name_of(&object);
    let len = object.object_bytes();
    let bytes = objects.get(&name, 0..len, objects.deadline_for(len)).await.map_err(TierError::from)?;
    let chunk_bytes = context.settings.chunk_bytes;
    let built = task::compute(true, || merge_objects(&[(object, bytes)], offsets, id, chunk_bytes));
    built.map_err(|cause| refusal(format!("the deleted records in {name} cannot be restored: {cause}")))
}

/// A batch without records, with which readers pass the offsets that were deleted before their upload.
fn gap(context: &TierContext, manifest: &Manifest, offsets: Range<Offset>, id: ObjectId) -> BuiltObject {
    let epoch = manifest.epoch_at(offsets.start).unwrap_or(LeaderEpoch(0));
    let mut builder = ObjectBuilder::new(offsets.start, context.settings.chunk_bytes);
    builder.push(empty_batch(offsets.start, offsets.end, epoch).bytes).expect("the batch begins the object");
    builder.finish(id, &Aborted::default())
}
