//! Adds the objects that no manifest lists to the one from which a partition is restored.
//!
//! Each object has only stable records, whether or not it was committed. Of the objects with one offset, the one with the highest id
//! counts, as in `rebuild`.
//!
//! A partition without a manifest begins with its oldest object, so trimmed records may return. If the
//! operator accepts a loss, consumers skip a gap between unlisted objects, and a partition without any object
//! begins empty at offset 0.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use norn_protocol::types::Offset;

use crate::tier::merge::overlapping;
use crate::tier::{DropCause, Dropped, EpochStart, Manifest, ObjectEntry, ObjectId};

impl Manifest {
    /// The listed and the dropped objects in the manifest's own folder.
    pub fn own_ids(&self) -> BTreeSet<ObjectId> {
        let dropped = self.extension.dropped.iter().map(|dropped| &dropped.object);
        let objects = self.objects.iter().chain(dropped);
        objects.filter(|object| object.origin == 0).map(|object| object.id).collect()
    }

    /// Whether an object that the manifest does not name may have later records of its log. Any earlier upload is garbage.
    pub fn may_be_continued_by(&self, id: ObjectId) -> bool {
        // A tombstone (the manifest that marks the topic as deleted) has a higher id than the last leader's uploads, even those
        // that it does not list. So only the leader epochs are compared.
        //
        // A purge deletes the topic's records for good, but leaves an empty tombstone if it must keep diverged records of a clone
        // (see `fork`). A tombstone with forks may be of that kind, so no object is added to it.
        if self.extension.deleted_ms.is_some() {
            return self.forks().is_empty() && id.epoch >= self.id.epoch;
        }
        id > self.id
    }

    /// Replaces listed objects with the later objects into which a leader has merged or repaired them. Returns the offsets that
    /// only a replaced, absent object had.
    ///
    /// The listed objects stay unless a replacement straddles the end or stands in for an absent object. A replacement may be
    /// uncommitted, and a running leader then deletes it.
    pub fn replace_listed(
        &mut self,
        found: &[ObjectEntry],
        is_absent: impl Fn(&ObjectEntry) -> bool,
        now_ms: i64,
    ) -> Vec<Range<Offset>> {
        let chosen = replacements(self, found, &is_absent);
        let is_needed = |new: &ObjectEntry| {
            new.next > self.end || self.objects_within(new.first..new.next).iter().any(&is_absent)
        };
        if !chosen.iter().any(is_needed) {
            return vec![];
        }

        let mut holes = vec![];
        for old in std::mem::take(&mut self.objects) {
            if overlapping(&chosen, old.first..old.next).is_empty() {
                self.objects.push(old);
                continue;
            }
            holes.extend(uncovered(&chosen, &old, self.start));
            if !is_absent(&old) {
                self.extension.dropped.push(Dropped::new(old, now_ms, DropCause::Replaced));
            }
        }
        for new in chosen {
            self.id.epoch = self.id.epoch.max(new.id.epoch);
            self.objects.push(new);
            if new.next > self.end {
                // The caller reads the epochs of this object from its batches, as for an appended one.
                self.epochs.retain(|epoch| epoch.start < new.first);
                self.end = new.next;
                self.extension.producers.clear();
            }
        }
        self.objects.sort_by_key(|object| object.first);
        holes
    }

    /// Appends the objects beyond the end, and returns the offsets that are missing before and between them.
    ///
    /// If the folder has no manifest, the log begins with the first object.
    pub fn append_unlisted(&mut self, mut found: Vec<ObjectEntry>) -> Vec<Range<Offset>> {
        found.retain(|object| object.first >= self.end);
        let chosen = latest(found);

        if self.id == ObjectId::default() {
            self.trim(chosen.first().map_or(Offset::ZERO, |object| object.first));
        }
        if !chosen.is_empty() {
            // The stored producer state belongs to the old end offset.
            self.extension.producers.clear();
        }
        let mut holes = vec![];
        for object in chosen {
            if self.end < object.first {
                holes.push(self.end..object.first);
            }
            self.add(object, &[]);
            // The leaders of the restored partition begin above this epoch.
            self.id.epoch = self.id.epoch.max(object.id.epoch);
        }
        holes
    }

    /// Adds the leader epochs of the appended objects.
    pub fn append_epochs(&mut self, epochs: Vec<EpochStart>) {
        let known = &mut self.epochs;
        for next in epochs {
            if known.last().is_none_or(|last| last.epoch < next.epoch && last.start < next.start) {
                known.push(next);
            }
        }
    }
}

/// Chooses objects that do not overlap, preferring higher ids. Returns them in the order of their offsets.
fn latest(mut found: Vec<ObjectEntry>) -> Vec<ObjectEntry> {
    found.sort_by_key(|object| Reverse(object.id));
    let mut chosen: BTreeMap<Offset, ObjectEntry> = BTreeMap::new();
    for object in found {
        let before = chosen.range(..object.next).next_back();
        if before.is_none_or(|(_, before)| before.next <= object.first) {
            chosen.insert(object.first, object);
        }
    }
    chosen.into_values().collect()
}

/// Chooses the objects that can replace listed ones without losing a record that the store has.
fn replacements(
    manifest: &Manifest,
    found: &[ObjectEntry],
    is_absent: impl Fn(&ObjectEntry) -> bool,
) -> Vec<ObjectEntry> {
    let listed_within = |new: &ObjectEntry| manifest.objects_within(new.first..new.next);
    let mut candidates = found.to_vec();
    candidates
        .retain(|new| new.next > manifest.start && listed_within(new).iter().all(|old| old.id < new.id));
    let mut chosen = latest(candidates);
    chosen.retain(|new| new.first < manifest.end);

    // A repair may split an object, so several replacements can depend on each other.
    loop {
        let loses_records =
            |old: &ObjectEntry| !is_absent(old) && !uncovered(&chosen, old, manifest.start).is_empty();
        let Some(index) = chosen.iter().position(|new| listed_within(new).iter().any(loses_records)) else {
            return chosen;
        };
        chosen.remove(index);
    }
}

/// Returns the offsets of `object`, from `start` on, that none of the `sorted` objects has.
fn uncovered(sorted: &[ObjectEntry], object: &ObjectEntry, start: Offset) -> Vec<Range<Offset>> {
    let mut ranges = vec![];
    let mut next = object.first.max(start);
    for other in overlapping(sorted, object.first..object.next) {
        if next < other.first {
            ranges.push(next..other.first);
        }
        next = next.max(other.next);
    }
    if next < object.next {
        ranges.push(next..object.next);
    }
    ranges
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{LeaderEpoch, TopicId};
    use uuid::Uuid;

    use super::*;
    use crate::tier::{Prefix, revision_tests::entry};

    fn id(sequence: u64) -> ObjectId {
        ObjectId { sequence, epoch: LeaderEpoch(3), nonce: 0 }
    }

    fn object(sequence: u64, offsets: Range<i64>) -> ObjectEntry {
        ObjectEntry { bytes: 100, max_timestamp: 1, ..entry(id(sequence), offsets) }
    }

    fn empty() -> Manifest {
        Manifest::empty(&Prefix { cluster: "c".into(), topic_id: TopicId::default(), partition: 0 })
    }

    fn sequences(manifest: &Manifest) -> Vec<u64> {
        manifest.objects.iter().map(|object| object.id.sequence).collect()
    }

    #[test]
    fn without_a_manifest_the_latest_object_of_each_offset_counts_and_holes_are_returned() {
        let mut manifest = empty();
        let merged = object(4, 10..30);
        let found = vec![object(1, 10..20), object(2, 20..30), object(3, 30..40), merged, object(6, 45..50)];
        assert_eq!(manifest.append_unlisted(found), vec![Offset(40)..Offset(45)]);
        assert_eq!(sequences(&manifest), [4, 3, 6]);
        assert_eq!((manifest.start, manifest.end), (Offset(10), Offset(50)));
        assert_eq!(manifest.id.epoch, LeaderEpoch(3));
    }

    #[test]
    fn a_manifest_keeps_its_objects_and_gains_only_later_offsets() {
        let mut manifest = empty();
        manifest.add(object(2, 0..10), &[]);
        manifest.id = id(3);
        assert!(manifest.may_be_continued_by(id(4)) && !manifest.may_be_continued_by(id(1)));
        let tombstone = manifest.clone().tombstone(id(99), Uuid::nil(), Offset::ZERO, 1);
        let of_deposed_leader = ObjectId { epoch: LeaderEpoch(2), ..id(1) };
        assert!(tombstone.may_be_continued_by(id(4)) && !tombstone.may_be_continued_by(of_deposed_leader));

        let found = vec![object(4, 10..15), object(5, 10..20), object(6, 0..10)];
        assert!(manifest.append_unlisted(found).is_empty());
        assert_eq!(sequences(&manifest), [2, 5]);
    }

    /// Adds `found` to a manifest with the objects 2 and 3, which have the offsets 0..10 and 10..20. Returns the resulting
    /// objects and holes.
    fn complete(found: &[ObjectEntry], absent: &[u64]) -> (Vec<u64>, Vec<Range<Offset>>) {
        let mut manifest = empty();
        manifest.add(object(2, 0..10), &[]);
        manifest.add(object(3, 10..20), &[]);
        manifest.id = id(4);

        let mut holes = manifest.replace_listed(found, |old| absent.contains(&old.id.sequence), 0);
        holes.extend(manifest.append_unlisted(found.to_vec()));
        assert_eq!(Manifest::decode(&manifest.encode()).as_ref(), Ok(&manifest));
        (sequences(&manifest), holes)
    }

    #[test]
    fn a_merged_object_that_straddles_the_end_replaces_its_sources() {
        let found = [object(5, 20..25), object(8, 10..40), object(9, 40..50)];
        assert_eq!(complete(&found, &[]), (vec![2, 8, 9], vec![]));
        assert_eq!(complete(&found, &[3]), (vec![2, 8, 9], vec![]));
    }

    #[test]
    fn a_later_object_within_the_manifest_counts_only_if_a_listed_one_is_absent() {
        assert_eq!(complete(&[object(5, 0..20)], &[]), (vec![2, 3], vec![]));
        assert_eq!(complete(&[object(5, 0..20)], &[2]), (vec![5], vec![]));
        assert_eq!(complete(&[object(1, 0..20)], &[2]), (vec![2, 3], vec![]));
    }

    #[test]
    fn a_stored_object_is_replaced_only_as_a_whole() {
        let straddler = object(6, 15..30);
        assert_eq!(complete(&[object(5, 10..15), straddler], &[]), (vec![2, 5, 6], vec![]));
        assert_eq!(complete(&[straddler], &[]), (vec![2, 3], vec![]));
        assert_eq!(complete(&[straddler], &[3]), (vec![2, 6], vec![Offset(10)..Offset(15)]));
    }
}
