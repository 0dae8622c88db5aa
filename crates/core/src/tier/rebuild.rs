//! Rebuilds a lost manifest from an older one and from the footers of the objects.
//!
//! If several objects contain an offset, the one with the highest id has the committed record. A leader uploads an offset again
//! only if the earlier object will never be committed, or to replace that object with the same records.

use std::collections::BTreeMap;

use norn_protocol::{batch::BatchIter, types::Offset};

use super::{
    DropCause, Dropped, EpochStart, Footer, FormatError, Manifest, ObjectEntry, ObjectId, envelope::require,
};
use crate::metadata::Tier;

impl ObjectEntry {
    /// The entry of an object whose `footer` follows `bytes` of batches. It lacks lost offsets at either end.
    pub fn of_footer(
        footer: &[u8],
        id: ObjectId,
        bytes: u64,
        now_ms: i64,
    ) -> Result<ObjectEntry, FormatError> {
        require(bytes <= u64::from(u32::MAX), "length")?;
        let widest = ObjectEntry {
            id,
            origin: 0,
            first: Offset::ZERO,
            next: Offset(i64::MAX),
            bytes,
            footer_bytes: footer.len() as u32,
            max_timestamp: -1,
            copied_ms: 0,
        };
        let chunks = Footer::decode(footer, &widest)?.chunks;
        let (first, last) = chunks.first().zip(chunks.last()).ok_or(FormatError::Invalid("chunk"))?;
        let is_untimed = chunks.iter().any(|chunk| chunk.max_timestamp < 0);
        Ok(ObjectEntry {
            first: first.first,
            next: last.next,
            max_timestamp: chunks.iter().map(|chunk| chunk.max_timestamp).max().unwrap_or(-1),
            copied_ms: if is_untimed { now_ms } else { 0 },
            ..widest
        })
    }
}

impl Manifest {
    /// The same as [`Self::rebuilt`] for the manifest `id`, which is later than the tier's, so that only the objects tell its offsets.
    ///
    /// Returns `None` if the objects have a gap, or end before the tiered records do.
    pub fn rebuilt_as(
        self,
        id: ObjectId,
        found: Vec<ObjectEntry>,
        tier: &Tier,
        now_ms: i64,
    ) -> Option<Manifest> {
        assert!(Some(id) > tier.manifest, "a rebuilt manifest must be newer than the committed one");
        let objects = found.iter().filter(|object| object.id < id).chain(&self.objects);
        let first = objects.clone().map(|object| object.first).min()?;
        let end = objects.map(|object| object.next).max().filter(|end| *end >= tier.end)?;
        let start = first.max(tier.start).max(self.start);
        let later = Tier { start, end, manifest: Some(id), ..*tier };
        let mut manifest = self.rebuilt(found, &later, end, now_ms)?;
        manifest.id = id;
        Some(manifest)
    }

    /// The tier's records from this older manifest and from `found`, up to their first gap. All other objects are dropped.
    ///
    /// `None` unless the disks have the rest. The result lacks its id, its description and its epochs.
    pub fn rebuilt(
        self,
        found: Vec<ObjectEntry>,
        tier: &Tier,
        local_start: Offset,
        now_ms: i64,
    ) -> Option<Manifest> {
        let forked = self.forked_ids();
        let candidates: BTreeMap<_, _> =
            found.iter().chain(&self.objects).map(|object| (object.id, *object)).collect();
        let mut chosen: BTreeMap<Offset, ObjectEntry> = BTreeMap::new();
        for object in candidates.values().rev() {
            let is_tiered = tier.start < object.next && object.next <= tier.end;
            let is_free =
                chosen.range(..object.next).next_back().is_none_or(|(_, last)| last.next <= object.first);
            let is_earlier = Some(object.id) < tier.manifest || object.origin > 0;
            if is_tiered && is_free && is_earlier && !forked.contains(&object.id) {
                chosen.insert(object.first, *object);
            }
        }

        let mut manifest =
            Manifest { origins: self.origins, written_ms: now_ms, ..Manifest::new(self.prefix, tier.start) };
        for object in chosen.into_values() {
            if object.first > manifest.end {
                break;
            }
            manifest.end = object.next;
            manifest.objects.push(object);
        }
        if manifest.end < local_start.min(tier.end) {
            return None;
        }

        let mut dropped = self.extension.dropped;
        for object in candidates.into_values().filter(|object| !manifest.lists(object)) {
            let cause = if object.next <= tier.start { DropCause::Deleted } else { DropCause::Replaced };
            dropped.push(Dropped::new(object, now_ms, cause));
        }
        manifest.extension.dropped = dropped;
        manifest.extension.divergences = self.extension.divergences;
        Some(manifest)
    }
}

/// Finds the leader epochs of objects, which only their batches have. Epochs never fall, so a binary search avoids most
/// downloads.
#[derive(Debug)]
pub struct EpochSearch {
    count: usize,
    /// The epochs of the objects that were read, by their index.
    known: BTreeMap<usize, Vec<EpochStart>>,
}

impl EpochSearch {
    /// Begins the search in this number of objects.
    pub fn new(count: usize) -> EpochSearch {
        EpochSearch { count, known: BTreeMap::new() }
    }

    /// The index of the object to read next. It counts as read from now on, even if it is corrupt.
    pub fn take_next(&mut self) -> Option<usize> {
        let index = self.wanted()?;
        self.known.insert(index, vec![]);
        Some(index)
    }

    fn wanted(&self) -> Option<usize> {
        let ends = [0, self.count.checked_sub(1)?];
        if let Some(end) = ends.into_iter().find(|end| !self.known.contains_key(end)) {
            return Some(end);
        }
        for ((low, before), (high, after)) in self.known.iter().zip(self.known.iter().skip(1)) {
            let is_same =
                before.last().zip(after.first()).is_some_and(|(one, other)| one.epoch == other.epoch);
            if high - low > 1 && !is_same {
                return Some((low + high) / 2);
            }
        }
        None
    }

    /// Takes the next verified batches of that object.
    pub fn add(&mut self, index: usize, entry: &ObjectEntry, batches: &[u8]) {
        let epochs = self.known.entry(index).or_default();
        for (header, _) in BatchIter::new(batches).map_while(Result::ok) {
            push_epoch(
                epochs,
                EpochStart { epoch: header.leader_epoch, start: header.base_offset.max(entry.first) },
            );
        }
    }

    pub fn finish(self) -> Vec<EpochStart> {
        assert!(self.wanted().is_none(), "the search has ended");
        let mut epochs = vec![];
        for next in self.known.into_values().flatten() {
            push_epoch(&mut epochs, next);
        }
        epochs
    }
}

fn push_epoch(epochs: &mut Vec<EpochStart>, next: EpochStart) {
    if epochs.last().is_none_or(|last| last.epoch < next.epoch && last.start < next.start) {
        epochs.push(next);
    }
}
