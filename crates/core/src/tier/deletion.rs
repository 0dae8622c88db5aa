//! Decides which objects the store's owner may delete, and when. Deleted records are kept for a delay, during which a manifest
//! still lists them.
//!
//! Retention, DeleteRecords, merges and repairs list their objects as dropped in the next manifest, with the
//! time. Deleting a topic or switching tiering off writes a tombstone: the last manifest, with the time. The
//! leader deletes the objects later. For a deleted topic, the active broker with the lowest id does.
//!
//! A restore can race with the end of the delay. So that broker commits a purge before it deletes anything,
//! the restore's metadata entry cancels the deletion, and the controller accepts only the first of the two.
//!
//! A new owner's metadata may be old, so it resumes only the deletions that have a tombstone
//! (`Retirement::Forget`). Between a metadata recovery and the takeover of the store, no leader can write a
//! tombstone. The controller therefore refuses to switch tiering off during that time.

use std::{collections::BTreeSet, time::Duration};

use norn_protocol::types::Offset;
use uuid::Uuid;

use super::{DropCause, Dropped, Manifest, ObjectEntry, ObjectId, ObjectKind, ObjectName, is_fork};
use crate::metadata::Tier;

/// The deletion delay of one partition, evaluated at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Delay {
    now_ms: i64,
    delay_ms: i64,
    purged_ms: Option<i64>,
    /// The log start at the last purge.
    purged_below: Offset,
    /// Whether the last purge came after tiering was switched off, and before any further manifest.
    is_switch_purged: bool,
}

/// The next step for the folder of a partition that is deleted or no longer tiered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retirement {
    /// No owner has decided on this deletion, so the objects stay.
    Forget,
    PutTombstone,
    Wait,
    Purge,
}

impl Delay {
    /// Creates the delay. `purged_ms` is the time of the topic's last purge in the metadata.
    pub fn new(delay: Duration, purged_ms: Option<i64>, now_ms: i64) -> Delay {
        let delay_ms = i64::try_from(delay.as_millis()).unwrap_or(i64::MAX);
        Delay { now_ms, delay_ms, purged_ms, purged_below: Offset::ZERO, is_switch_purged: false }
    }

    /// Adds the tiered state at the time of the last purge. This is needed because a deletion gets its timestamp only with the
    /// next manifest, which may follow that purge.
    pub fn with_purged_tier(self, purged: &Tier, present: &Tier) -> Delay {
        if purged.generation != present.generation {
            return self;
        }
        let purged_below = purged.start.min(present.start);
        Delay {
            purged_below,
            is_switch_purged: purged.is_switched_off() && present.is_switched_off(),
            ..self
        }
    }

    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    /// Returns the offset below which deleted records skip the delay.
    pub fn purged_below(&self) -> Offset {
        self.purged_below
    }

    /// Returns whether the delay is over for a deletion at this time (Unix ms).
    pub fn is_over(&self, at_ms: i64) -> bool {
        self.has_passed(at_ms) || self.purged_ms >= Some(at_ms)
    }

    fn has_passed(&self, at_ms: i64) -> bool {
        self.delay_ms == 0 || at_ms.saturating_add(self.delay_ms) <= self.now_ms
    }

    /// Returns the entry for the next manifest, or `None` if the object is plain garbage. A purged object stays listed until it
    /// is deleted. Its entry gets the time of the purge, so that a later leader knows about the purge.
    pub(super) fn entry_for(&self, dropped: Dropped) -> Option<Dropped> {
        if !self.is_due(&dropped) {
            return Some(dropped);
        }
        if self.has_passed(dropped.at_ms) {
            return None;
        }
        Some(Dropped { at_ms: dropped.at_ms.min(self.purged_ms?), ..dropped })
    }

    fn is_due(&self, dropped: &Dropped) -> bool {
        let is_purged = self.is_switch_purged || dropped.object.next <= self.purged_below;
        dropped.fork().is_none() && (is_purged || self.is_over(dropped.at_ms))
    }

    /// Decides the next step for the folder. `deleted_ms` is the time in the folder's newest manifest, if that is a tombstone.
    pub fn retirement(&self, deleted_ms: Option<i64>, is_outdated: bool) -> Retirement {
        match deleted_ms {
            None if is_outdated => Retirement::Forget,
            _ if self.delay_ms == 0 || self.is_switch_purged => Retirement::Purge,
            None => Retirement::PutTombstone,
            Some(at_ms) if self.is_over(at_ms) => Retirement::Purge,
            Some(_) => Retirement::Wait,
        }
    }
}

impl Manifest {
    /// Keeps only the dropped objects for which `keep` returns true.
    pub fn retain_dropped(&mut self, mut keep: impl FnMut(&Manifest, &Dropped) -> bool) {
        let mut dropped = std::mem::take(&mut self.extension.dropped);
        dropped.retain(|dropped| keep(self, dropped));
        self.extension.dropped = dropped;
    }

    /// Returns the dropped objects that are only waiting for their deletion delay.
    fn waiting(&self) -> Vec<&Dropped> {
        let forked = self.forked_ids();
        let is_waiting =
            |object: &ObjectEntry| self.owns(object) && !self.lists(object) && !forked.contains(&object.id);
        self.extension.dropped.iter().filter(|dropped| is_waiting(&dropped.object)).collect()
    }

    /// The objects that may be deleted by their names, if this manifest has been committed.
    pub fn due_objects(&self, delay: &Delay) -> Vec<ObjectEntry> {
        let due = self.waiting().into_iter().filter(|dropped| delay.is_due(dropped));
        due.map(|dropped| dropped.object).collect()
    }

    /// The owned objects that it still lists, although all their records lie below `start`.
    pub fn trimmed_objects(&self, start: Offset) -> Vec<ObjectEntry> {
        let trimmed = self.objects.iter().take_while(|object| object.next <= start);
        let forked = self.forked_ids();
        trimmed.filter(|object| self.owns(object) && !forked.contains(&object.id)).copied().collect()
    }

    /// The time (Unix ms) of the deletion that is due first.
    pub fn oldest_deletion_ms(&self) -> Option<i64> {
        self.waiting().iter().map(|dropped| dropped.at_ms).min()
    }

    /// The bytes of records that await their deletion, in a log that begins at `start`.
    pub fn waiting_bytes(&self, start: Offset) -> u64 {
        let dropped: u64 = self.waiting().iter().map(|dropped| dropped.object.bytes).sum();
        dropped + self.trimmed_objects(start).iter().map(|object| object.bytes).sum::<u64>()
    }

    /// The bytes of records in its listed and dropped objects with these names.
    pub fn bytes_of(&self, names: &[String]) -> u64 {
        let ids: BTreeSet<_> =
            names.iter().filter_map(|name| ObjectName::parse(name)).map(|name| name.id).collect();
        let objects = self.extension.dropped.iter().map(|dropped| &dropped.object).chain(&self.objects);
        objects.filter(|object| ids.contains(&object.id)).map(|object| object.bytes).sum()
    }

    /// Selects the names that are garbage forever, if this manifest has been committed. The manifests with the ids `kept` are
    /// spared. Manifests come first, so that none is left without its objects.
    pub fn garbage_among(&self, names: Vec<String>, kept: &[ObjectId]) -> Vec<String> {
        let dropped = self.extension.dropped.iter().map(|dropped| &dropped.object);
        let mut objects = self.objects.iter().chain(dropped);
        let mut needed: BTreeSet<_> = objects.clone().map(|object| self.name_of(object)).collect();
        needed.insert(self.prefix.manifest(self.id));
        needed.extend(kept.iter().map(|id| self.prefix.manifest(*id)));

        let mut owned = self.owned_prefixes();
        // The objects of a restored fork stay only as long as the fork's manifest.
        if objects.any(|object| object.origin > 0) {
            owned.retain(|prefix| !is_fork(prefix.topic_id));
        }

        let mut garbage = vec![];
        for name in names.into_iter().filter(|name| !needed.contains(name)) {
            let Some(ObjectName { prefix, id, kind }) = ObjectName::parse(&name) else { continue };
            if owned.contains(&prefix) && (prefix != self.prefix || id.sequence <= self.id.sequence) {
                garbage.push((kind != ObjectKind::Manifest, name));
            }
        }
        garbage.sort();
        garbage.into_iter().map(|(_, name)| name).collect()
    }

    /// The tombstone after this manifest. The records below `start` were deleted earlier, so a plain restore omits them.
    pub fn tombstone(mut self, id: ObjectId, store: Uuid, start: Offset, now_ms: i64) -> Manifest {
        assert!(id > self.id, "a tombstone is the newest manifest");
        for object in self.trim(start) {
            self.extension.dropped.push(Dropped::new(object, now_ms, DropCause::Deleted));
        }
        self.id = id;
        self.extension.store = Some(store);
        self.extension.deleted_ms = Some(now_ms);
        self
    }

    /// Returns the manifest that remains after a purge, which lists only the objects of forks. Any other name up to the sequence of
    /// `id` is garbage.
    pub fn purged(&self, id: ObjectId) -> Manifest {
        let mut rest = Manifest { id, ..self.ending_at(Offset::ZERO) };
        rest.extension.dropped.retain(|dropped| dropped.fork().is_some());
        rest.extension.producers.clear();
        rest
    }
}
