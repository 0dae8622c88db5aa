//! Adds the objects that no manifest lists to the ledger from which a partition is restored.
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

use crate::tier::{EpochStart, Ledger, ObjectEntry, ObjectId};

impl Ledger {
    /// The listed and the dropped objects in the ledger's own folder.
    #[doc(hidden)]
    pub fn own_ids(&self) -> BTreeSet<ObjectId> {
        let dropped = self.annex.dropped.iter().map(|dropped| &dropped.object);
        let objects = self.manifest.objects.iter().chain(dropped);
        objects.filter(|object| object.origin == 0).map(|object| object.id).collect()
    }

    /// Whether an object that the ledger does not name may have later records of its log. Any earlier upload is garbage.
    #[doc(hidden)]
    pub fn may_be_continued_by(&self, id: ObjectId) -> bool {
        // A tombstone (the manifest that marks the topic as deleted) has a higher id than the last leader's uploads, even those
        // that it does not list. So only the leader epochs are compared.
        //
        // A purge deletes the topic's records for good, but leaves an empty tombstone if it must keep diverged records of a clone
        // (see `fork`). A tombstone with forks may be of that kind, so no object is added to it.
        if self.annex.deleted_ms.is_some() {
            return self.forks().is_empty() && id.epoch >= self.manifest.id.epoch;
        }
        id > self.manifest.id
    }

    /// Appends the objects beyond the end, and returns the offsets that are missing before and between them.
    ///
    /// A ledger that no manifest describes begins with the first object.
    #[doc(hidden)]
    pub fn append_unlisted(&mut self, mut found: Vec<ObjectEntry>) -> Vec<Range<Offset>> {
        let manifest = &mut self.manifest;
        found.sort_by_key(|object| Reverse(object.id));
        let mut chosen: BTreeMap<Offset, ObjectEntry> = BTreeMap::new();
        for object in found {
            let before = chosen.range(..object.next).next_back();
            let is_free = before.is_none_or(|(_, before)| before.next <= object.first);
            if is_free && object.first >= manifest.end {
                chosen.insert(object.first, object);
            }
        }

        if manifest.id == ObjectId::default() {
            manifest.trim(chosen.keys().next().copied().unwrap_or(Offset::ZERO));
        }
        if !chosen.is_empty() {
            // The stored producer state belongs to the old end offset.
            self.annex.producers.clear();
        }
        let mut holes = vec![];
        for object in chosen.into_values() {
            if manifest.end < object.first {
                holes.push(manifest.end..object.first);
            }
            manifest.add(object, &[]);
            // The leaders of the restored partition begin above this epoch.
            manifest.id.epoch = manifest.id.epoch.max(object.id.epoch);
        }
        holes
    }

    /// Adds the leader epochs of the appended objects.
    #[doc(hidden)]
    pub fn append_epochs(&mut self, epochs: Vec<EpochStart>) {
        let known = &mut self.manifest.epochs;
        for next in epochs {
            if known.last().is_none_or(|last| last.epoch < next.epoch && last.start < next.start) {
                known.push(next);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::{LeaderEpoch, TopicId};
    use uuid::Uuid;

    use super::*;
    use crate::tier::Prefix;

    fn id(sequence: u64) -> ObjectId {
        ObjectId { sequence, epoch: LeaderEpoch(3), nonce: 0 }
    }

    fn object(sequence: u64, offsets: Range<i64>) -> ObjectEntry {
        ObjectEntry {
            id: id(sequence),
            origin: 0,
            first: Offset(offsets.start),
            next: Offset(offsets.end),
            bytes: 100,
            footer_bytes: 1,
            max_timestamp: 1,
            copied_ms: 0,
        }
    }

    fn empty() -> Ledger {
        Ledger::empty(&Prefix { cluster: "c".into(), topic_id: TopicId::default(), partition: 0 })
    }

    fn sequences(ledger: &Ledger) -> Vec<u64> {
        ledger.manifest.objects.iter().map(|object| object.id.sequence).collect()
    }

    #[test]
    fn without_a_manifest_the_latest_object_of_each_offset_counts_and_holes_are_returned() {
        let mut ledger = empty();
        let merged = object(4, 10..30);
        let found = vec![object(1, 10..20), object(2, 20..30), object(3, 30..40), merged, object(6, 45..50)];
        assert_eq!(ledger.append_unlisted(found), vec![Offset(40)..Offset(45)]);
        assert_eq!(sequences(&ledger), [4, 3, 6]);
        assert_eq!((ledger.manifest.start, ledger.manifest.end), (Offset(10), Offset(50)));
        assert_eq!(ledger.manifest.id.epoch, LeaderEpoch(3));
    }

    #[test]
    fn a_manifest_keeps_its_objects_and_gains_only_later_offsets() {
        let mut ledger = empty();
        ledger.manifest.add(object(2, 0..10), &[]);
        ledger.manifest.id = id(3);
        assert!(ledger.may_be_continued_by(id(4)) && !ledger.may_be_continued_by(id(1)));
        assert!(ledger.clone().tombstone(id(99), Uuid::nil(), Offset::ZERO, 1).may_be_continued_by(id(4)));

        let found = vec![object(4, 10..15), object(5, 10..20), object(6, 0..10)];
        assert!(ledger.append_unlisted(found).is_empty());
        assert_eq!(sequences(&ledger), [2, 5]);
    }
}
