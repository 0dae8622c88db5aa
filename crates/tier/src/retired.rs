//! The folder of a partition that is deleted or no longer tiered. It gets a tombstone, and is purged when the deletion delay
//! has expired.

use norn_core::tier::{Amendments, Manifest, ObjectId, ObjectName, Prefix};
use norn_env::{clock, objects::Listed, task};

use super::{
    TierContext,
    error::TierError,
    forks,
    probe::while_mounted,
    store::{LONG_OBJECTS, delete_as_owner, manifest_ids, names_of, put_manifest},
};

/// One listing of the folder. A purge does not delete objects that were uploaded after the listing.
pub(super) struct RetiredFolder {
    prefix: Prefix,
    /// The listed objects, excluding names that are not Norn's.
    listed: Vec<Listed>,
    /// The newest readable manifest. It is the only record of the folders that a restore has taken over.
    manifest: Option<Manifest>,
}

impl RetiredFolder {
    pub async fn read(context: &TierContext, prefix: Prefix) -> Result<RetiredFolder, TierError> {
        let read = async move {
            let mut listed = context.store.listing(&prefix).await?;
            listed.retain(|object| ObjectName::parse(&object.name).is_some());
            let manifest = context.store.newest_readable(&prefix, manifest_ids(&listed)).await?;
            Ok(RetiredFolder { prefix, listed, manifest })
        };
        while_mounted(context, read).await
    }

    pub fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    pub fn manifest(&self) -> Option<&Manifest> {
        self.manifest.as_ref()
    }

    /// The id of the newest manifest, readable or not.
    pub fn last_id(&self) -> ObjectId {
        manifest_ids(&self.listed).into_iter().max().unwrap_or_default()
    }

    /// The time in the newest manifest, if that is a tombstone.
    pub fn deleted_ms(&self) -> Option<i64> {
        self.manifest().filter(|manifest| manifest.id == self.last_id())?.extension.deleted_ms
    }

    /// The bytes of records that a purge deletes.
    pub fn bytes(&self) -> u64 {
        match &self.manifest {
            Some(manifest) => manifest.waiting_bytes(manifest.end),
            None => self.listed.iter().map(|object| object.len).sum(),
        }
    }

    /// Writes a tombstone, and returns the start time of the deletion delay. A folder without a readable manifest gets no
    /// tombstone, but the delay still applies.
    pub async fn put_tombstone(self, context: &TierContext, id: ObjectId) -> Result<i64, TierError> {
        let now_ms = clock::wall_ms();
        let store = context.controller.image().tier_store().map(|store| store.id).unwrap_or_default();
        if let Some(manifest) = self.manifest.filter(|manifest| manifest.id < id) {
            let start = context.waiting.last_start(&self.prefix);
            put_manifest(context, &manifest.tombstone(id, store, start, now_ms)).await?;
            context.note_change();
        }
        Ok(now_ms)
    }

    /// Deletes the listed objects and the owned origins. The objects of forks stay, with an empty tombstone that gets the id `id`.
    pub async fn purge(self, context: &TierContext, id: ObjectId) -> Result<(), TierError> {
        if self.is_empty() {
            return Ok(());
        }
        let RetiredFolder { prefix, listed, manifest } = self;
        let manifest = manifest.unwrap_or_else(|| Manifest::empty(&prefix));
        let former = manifest.id;
        let is_emptied = manifest.objects.is_empty() && manifest.oldest_deletion_ms().is_none();
        let mut rest = manifest.purged(id);
        let mut amendments = Amendments::default();
        if former == ObjectId::default() {
            let forked = forks::discover(context, &rest).await?;
            amendments.preserve(forked, &mut rest);
        }
        forks::release_purged(context, &mut rest, &mut amendments).await?;

        let mut kept = vec![];
        let has_forks = !rest.extension.dropped.is_empty();
        if has_forks && is_emptied {
            kept.push(former);
        } else if has_forks {
            rest.extension.deleted_ms = Some(rest.extension.deleted_ms.unwrap_or_else(clock::wall_ms));
            put_manifest(context, &rest).await?;
        }

        rest.id.sequence = u64::MAX;
        // The partition's own prefix is deleted last, because only its manifests list the other prefixes.
        for owned in rest.owned_prefixes() {
            let names = if owned == prefix {
                names_of(&listed)
            } else {
                names_of(&while_mounted(context, context.store.listing(&owned)).await?)
            };
            let garbage = task::compute(names.len() > LONG_OBJECTS, || rest.garbage_among(names, &kept));
            delete_as_owner(context, &garbage).await?;
        }
        context.note_change();
        Ok(())
    }
}
