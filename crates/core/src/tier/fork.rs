//! A *fork* preserves the records of an uncommitted manifest that are missing or different in the owner's log.
//!
//! A fork gets a manifest with the same id, in the folder of a derived topic id. Its objects are kept as long as that manifest
//! exists. So is the original manifest, which the cluster that wrote it still reads.
//!
//! If a diverged cluster becomes the owner again, shared records that its clone has merged exist only in the
//! clone's fork. Consumers read them from there, but `norn tier verify` reports their objects as missing.
//! That fork cannot be purged until those records are trimmed.

use std::{collections::BTreeSet, ops::Range};

use norn_protocol::types::{Offset, TopicId};
use uuid::Uuid;

use super::{Comparison, DropCause, Dropped, Manifest, ObjectEntry, ObjectId, Prefix};
use crate::metadata::Tier;

/// These bytes print as `fork`.
const MARK: [u8; 3] = [0x7e, 0x8a, 0xe4];
/// The byte of a UUID's version, which is 4 in the ids of topics.
const VERSION_AT: usize = 6;
const VERSION: u8 = 0x80;
/// The bytes from here on tell the forks of one topic apart.
const SEED_AT: usize = 11;

/// The id of a fork of this topic. The lower 40 bits of `seed` count.
pub fn fork_id(topic: TopicId, seed: u64) -> TopicId {
    let mut bytes = *topic.0.as_bytes();
    bytes.rotate_left(16 - SEED_AT);
    bytes[..MARK.len()].copy_from_slice(&MARK);
    bytes[VERSION_AT] = VERSION;
    bytes[SEED_AT..].copy_from_slice(&seed.to_le_bytes()[..16 - SEED_AT]);
    TopicId(Uuid::from_bytes(bytes))
}

/// Whether [`fork_id`] has made this id.
pub fn is_fork(id: TopicId) -> bool {
    id.0.as_bytes().starts_with(&MARK) && id.0.as_bytes()[VERSION_AT] == VERSION
}

/// Whether [`fork_id`] has made this id for `topic`.
pub fn is_fork_of(id: TopicId, topic: TopicId) -> bool {
    id.0.as_bytes()[..SEED_AT] == fork_id(topic, 0).0.as_bytes()[..SEED_AT]
}

impl Dropped {
    /// The fork that needs the object.
    pub fn fork(&self) -> Option<TopicId> {
        match self.cause {
            DropCause::Forked(fork) => Some(fork),
            DropCause::Deleted | DropCause::Replaced => None,
        }
    }
}

impl Manifest {
    pub(super) fn forked_ids(&self) -> BTreeSet<ObjectId> {
        let forked = self.extension.dropped.iter().filter(|dropped| dropped.fork().is_some());
        forked.map(|dropped| dropped.object.id).collect()
    }

    /// The forks whose objects it preserves.
    pub fn forks(&self) -> BTreeSet<TopicId> {
        self.extension.dropped.iter().filter_map(Dropped::fork).collect()
    }

    /// The objects that `other` preserves, as entries of this manifest.
    pub fn forked_in(&self, other: &Manifest) -> Vec<Dropped> {
        let translate = |dropped: &Dropped| {
            dropped.fork()?;
            Some(Dropped { object: self.entry_for(other, &dropped.object)?, ..*dropped })
        };
        other.extension.dropped.iter().filter_map(translate).collect()
    }

    /// The objects that the manifest of a fork needs, as entries of this manifest.
    pub fn needed_by(&self, fork: &Manifest, now_ms: i64) -> Vec<Dropped> {
        let cause = DropCause::Forked(fork.prefix.topic_id);
        let objects = fork.objects.iter().filter_map(|object| self.entry_for(fork, object));
        objects.map(|object| Dropped::new(object, now_ms, cause)).collect()
    }

    /// The offset from which `other` is a fork of this committed manifest; `None` if it is plain garbage, or preserved already.
    ///
    /// `log` has the local offsets, and `last` compares the last batch of `other`. A cluster that `has_clones` preserves `other`
    /// when in doubt.
    pub fn fork_start(
        &self,
        other: &Manifest,
        tier: &Tier,
        log: Range<Offset>,
        last: Comparison,
        has_clones: bool,
    ) -> Option<Offset> {
        let preserved = self.forked_ids();
        let objects = &other.objects;
        let newest = objects.last().filter(|object| !preserved.contains(&object.id))?;

        // A writer that treated committed records of this tier as a fork has other records in their place.
        let is_committed = |object: &ObjectEntry| object.next <= tier.end && self.lists(object);
        let is_displaced = |dropped: &Dropped| {
            let object = &dropped.object;
            dropped.fork().is_some() && is_committed(object) && !other.lists(object)
        };
        let is_rival = other
            .extension
            .dropped
            .iter()
            .any(|dropped| is_displaced(dropped) && !preserved.contains(&dropped.object.id));
        if is_rival {
            return objects.iter().find(|object| !is_committed(object)).map(|object| object.first);
        }

        let lacks_records = log.end < newest.next || (tier.has_records() && tier.end < log.start);
        let differs = match last {
            Comparison::Same => false,
            Comparison::Different => true,
            Comparison::Unknown { .. } => has_clones,
        };
        (newest.next > tier.end && (lacks_records || differs)).then_some(tier.end)
    }

    /// The manifest of the fork with its records from `start` on. It owns no object.
    pub fn to_fork(&self, fork: TopicId, start: Offset) -> Manifest {
        assert!(is_fork(fork), "a fork has a derived id");
        let prefix = Prefix { topic_id: fork, ..self.prefix.clone() };
        let mut manifest = self.moved_to(prefix, false);
        manifest.trim(start);
        manifest.extension.deleted_ms = None;
        manifest.extension.dropped.clear();
        manifest
    }

    /// Whether this manifest of a fork has records that `tier` has committed. The partition's later manifests then have others.
    pub fn is_fork_with(&self, tier: &Tier) -> bool {
        tier.has_records() && self.start < tier.end && tier.end <= self.end && tier.manifest <= Some(self.id)
    }

    /// The entry by which this manifest would name an object of `other`.
    fn entry_for(&self, other: &Manifest, object: &ObjectEntry) -> Option<ObjectEntry> {
        let mut folders = [&self.prefix].into_iter().chain(self.origins.iter().map(|origin| &origin.prefix));
        let origin = folders.position(|prefix| prefix == other.prefix_of(object))?;
        Some(ObjectEntry { origin: origin as u32, ..*object })
    }
}
