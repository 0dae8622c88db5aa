//! Reconstructs the contents of a lost manifest from the partition's objects.

use std::collections::BTreeSet;

use norn_core::tier::{Amendments, EpochSearch, EpochStart, Manifest, ObjectEntry, ObjectKind, ObjectName};

use super::{
    error::TierError,
    forks,
    led::LedPartition,
    store::{Store, manifest_ids},
};

/// Returns the newest readable manifest including all forks, and the objects that it does not list.
pub(super) async fn gather(led: &LedPartition) -> Result<(Manifest, Vec<ObjectEntry>), TierError> {
    let store = &led.context.store;
    let listed = store.listing(&led.prefix).await?;
    let older = store.newest_readable(&led.prefix, manifest_ids(&listed)).await?;
    let mut older = older.unwrap_or_else(|| Manifest::empty(&led.prefix));
    let forked = forks::discover(&led.context, &older).await?;
    Amendments::default().preserve(forked, &mut older);

    let mut known: BTreeSet<_> = older.objects.iter().map(|object| object.id).collect();
    known.extend(older.extension.dropped.iter().map(|dropped| dropped.object.id));
    let mut found = vec![];
    for object in &listed {
        let Some(ObjectName { id, kind: ObjectKind::Records, .. }) = ObjectName::parse(&object.name) else {
            continue;
        };
        if !known.contains(&id) {
            found.extend(store.entry_of(object, id).await?);
        }
    }
    Ok((older, found))
}

/// Finds the leader epochs in the objects, reading one chunk at a time. The caller holds a permit, so this must not wait for
/// the copy buffer.
pub(super) async fn find_epochs(
    led: &LedPartition,
    manifest: &Manifest,
) -> Result<Vec<EpochStart>, TierError> {
    epochs_of(&led.context.store, manifest, &manifest.objects).await
}

/// The leader epochs of these objects of the manifest.
pub(super) async fn epochs_of(
    store: &Store,
    manifest: &Manifest,
    objects: &[ObjectEntry],
) -> Result<Vec<EpochStart>, TierError> {
    let mut search = EpochSearch::new(objects.len());
    while let Some(index) = search.take_next() {
        let object = &objects[index];
        let name = manifest.name_of(object);
        let footer = store.footer(&name, object).await?.unwrap_or_default();
        for chunk in &footer.chunks {
            let batches = store.chunk(&name, chunk).await?.unwrap_or_default();
            search.add(index, object, &batches);
        }
    }
    Ok(search.finish())
}
