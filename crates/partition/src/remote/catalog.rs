//! Maps an offset to its object: the one in the committed manifest, or its replacement. This module does no I/O.
//!
//! Another cluster may have written a replacement and appended its own records to it. Each object is therefore read only for
//! the offsets that it replaces. Leader epochs and timestamps reveal a log that differs even at those offsets.

use std::ops::Range;

use norn_core::{
    metadata::Tier,
    tier::{Chunk, Extension, Manifest, ObjectEntry, Prefix},
};
use norn_protocol::types::{LeaderEpoch, Offset};

/// The approximate memory use of one object, and of one leader epoch, in a manifest.
const OBJECT_BYTES: usize = 68;
const EPOCH_BYTES: usize = 12;

/// An object, and the offsets that may be read from it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Place {
    prefix: Prefix,
    pub entry: ObjectEntry,
    pub offsets: Range<Offset>,
    /// The latest valid timestamp: a record at these offsets with a later one belongs to another log. `None` if the committed
    /// manifest lists the object.
    pub newest_ms: Option<i64>,
}

impl Place {
    fn new(manifest: &Manifest, entry: &ObjectEntry, bounds: Range<Offset>, newest_ms: Option<i64>) -> Place {
        let offsets = entry.first.max(bounds.start)..entry.next.min(bounds.end);
        Place { prefix: folder_of(manifest, entry.origin).clone(), entry: *entry, offsets, newest_ms }
    }

    pub fn name(&self) -> String {
        self.prefix.records(self.entry.id)
    }

    pub fn is_same_object(&self, other: &Place) -> bool {
        self.entry.id == other.entry.id && self.prefix == other.prefix
    }

    pub fn is_committed(&self) -> bool {
        self.newest_ms.is_none()
    }

    /// The offsets that may be read from one of the object's chunks.
    pub fn offsets_of(&self, chunk: &Chunk) -> Range<Offset> {
        chunk.first.max(self.offsets.start)..chunk.next.min(self.offsets.end)
    }
}

/// The folder of the objects with this [`ObjectEntry::origin`].
pub(super) fn folder_of(manifest: &Manifest, origin: u32) -> &Prefix {
    let index = (origin as usize).checked_sub(1);
    index.and_then(|index| manifest.origins.get(index)).map_or(&manifest.prefix, |origin| &origin.prefix)
}

/// The objects of one partition below its remote log end offset.
pub(super) struct Catalog {
    /// The manifest. Its last object may extend beyond the manifest's end offset.
    pub manifest: Manifest,
    /// The timestamp of the tier's newest record, if this manifest is a substitute for the committed one.
    newest_ms: Option<i64>,
    /// The objects that are read instead of the manifest's, in the order of their offsets.
    replacements: Vec<Place>,
}

impl Catalog {
    pub fn committed(mut manifest: Manifest, tier: &Tier) -> Catalog {
        manifest.end = manifest.end.min(tier.end);
        manifest.objects.retain(|object| object.first < tier.end);
        manifest.epochs.retain(|epoch| epoch.start < tier.end);
        // The extension would take memory in the cache, and no read needs it.
        manifest.extension = Extension::default();
        Catalog { manifest, newest_ms: None, replacements: vec![] }
    }

    /// Builds a catalog from a later manifest, because the tier's own is gone. Returns `None` unless that manifest continues
    /// the tier.
    pub fn substitute(later: Manifest, tier: &Tier) -> Option<Catalog> {
        let last_epoch = later.epoch_at(tier.end.plus(-1));
        let has_epoch = tier.end_epoch == LeaderEpoch::NONE || last_epoch == Some(tier.end_epoch);
        let mut common = later.objects.iter().filter(|object| object.next <= tier.end);
        let has_times = common.all(|object| object.max_timestamp <= tier.newest_ms);
        let continues = Some(later.id) > tier.manifest && later.end >= tier.end && has_epoch && has_times;
        continues.then(|| Catalog { newest_ms: Some(tier.newest_ms), ..Catalog::committed(later, tier) })
    }

    pub fn is_substitute(&self) -> bool {
        self.newest_ms.is_some()
    }

    pub fn memory(&self) -> u64 {
        let listed = self.manifest.objects.len() * OBJECT_BYTES + self.manifest.epochs.len() * EPOCH_BYTES;
        (listed + self.replacements.len() * size_of::<Place>()) as u64
    }

    pub fn place_at(&self, offset: Offset) -> Option<Place> {
        let passed = self.replacements.partition_point(|place| place.offsets.end <= offset);
        let (earlier, later) = self.replacements.split_at(passed);
        let start = earlier.last().map_or(Offset::ZERO, |place| place.offsets.end);
        let end = later.first().map_or(self.manifest.end, |place| place.offsets.start);
        if end <= offset {
            return later.first().cloned();
        }
        let entry = self.manifest.object_at(offset)?;
        Some(Place::new(&self.manifest, entry, start..end, self.newest_ms))
    }

    /// Returns the places where the `newer` manifest has the records of one of this catalog's objects. The result is empty if
    /// it lacks them.
    pub fn find_in(&self, newer: &Manifest, missing: &ObjectEntry) -> Vec<Place> {
        let offsets = missing.first..missing.next.min(self.manifest.end);
        let last = offsets.end.plus(-1);
        if newer.object_at(last).is_none() || newer.epoch_at(last) != self.manifest.epoch_at(last) {
            return vec![];
        }
        let newest_ms = missing.max_timestamp.min(self.newest_ms.unwrap_or(i64::MAX));
        let found = newer.replacement_of(missing).iter().filter(|entry| entry.first < offsets.end);
        found.map(|entry| Place::new(newer, entry, offsets.clone(), Some(newest_ms))).collect()
    }

    /// Adds a result of [`Self::find_in`]. Adjacent offsets of a merged object become one place, so that it is loaded once.
    pub fn add_replacement(&mut self, place: Place) {
        if let Some(last) = self.replacements.last_mut() {
            assert!(last.offsets.end <= place.offsets.start, "replacements must be added in offset order");
            if last.is_same_object(&place) && last.offsets.end == place.offsets.start {
                last.offsets.end = place.offsets.end;
                last.newest_ms = last.newest_ms.max(place.newest_ms);
                return;
            }
        }
        self.replacements.push(place);
    }
}

#[cfg(test)]
mod tests {
    use norn_core::tier::{EpochStart, ObjectId};
    use norn_protocol::types::TopicId;

    use super::*;

    /// A manifest with an object between each two bounds. An object's timestamp is its end.
    fn manifest(sequence: u64, bounds: &[i64]) -> Manifest {
        let prefix = Prefix { cluster: "a".into(), topic_id: TopicId::NONE, partition: 0 };
        let id = ObjectId { sequence, ..ObjectId::default() };
        let mut manifest = Manifest { id, ..Manifest::new(prefix, Offset(bounds[0])) };
        for &[first, next] in bounds.array_windows() {
            let entry = ObjectEntry {
                id: ObjectId { nonce: first as u64, ..id },
                origin: 0,
                first: Offset(first),
                next: Offset(next),
                bytes: 100,
                footer_bytes: 100,
                max_timestamp: next,
                copied_ms: 0,
            };
            manifest.add(entry, &[EpochStart { epoch: LeaderEpoch(1), start: entry.first }]);
        }
        manifest
    }

    /// The sequence of the object with an offset, and the offsets that are read from it.
    fn found(catalog: &Catalog, offset: i64) -> Option<(u64, Range<i64>)> {
        let place = catalog.place_at(Offset(offset))?;
        Some((place.entry.id.sequence, place.offsets.start.0..place.offsets.end.0))
    }

    #[test]
    fn a_merged_object_serves_only_the_offsets_of_the_missing_ones() {
        let own = manifest(1, &[0, 10, 20, 30]);
        let mut catalog = Catalog::committed(own.clone(), &Tier::of(&own));
        let newer = manifest(2, &[5, 50]);
        for missing in &own.objects[..2] {
            for place in catalog.find_in(&newer, missing) {
                catalog.add_replacement(place);
            }
        }
        let expected = [Some((1, 0..5)), Some((2, 5..20)), Some((2, 5..20)), Some((1, 20..30)), None];
        assert_eq!([4, 5, 19, 20, 30].map(|offset| found(&catalog, offset)), expected);
        assert_eq!(catalog.place_at(Offset(5)).unwrap().newest_ms, Some(20));
    }

    #[test]
    fn a_later_manifest_serves_nothing_from_the_end_of_the_tier_on() {
        let tier = Tier::of(&manifest(1, &[0, 10, 20]));
        let catalog = Catalog::substitute(manifest(2, &[0, 30, 40]), &tier).unwrap();
        assert_eq!([19, 20, 35].map(|offset| found(&catalog, offset)), [Some((2, 0..20)), None, None]);
    }

    #[test]
    fn the_manifest_of_another_log_replaces_nothing() {
        let own = manifest(1, &[0, 10, 20]);
        let tier = Tier::of(&own);
        let catalog = Catalog::committed(own.clone(), &tier);
        let mut diverged = manifest(2, &[0, 30]);
        diverged.epochs.push(EpochStart { epoch: LeaderEpoch(2), start: Offset(15) });
        assert_eq!(catalog.find_in(&diverged, &own.objects[0]).len(), 1);
        assert!(catalog.find_in(&diverged, &own.objects[1]).is_empty());

        let mut rewritten = manifest(2, &[0, 20]);
        rewritten.objects[0].max_timestamp += 1;
        let older = manifest(0, &[0, 20]);
        let shorter = manifest(2, &[0, 15]);
        for other in [diverged, rewritten, older, shorter] {
            assert!(Catalog::substitute(other, &tier).is_none());
        }
    }
}
