//! Operations on the object store that take several requests, each with its own deadline.

use std::ops::Range;

use bytes::{Buf, Bytes};
use norn_config::TierSettings;
use norn_core::tier::{
    Chunk, Footer, FormatError, MANIFEST_BYTES_MAX, Manifest, ObjectEntry, ObjectId, ObjectKind, ObjectName,
    Prefix, verify_chunks,
};
use norn_env::{
    clock::{self, Duration, Instant},
    objects::{Listed, StoreErrorKind},
    task,
};
use norn_node::metrics::Metrics;
use norn_partition::objects::Objects;
use norn_protocol::{batch::BatchIter, types::Offset};
use prometheus_client::metrics::counter::Counter;

use super::{
    TierContext,
    error::TierError,
    probe::{put_while_mounted, while_mounted},
};

/// The maximum number of names per delete request, so that the request completes within its deadline.
const DELETED_AT_ONCE: usize = 1000;
/// An object counts as corrupt once this many consecutive reads have returned the same invalid bytes.
const READS_MAX: usize = 3;
/// An object ends with the length of its footer, and a checksum.
const TRAILER_BYTES: u64 = 8;

/// Processing a manifest or a listing with more objects than this would block other tasks for too long.
pub(super) const LONG_OBJECTS: usize = 2000;
/// Verifying more bytes than this would block other tasks for too long.
pub(super) const LONG_BYTES: usize = 1 << 20;

pub(super) struct Store {
    pub objects: Objects,
    timeout: Duration,
    deleted: Counter,
}

impl Store {
    pub fn new(settings: &TierSettings, metrics: &Metrics) -> Store {
        let deleted = metrics.tier.deleted_objects.clone();
        Store { objects: Objects::new(settings, metrics), timeout: settings.request_timeout, deleted }
    }

    /// The deadline of a request that begins now.
    pub fn deadline(&self) -> Instant {
        clock::now() + self.timeout
    }

    pub async fn put(&self, name: &str, parts: Vec<Bytes>) -> Result<(), TierError> {
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        Ok(self.objects.put(name, parts, self.objects.deadline_for(bytes as u64)).await?)
    }

    /// All names in a folder.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, TierError> {
        let listed = self.objects.list_all(folder, self.deadline()).await?;
        Ok(listed.into_iter().map(|object| object.name).collect())
    }

    /// All objects of a partition, in the order of their names.
    pub async fn listing(&self, prefix: &Prefix) -> Result<Vec<Listed>, TierError> {
        Ok(self.objects.list_all(&prefix.folder(), self.deadline()).await?)
    }

    pub async fn folders(&self, parent: &str) -> Result<Vec<String>, TierError> {
        Ok(self.objects.folders(parent, self.deadline()).await?)
    }

    /// Deletes the result of [`Manifest::garbage_among`]. A store does not order the deletions within one request, so manifests
    /// are deleted in a separate request.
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
        let decode = |bytes: Bytes| match Manifest::decode(&bytes) {
            Ok(manifest) if manifest.id != id || manifest.prefix != *prefix => {
                Err(FormatError::Invalid("name"))
            }
            decoded => decoded,
        };
        self.read(&prefix.manifest(id), None, decode).await
    }

    /// The newest of these manifests that is neither missing nor corrupt.
    pub async fn newest_readable(
        &self,
        prefix: &Prefix,
        mut ids: Vec<ObjectId>,
    ) -> Result<Option<Manifest>, TierError> {
        ids.sort_unstable();
        while let Some(id) = ids.pop() {
            if let Some(manifest) = unless_lost(self.manifest(prefix, id).await)? {
                return Ok(Some(manifest));
            }
        }
        Ok(None)
    }

    /// A verified object with records; `None` if it is missing or corrupt. The caller accounts for its memory.
    pub async fn object(&self, name: &str, entry: &ObjectEntry) -> Result<Option<Bytes>, TierError> {
        let verify = |bytes: Bytes| verify_chunks(&bytes, entry).map(|()| bytes);
        unless_lost(self.read(name, Some(0..entry.object_bytes()), verify).await)
    }

    /// Reads an object's footer. Returns `None` if the object is missing or too short, or if its footer is corrupt.
    pub async fn footer(&self, name: &str, entry: &ObjectEntry) -> Result<Option<Footer>, TierError> {
        let decode = |bytes: Bytes| Footer::decode(&bytes, entry);
        unless_lost(self.read(name, Some(entry.footer_range()), decode).await)
    }

    /// The verified batches of a chunk; `None` if they are missing or corrupt.
    pub async fn chunk(&self, name: &str, chunk: &Chunk) -> Result<Option<Bytes>, TierError> {
        let verify = |bytes: Bytes| chunk.verify(&bytes).map(|()| bytes);
        unless_lost(self.read(name, Some(chunk.range()), verify).await)
    }

    /// The verified batch with `offset`; `None` if it is missing, corrupt or listed as lost.
    pub async fn batch(
        &self,
        name: &str,
        entry: &ObjectEntry,
        offset: Offset,
    ) -> Result<Option<Bytes>, TierError> {
        let footer = self.footer(name, entry).await?.unwrap_or_default();
        let Some(index) = footer.chunk_at(offset) else { return Ok(None) };
        let bytes = self.chunk(name, &footer.chunks[index]).await?.unwrap_or_default();
        let found =
            BatchIter::new(&bytes).map_while(Result::ok).find(|(header, _)| offset < header.next_offset());
        Ok(found.map(|(_, batch)| bytes.slice_ref(batch)))
    }

    /// Builds the entry of an object that no manifest lists from its footer. Returns `None` if the footer is corrupt.
    pub async fn entry_of(&self, object: &Listed, id: ObjectId) -> Result<Option<ObjectEntry>, TierError> {
        let Listed { name, len } = object;
        let mut trailer = self.read_twice(name, len.saturating_sub(TRAILER_BYTES)..*len).await?;
        let start = trailer.try_get_u32().ok().and_then(|footer_bytes| len.checked_sub(footer_bytes.into()));
        let Some(start) = start else { return Ok(None) };
        let decode = |bytes: Bytes| ObjectEntry::of_footer(&bytes, id, start, clock::wall_ms());
        unless_lost(self.read(name, Some(start..*len), decode).await)
    }

    /// Returns the unverified bytes of a corrupt object, or no bytes if it is missing.
    pub async fn remains(&self, name: &str, entry: &ObjectEntry) -> Result<Bytes, TierError> {
        // Only a listing gives the length of a truncated object.
        let folder = name.rsplit_once('/').map_or("", |(folder, _)| folder);
        let listed = self.objects.list_all(folder, self.deadline()).await?;
        let len = listed.into_iter().find(|object| object.name == name).map_or(0, |object| object.len);
        self.read_twice(name, 0..len.min(entry.object_bytes())).await
    }

    /// Reads a range twice, because no checksum protects these bytes in transit.
    async fn read_twice(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        let len = range.end - range.start;
        let first = self.objects.get(name, range.clone(), self.objects.deadline_for(len)).await?;
        let second = self.objects.get(name, range, self.objects.deadline_for(len)).await?;
        if first == second { Ok(first) } else { Err(TierError::Garbled(name.to_owned())) }
    }

    /// Reads a range, or else a whole manifest, until `decode` accepts it.
    async fn read<T>(
        &self,
        name: &str,
        range: Option<Range<u64>>,
        decode: impl Fn(Bytes) -> Result<T, FormatError>,
    ) -> Result<T, TierError> {
        let mut cause = FormatError::Truncated;
        let mut first: Option<Bytes> = None;
        let mut is_garbled = false;
        for _ in 0..READS_MAX {
            let bytes = match range.clone() {
                Some(range) => self.get_unless_short(name, range).await?,
                None => self.objects.get_whole(name, MANIFEST_BYTES_MAX, self.deadline()).await?,
            };
            match task::compute(bytes.len() > LONG_BYTES, || decode(bytes.clone())) {
                Ok(decoded) => return Ok(decoded),
                Err(error) => cause = error,
            }
            is_garbled |= *first.get_or_insert_with(|| bytes.clone()) != bytes;
        }
        let name = name.to_owned();
        Err(if is_garbled { TierError::Garbled(name) } else { TierError::Corrupt { name, cause } })
    }

    /// Reads a range. Returns no bytes if the object ends before the range does.
    async fn get_unless_short(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        let deadline = self.objects.deadline_for(range.end - range.start);
        match self.objects.get(name, range, deadline).await {
            Err(error) if error.kind() == StoreErrorKind::Length => Ok(Bytes::new()),
            read => Ok(read?),
        }
    }
}

/// Maps a missing or corrupt object to `None`. An object in the format of a later release is not lost, and must not be
/// replaced.
fn unless_lost<T>(read: Result<T, TierError>) -> Result<Option<T>, TierError> {
    match read {
        Err(error @ TierError::Corrupt { cause: FormatError::Version(_), .. }) => Err(error),
        Err(error) if error.is_lost_object() => Ok(None),
        read => read.map(Some),
    }
}

/// Puts a manifest, if this cluster still owns the store.
pub(super) async fn put_manifest(context: &TierContext, manifest: &Manifest) -> Result<(), TierError> {
    let name = manifest.prefix.manifest(manifest.id);
    let bytes = task::compute(is_long(manifest), || manifest.encode());
    debug_assert_eq!(
        Manifest::decode(&bytes).as_ref(),
        Ok(manifest),
        "a manifest must decode to the value that was encoded"
    );
    context.confirm_owner().await?;
    context.require_lease()?;
    put_while_mounted(context, &name, vec![bytes]).await
}

/// Deletes the names in their order, as long as this cluster owns the store and may delete there. Returns whether all are gone.
pub(super) async fn delete_as_owner(context: &TierContext, garbage: &[String]) -> Result<bool, TierError> {
    for names in garbage.chunks(DELETED_AT_ONCE) {
        context.confirm_owner().await?;
        if !context.may_delete() {
            return Ok(false);
        }
        while_mounted(context, context.store.delete(names)).await?;
    }
    Ok(true)
}

/// Returns whether a pass over the manifest would block other tasks for too long.
pub(super) fn is_long(manifest: &Manifest) -> bool {
    manifest.objects.len() + manifest.extension.dropped.len() > LONG_OBJECTS
}

pub(super) fn names_of(listed: &[Listed]) -> Vec<String> {
    listed.iter().map(|object| object.name.clone()).collect()
}

pub(super) fn manifest_ids(listed: &[Listed]) -> Vec<ObjectId> {
    listed.iter().filter_map(|object| manifest_id(&object.name)).collect()
}

fn manifest_id(name: &str) -> Option<ObjectId> {
    ObjectName::parse(name).filter(|name| name.kind == ObjectKind::Manifest).map(|name| name.id)
}
