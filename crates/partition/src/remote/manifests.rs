//! Reads a partition's catalog from the store, and looks for the replacements of objects that are missing or corrupt.
//!
//! The committed manifest reflects the merges and repairs of this cluster. Another cluster may own the store or an origin, and
//! its changes are only in the newest manifest of its folder.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_core::{
    metadata::Tier,
    tier::{
        FormatError, MANIFEST_BYTES_MAX, Manifest, ObjectEntry, ObjectId, ObjectKind, ObjectName, Prefix,
    },
};
use norn_env::task;
use norn_protocol::types::Offset;
use tracing::debug;

use super::{
    catalog::{Catalog, Place, folder_of},
    error::LoadError,
    table::Key,
};
use crate::objects::Objects;

/// A response of at least this size is verified on a thread for blocking work.
pub(super) const CHECKED_HERE_MAX: usize = 64 << 10;
/// Processing a listing or a manifest with more objects than this would block other tasks for too long.
const LONG_OBJECTS: usize = 2000;
/// The bytes of tiered records per byte of manifest, assuming that the objects are half full.
const BYTES_PER_MANIFEST_BYTE: u64 = 256 << 10;
/// The maximum number of older manifests that one search reads. Each fork keeps one in the partition's folder.
const RIVALS_MAX: usize = 16;

/// A partition's committed tier, as its reader saw it in the metadata.
pub(super) struct Committed {
    pub topic: Arc<str>,
    pub prefix: Prefix,
    pub tier: Tier,
    pub manifest: ObjectId,
}

impl Committed {
    /// Estimates the size of the manifest.
    pub fn manifest_bytes(&self) -> u64 {
        self.tier.bytes / BYTES_PER_MANIFEST_BYTE
    }
}

/// An entry whose object is missing or corrupt. It counts as loading until the search for a replacement has ended.
pub(super) struct Miss {
    pub committed: Arc<Committed>,
    pub key: Key,
    pub place: Place,
    pub error: LoadError,
}

impl Miss {
    /// Returns whether another object has the entry's last offset. The entry's first offsets may have been deleted since.
    pub fn is_replaced_in(&self, catalog: &Catalog) -> bool {
        catalog.place_at(self.key.next.plus(-1)).is_some_and(|place| !place.is_same_object(&self.place))
    }
}

/// The number of requests that a load made, and the bytes that it received.
#[derive(Clone, Copy, Default)]
pub(super) struct Cost {
    pub requests: u64,
    pub bytes: u64,
}

/// The content of a partition's folder.
#[derive(Default)]
struct Listing {
    records: BTreeSet<ObjectId>,
    manifests: BTreeSet<ObjectId>,
}

/// Makes the requests that are needed to load one catalog.
pub(super) struct ManifestReader<'a> {
    pub objects: &'a Objects,
    pub committed: &'a Committed,
    pub cost: Cost,
}

impl ManifestReader<'_> {
    /// Reads the catalog. If the manifest has no replacements for `misses`, the catalog also gets all replacements that the
    /// store has.
    pub async fn catalog(&mut self, misses: &[Miss]) -> Result<Catalog, LoadError> {
        let committed = self.committed;
        let (has_forks, mut catalog) = match self.manifest(&committed.prefix, committed.manifest).await {
            Ok(manifest) => (!manifest.forks().is_empty(), Catalog::committed(manifest, &committed.tier)),
            Err(error) if error.is_lost_object() => (false, self.substitute().await.ok_or(error)?),
            Err(error) => return Err(error),
        };
        // If a missed object was itself a replacement, the manifest lists only the object that was missing before it.
        if !misses.iter().all(|miss| miss.place.is_committed() && miss.is_replaced_in(&catalog)) {
            let failed: BTreeSet<_> = misses.iter().map(|miss| miss.place.entry.id).collect();
            let places = self.replacements(&catalog, &failed, has_forks).await;
            for place in places {
                catalog.add_replacement(place);
            }
        }
        Ok(catalog)
    }

    async fn substitute(&mut self) -> Option<Catalog> {
        let committed = self.committed;
        let listing = self.list(&committed.prefix).await?;
        let newest = self.newest(&committed.prefix, &listing).await?;
        if newest.diverges_from(&committed.tier).is_some() {
            return None;
        }
        Catalog::substitute(newest, &committed.tier)
    }

    /// Finds the replacements of all objects that have `failed` or are absent, so that a long history needs only one search.
    ///
    /// A cluster that has taken an origin over merges its objects into a folder of its own. So the search goes from the oldest
    /// origin to the partition's folder. An origin never replaces the objects of a later folder, because it has different
    /// records at those offsets.
    async fn replacements(
        &mut self,
        catalog: &Catalog,
        failed: &BTreeSet<ObjectId>,
        has_forks: bool,
    ) -> Vec<Place> {
        let manifest = &catalog.manifest;
        let is_long = manifest.objects.len() > LONG_OBJECTS;
        let oldest = manifest.objects.iter().map(|object| object.origin).max().unwrap_or(0);
        let mut unusable: Vec<ObjectEntry> = vec![];
        let mut found = BTreeMap::new();
        for origin in (0..=oldest).rev() {
            let prefix = folder_of(manifest, origin);
            let Some(listing) = self.list(prefix).await else { continue };
            task::compute(is_long, || {
                let here = manifest.objects.iter().filter(|object| object.origin == origin);
                unusable.extend(
                    here.filter(|object| {
                        failed.contains(&object.id) || !listing.records.contains(&object.id)
                    }),
                );
            });
            if unusable.is_empty() {
                continue;
            }

            if has_forks && origin == 0 {
                found.extend(self.merged_by_rivals(catalog, &listing, &unusable).await);
            }
            let Some(newest) = self.newest(prefix, &listing).await else { continue };
            task::compute(is_long, || {
                // The writer has different records at the offsets that it has turned into a fork.
                let forked: BTreeSet<_> = forked_objects(&newest).map(|object| object.id).collect();
                for missing in unusable.iter().filter(|missing| !forked.contains(&missing.id)) {
                    // In an origin, only the object's own id tells who wrote it.
                    let id = if origin == 0 { manifest.id } else { missing.id };
                    if newest.diverges_at(id, missing.next.min(manifest.end)).is_some() {
                        continue;
                    }
                    let places = catalog.find_in(&newest, missing);
                    if !places.is_empty() {
                        found.insert(missing.first, places);
                    }
                }
            });
        }
        found.into_values().flatten().collect()
    }

    /// Finds the replacements written by clones that owned the store in between, for the records from before they diverged.
    async fn merged_by_rivals(
        &mut self,
        catalog: &Catalog,
        listing: &Listing,
        unusable: &[ObjectEntry],
    ) -> BTreeMap<Offset, Vec<Place>> {
        let committed = self.committed;
        let mut found = BTreeMap::new();
        for id in listing.manifests.range(..committed.manifest).take(RIVALS_MAX) {
            let Ok(rival) = self.manifest(&committed.prefix, *id).await else { continue };
            let Some(shared_end) = forked_objects(&rival).map(|object| object.first).min() else { continue };
            for missing in unusable {
                let is_shared =
                    missing.next <= shared_end && rival.diverges_at(missing.id, missing.next).is_none();
                // A manifest says nothing about an object that was written after it.
                if missing.id > *id || !is_shared {
                    continue;
                }
                let places = catalog.find_in(&rival, missing);
                if !places.is_empty() && places.iter().all(|place| listing.records.contains(&place.entry.id))
                {
                    found.insert(missing.first, places);
                }
            }
        }
        found
    }

    /// Lists a folder. After a failure the reader gets the error of its own object, and its next attempt searches again.
    async fn list(&mut self, prefix: &Prefix) -> Option<Listing> {
        self.cost.requests += 1;
        let deadline = self.objects.deadline_for(self.committed.manifest_bytes());
        let listed = self.objects.list_all(&prefix.folder(), deadline).await;
        let listed =
            listed.inspect_err(|error| debug!(%error, "cannot search for replacement objects")).ok()?;
        let mut listing = Listing::default();
        task::compute(listed.len() > LONG_OBJECTS, || {
            for name in listed.iter().filter_map(|object| ObjectName::parse(&object.name)) {
                if name.kind == ObjectKind::Records {
                    listing.records.insert(name.id);
                } else if name.kind == ObjectKind::Manifest {
                    listing.manifests.insert(name.id);
                }
            }
        });
        Some(listing)
    }

    /// The newest manifest of a folder, unless it is no later than the committed one.
    async fn newest(&mut self, prefix: &Prefix, listing: &Listing) -> Option<Manifest> {
        let id = *listing.manifests.last()?;
        if *prefix == self.committed.prefix && id <= self.committed.manifest {
            return None;
        }
        let read = self.manifest(prefix, id).await;
        read.inspect_err(|error| debug!(%error, "cannot search for replacement objects")).ok()
    }

    async fn manifest(&mut self, prefix: &Prefix, id: ObjectId) -> Result<Manifest, LoadError> {
        self.cost.requests += 1;
        let name = prefix.manifest(id);
        let deadline = self.objects.deadline_for(self.committed.manifest_bytes());
        let bytes = self.objects.get_whole(&name, MANIFEST_BYTES_MAX, deadline).await?;
        self.cost.bytes += bytes.len() as u64;

        let is_long = bytes.len() > CHECKED_HERE_MAX;
        let check = move || match Manifest::decode(&bytes) {
            Ok(manifest) if manifest.prefix.manifest(manifest.id) == name => Ok(manifest),
            Ok(_) => Err(LoadError::invalid(name, FormatError::Invalid("name"), &bytes)),
            Err(cause) => Err(LoadError::invalid(name, cause, &bytes)),
        };
        if is_long { task::blocking("check an object", check).await } else { check() }
    }
}

fn forked_objects(manifest: &Manifest) -> impl Iterator<Item = &ObjectEntry> {
    let forked = manifest.extension.dropped.iter().filter(|dropped| dropped.fork().is_some());
    forked.map(|dropped| &dropped.object)
}
