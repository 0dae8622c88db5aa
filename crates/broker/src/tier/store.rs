//! Operations on the object store that take several requests, each with its own deadline.

use bytes::Bytes;
use norn_core::tier::{
    FormatError, Manifest, ObjectEntry, ObjectId, ObjectKind, ObjectName, Prefix, MANIFEST_BYTES_MAX,
};
use norn_env::{
    clock::{self, Duration, Instant},
    objects::{ObjectStore, StoreError},
    task,
};
use norn_protocol::types::Offset;
use prometheus_client::metrics::counter::Counter;

use super::error::TierError;
use crate::config::TierSettings;

/// The names in one request, which must fit its deadline.
const LISTED_AT_ONCE: usize = 10_000;
const DELETED_AT_ONCE: usize = 1000;
/// This number of reads in a row must give the same wrong bytes before an object counts as corrupt.
const READS_MAX: usize = 3;

/// A manifest or a listing with more objects takes longer than other tasks should wait.
pub(super) const LONG_OBJECTS: usize = 2000;

pub(super) struct Store {
    pub objects: ObjectStore,
    timeout: Duration,
    deleted: Counter,
}

impl Store {
    pub fn new(settings: &TierSettings, deleted: Counter) -> Store {
        Store { objects: settings.store(), timeout: settings.request_timeout, deleted }
    }

    /// The deadline of a request that begins now.
    pub fn deadline(&self) -> Instant {
        clock::now() + self.timeout
    }

    pub async fn put(&self, name: &str, parts: Vec<Bytes>) -> Result<(), TierError> {
        Ok(self.objects.put(name, parts, self.deadline()).await?)
    }

    /// All names in a folder.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, TierError> {
        let mut names: Vec<String> = vec![];
        loop {
            let after = names.last().cloned();
            let page = self.objects.list(folder, after.as_deref(), LISTED_AT_ONCE, self.deadline()).await?;
            let is_last = page.len() < LISTED_AT_ONCE;
            names.extend(page.into_iter().map(|listed| listed.name));
            if is_last {
                return Ok(names);
            }
        }
    }

    /// Deletes the result of [`Manifest::garbage_among`]. A store keeps no order within one request, so manifests get their own.
    pub async fn delete(&self, garbage: &[String]) -> Result<(), TierError> {
        let (manifests, others) =
            garbage.split_at(garbage.partition_point(|name| manifest_id(name).is_some()));
        for names in manifests.chunks(DELETED_AT_ONCE).chain(others.chunks(DELETED_AT_ONCE)) {
            self.objects.delete(names, self.deadline()).await?;
            norn_env::sometimes!("tier garbage deleted");
            self.deleted.inc_by(names.len() as u64);
        }
        Ok(())
    }

    pub async fn manifest(&self, prefix: &Prefix, id: ObjectId) -> Result<Manifest, TierError> {
        let name = prefix.manifest(id);
        let mut cause = FormatError::Invalid("name");
        let mut first = None;
        let mut is_garbled = false;
        for _ in 0..READS_MAX {
            let bytes = self.objects.get_whole(&name, MANIFEST_BYTES_MAX, self.deadline()).await?;
            match Manifest::decode(&bytes) {
                Ok(manifest) if manifest.id == id && manifest.prefix == *prefix => return Ok(manifest),
                Ok(_) => break,
                Err(error) => cause = error,
            }
            is_garbled |= *first.get_or_insert_with(|| bytes.clone()) != bytes;
        }
        Err(if is_garbled { TierError::Garbled(name) } else { TierError::Corrupt { name, cause } })
    }

    /// Reads one byte of each object, one at a time, since each request takes a descriptor. Returns the first for which that fails.
    pub async fn first_unconfirmed(
        &self,
        manifest: &Manifest,
        objects: &[ObjectEntry],
    ) -> Option<(ObjectEntry, StoreError)> {
        for object in objects {
            if let Err(error) = self.objects.get(&manifest.name_of(object), 0..1, self.deadline()).await {
                return Some((*object, error));
            }
        }
        None
    }

    /// An empty manifest with the origins of the newest readable one among `names`. Nothing else knows what a restore has taken over.
    pub async fn empty_manifest(&self, prefix: &Prefix, names: &[String]) -> Result<Manifest, TierError> {
        let empty = Manifest::new(prefix.clone(), Offset::ZERO);
        let mut ids: Vec<_> = names.iter().filter_map(|name| manifest_id(name)).collect();
        ids.sort_unstable();
        while let Some(id) = ids.pop() {
            match self.manifest(prefix, id).await {
                Err(error) if error.is_lost_object() => {}
                read => return Ok(Manifest { origins: read?.origins, ..empty }),
            }
        }
        Ok(empty)
    }

    /// Deletes what a committed manifest has made garbage. Returns the partition's later objects.
    pub async fn sweep(&self, manifest: &Manifest) -> Result<Vec<ObjectName>, TierError> {
        let mut names = vec![];
        // The partition's own prefix is the last, since only its manifests know the others.
        for prefix in manifest.owned_prefixes() {
            names = self.list(&prefix.folder()).await?;
            let garbage = task::compute(names.len() > LONG_OBJECTS, || manifest.garbage_among(names.clone()));
            self.delete(&garbage).await?;
        }
        Ok(names
            .iter()
            .filter_map(|name| ObjectName::parse(name))
            .filter(|name| name.id > manifest.id)
            .collect())
    }

    /// Deletes all objects of a partition up to this sequence. Returns whether it had any.
    pub async fn purge(&self, prefix: &Prefix, sequence: u64) -> Result<bool, TierError> {
        let mut names = self.list(&prefix.folder()).await?;
        names.retain(|name| ObjectName::parse(name).is_some_and(|name| name.id.sequence <= sequence));
        if names.is_empty() {
            return Ok(false);
        }
        let empty = self.empty_manifest(prefix, &names).await?;
        self.sweep(&Manifest { id: ObjectId { sequence, ..ObjectId::default() }, ..empty }).await?;
        Ok(true)
    }
}

fn manifest_id(name: &str) -> Option<ObjectId> {
    ObjectName::parse(name).filter(|name| name.kind == ObjectKind::Manifest).map(|name| name.id)
}
