//! A local record is deleted only once its copy in the object store is verified (*proven*). This module tracks which objects a
//! leader has found intact, and which not.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::{Duration, Instant},
};

use norn_protocol::types::Offset;

use super::{Footer, FormatError, Manifest, ObjectEntry, ObjectId, envelope::require};

/// The size from which an object counts as large. A smaller object is always read whole, which takes no more requests than
/// reading its footer.
const LARGE_BYTES: u64 = 8 << 20;
/// How long after its upload a valid footer is enough to verify a large object. That covers the wait for its manifest.
const FRESH_FOR: Duration = Duration::from_secs(120);
/// How long after a full download a valid footer is enough to verify a large object, while its local segments are deleted one by
/// one.
const PROVEN_FOR: Duration = Duration::from_secs(86_400);
/// The limits of one round of verification. Local disk space is then freed before the next round starts.
const OBJECTS_MAX: usize = 256;
const DOWNLOADED_BYTES_MAX: u64 = 1 << 30;

/// The verification state of a partition's objects, in one leader epoch.
#[derive(Debug, Default)]
pub struct Proofs {
    fresh_until: BTreeMap<ObjectId, Instant>,
    /// The last downloaded object, which is the only one that the disks may have in part.
    proven_until: Option<(ObjectId, Instant)>,
    /// The objects that seem missing or corrupt, and await their repair.
    suspects: BTreeSet<ObjectId>,
    /// The missing or corrupt objects whose records are not on the local disks either.
    lost: BTreeSet<ObjectId>,
}

impl Proofs {
    /// Records that the store has confirmed the put of an object.
    pub fn put(&mut self, object: &ObjectEntry, now: Instant) {
        self.fresh_until.retain(|_, until| now < *until);
        if object.bytes >= LARGE_BYTES {
            self.fresh_until.insert(object.id, now + FRESH_FOR);
        }
    }

    /// Records that a download has shown the object to be intact.
    pub fn proven(&mut self, object: &ObjectEntry, now: Instant) {
        self.suspects.remove(&object.id);
        if object.bytes >= LARGE_BYTES {
            self.proven_until = Some((object.id, now + PROVEN_FOR));
        }
    }

    /// Returns whether a valid footer at the expected position is enough to verify the object.
    pub fn is_footer_enough(&self, id: ObjectId, now: Instant) -> bool {
        let is_fresh = self.fresh_until.get(&id).is_some_and(|until| now < *until);
        is_fresh || self.proven_until.is_some_and(|(proven, until)| proven == id && now < until)
    }

    pub fn suspect(&mut self, id: ObjectId) {
        self.suspects.insert(id);
    }

    /// Records that a suspect cannot be repaired.
    pub fn mark_lost(&mut self, id: ObjectId) {
        self.suspects.remove(&id);
        self.lost.insert(id);
    }

    pub fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    pub fn is_suspect(&self, id: ObjectId) -> bool {
        self.suspects.contains(&id)
    }

    pub fn is_corrupt(&self, id: ObjectId) -> bool {
        self.is_suspect(id) || self.lost.contains(&id)
    }

    /// Forgets that objects are suspect or lost, except for these objects.
    pub fn retain(&mut self, objects: &[ObjectEntry]) {
        for ids in [&mut self.suspects, &mut self.lost] {
            *ids = objects.iter().map(|object| object.id).filter(|id| ids.contains(id)).collect();
        }
    }

    /// Returns the objects to verify next, before these tiered offsets are deleted locally. Also returns the local log start
    /// offset that they then allow.
    pub fn plan<'a>(
        &self,
        manifest: &'a Manifest,
        offsets: Range<Offset>,
        now: Instant,
    ) -> (&'a [ObjectEntry], Offset) {
        let objects = manifest.objects_within(offsets.clone());
        let mut bytes = 0;
        for (count, object) in objects.iter().enumerate() {
            if count == OBJECTS_MAX || bytes >= DOWNLOADED_BYTES_MAX || self.is_suspect(object.id) {
                return (&objects[..count], object.first);
            }
            if !self.is_footer_enough(object.id, now) {
                bytes += object.bytes;
            }
        }
        (objects, offsets.end.min(manifest.end))
    }
}

/// Checks each byte of an object by the checksums of its footer and its chunks. Its writer has verified the batches.
pub fn verify_chunks(object: &[u8], entry: &ObjectEntry) -> Result<(), FormatError> {
    require(object.len() as u64 == entry.object_bytes(), "length")?;
    let (mut batches, footer) = object.split_at(entry.bytes as usize);
    for chunk in Footer::decode(footer, entry)?.chunks {
        chunk.verify(batches.split_off(..chunk.len as usize).ok_or(FormatError::Truncated)?)?;
    }
    Ok(())
}
