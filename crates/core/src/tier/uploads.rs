//! Tracks a leader's uploads to the store, and decides which objects it may delete there.
//!
//! Each put has its own sequence, whose upper half is the leader epoch. So the newest manifest has the highest sequence, whatever
//! a deposed leader still writes. An older object that a committed manifest omits is never listed by a later one.

use std::ops::Range;

use norn_protocol::types::{LeaderEpoch, Offset};

use super::{EpochStart, Manifest, ObjectEntry, ObjectId, Prefix};
use crate::metadata::Tier;

/// The objects that the leader of one epoch has put since its last manifest.
#[derive(Debug)]
pub struct Uploads {
    epoch: LeaderEpoch,
    puts: u32,
    /// The generation and the manifest of the tier that `pending` continues.
    base: (u32, Option<ObjectId>),
    pending: Vec<(ObjectEntry, Vec<EpochStart>)>,
}

impl Uploads {
    pub fn new(epoch: LeaderEpoch) -> Uploads {
        Uploads { epoch, puts: 0, base: (0, None), pending: vec![] }
    }

    /// The id for the next put, also for one that is retried. `nonce` is random.
    pub fn next_id(&mut self, nonce: u64) -> ObjectId {
        self.puts = self.puts.saturating_add(1);
        ObjectId {
            sequence: (u64::from(self.epoch.0.unsigned_abs()) << 32) | u64::from(self.puts),
            epoch: self.epoch,
            nonce,
        }
    }

    /// The id for a manifest that must supersede another writer's. If it has a later epoch, its commit must begin a still later
    /// one.
    pub fn id_above(&mut self, other: ObjectId, nonce: u64) -> ObjectId {
        if other.epoch == self.epoch {
            self.puts = self.puts.max(other.sequence as u32);
        }
        let own = self.next_id(nonce);
        if own.sequence > other.sequence {
            return own;
        }
        ObjectId { sequence: other.sequence.saturating_add(1), epoch: other.epoch.max(self.epoch), nonce }
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether the next manifest makes this uncommitted object garbage.
    pub fn passes_over(&self, id: ObjectId) -> bool {
        id.epoch <= self.epoch && self.pending.iter().all(|(object, _)| object.id != id)
    }

    /// Must be called with the newest tier before each decision. Returns whether pending objects have become invalid.
    pub fn follow(&mut self, tier: &Tier, local_start: Offset) -> bool {
        let base = (tier.generation, tier.manifest);
        let is_void = std::mem::replace(&mut self.base, base) != base;
        if let Some(id) = tier.manifest.filter(|id| id.epoch == self.epoch) {
            self.puts = self.puts.max(id.sequence as u32);
        }
        let before = self.pending.len();
        self.pending.retain(|(object, _)| !is_void && object.next > tier.log_start(local_start));
        self.pending.len() < before
    }

    /// The first offset of the next object.
    pub fn next_offset(&self, tier: &Tier, local_start: Offset) -> Offset {
        self.pending.last().map_or(tier.end.max(tier.log_start(local_start)), |(object, _)| object.next)
    }

    /// The store has confirmed the put of the next object.
    pub fn add(&mut self, object: ObjectEntry, epochs: Vec<EpochStart>) {
        assert!(
            self.pending.last().is_none_or(|(last, _)| last.next == object.first),
            "objects are adjacent"
        );
        self.pending.push((object, epochs));
    }

    /// The manifest after `base`, which is the tier's, with the pending objects and without deleted ones.
    pub fn next_manifest(&self, base: &Manifest, tier: &Tier, local_start: Offset) -> Manifest {
        let start = tier.log_start(local_start);
        let mut next = if tier.has_records() {
            base.ending_at(tier.end)
        } else {
            let first = self.pending.first().map_or(start, |(object, _)| object.first);
            Manifest { origins: base.origins.clone(), ..Manifest::new(base.prefix.clone(), first) }
        };
        for (object, epochs) in &self.pending {
            next.add(*object, epochs);
        }
        next.trim(start);
        next
    }

    /// Records that the manifest with the pending objects is committed.
    pub fn committed(&mut self) {
        self.pending.clear();
    }
}

impl Manifest {
    /// Whether this object is part of the log.
    pub(super) fn lists(&self, object: &ObjectEntry) -> bool {
        self.object_at(object.first).is_some_and(|listed| listed.id == object.id)
    }

    /// The folder of one of its objects.
    pub fn prefix_of(&self, object: &ObjectEntry) -> &Prefix {
        self.origin_of(object).map_or(&self.prefix, |origin| &origin.prefix)
    }

    /// The objects with any of these offsets.
    pub fn objects_within(&self, offsets: Range<Offset>) -> &[ObjectEntry] {
        let later = self.objects_from(offsets.start);
        &later[..later.partition_point(|object| object.first.max(offsets.start) < offsets.end)]
    }

    /// The manifest without the objects beyond `end`, which another copy of the cluster has added.
    pub fn ending_at(&self, end: Offset) -> Manifest {
        let mut shorter = Manifest { start: self.start.min(end), end, ..self.clone() };
        shorter.objects.retain(|object| object.next <= end);
        shorter.epochs.retain(|epoch| epoch.start < end);
        shorter
    }

    /// The partition's own prefix, and those that it has taken over.
    pub fn owned_prefixes(&self) -> Vec<Prefix> {
        let taken_over =
            self.origins.iter().filter(|origin| origin.is_owned).map(|origin| origin.prefix.clone());
        taken_over.chain([self.prefix.clone()]).collect()
    }
}
