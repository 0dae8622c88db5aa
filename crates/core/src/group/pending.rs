//! Offsets that are committed in the log, but whose transaction has not ended (KIP-447).
//!
//! Of the records of one key, the one with the highest log offset counts, whatever the order in which their transactions end.
//! Compaction keeps the same record, so a coordinator loads equal offsets before and after it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use norn_protocol::ProducerId;

use super::footprint;
use super::records::OffsetValue;
use super::topics::Partition;
use crate::reload::same_entries;

/// The pending offsets of all groups of a coordinator.
#[derive(Debug, Default)]
pub(super) struct PendingOffsets {
    /// For each key, the last record of each producer, in the order of the log.
    by_group: BTreeMap<Arc<str>, BTreeMap<Partition, Vec<PendingOffset>>>,
    /// The keys that each open transaction has written. Some may have been deleted since.
    by_producer: BTreeMap<ProducerId, BTreeSet<(Arc<str>, Partition)>>,
    /// The estimated memory of both maps.
    bytes: usize,
}

#[derive(Debug, PartialEq)]
pub(super) struct PendingOffset {
    producer: ProducerId,
    pub(super) value: OffsetValue,
    /// Whether a later record of the key has already taken effect, so that this offset never will.
    pub(super) is_replaced: bool,
}

impl PendingOffset {
    fn bytes(&self, partition: &Partition) -> usize {
        footprint::offset(&partition.0, &self.value.metadata)
    }
}

impl PendingOffsets {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn assert_counted(&self) {
        let keys = self.by_producer.values().flatten();
        let mut bytes: usize = keys.map(|(group, (topic, _))| footprint::offset_key(group, topic)).sum();
        for (partition, of_key) in self.by_group.values().flatten() {
            bytes += of_key.iter().map(|pending| pending.bytes(partition)).sum::<usize>();
        }
        assert_eq!(self.bytes, bytes, "the memory of all pending offsets must be the sum of each offset's");
    }

    /// Describes the first difference from the pending offsets that are loaded from the log. See [`crate::reload`].
    pub(super) fn compare(&self, loaded: &PendingOffsets) -> Result<(), String> {
        let PendingOffsets { by_group, by_producer, bytes: _ } = self;
        same_entries("the pending offsets of a group", by_group, &loaded.by_group)?;
        same_entries("the keys of an open transaction", by_producer, &loaded.by_producer)
    }

    pub(super) fn assert_valid(&self) {
        for (group, keys) in &self.by_group {
            let is_used = !keys.is_empty() && !keys.values().any(Vec::is_empty);
            assert!(is_used, "an entry without pending offsets must be removed\n{group}");
            let is_open =
                keys.values().flatten().all(|pending| self.by_producer.contains_key(&pending.producer));
            assert!(is_open, "a pending offset has an open transaction\n{group}");
        }
    }

    pub(super) fn for_group(&self, group: &str) -> Option<&BTreeMap<Partition, Vec<PendingOffset>>> {
        self.by_group.get(group)
    }

    /// The groups and partitions of all pending offsets.
    pub(super) fn keys(&self) -> impl Iterator<Item = (&Arc<str>, &Partition)> {
        self.by_group.iter().flat_map(|(group, keys)| keys.keys().map(move |key| (group, key)))
    }

    pub(super) fn for_key(&self, group: &str, partition: &Partition) -> &[PendingOffset] {
        self.for_group(group).and_then(|keys| keys.get(partition)).map_or(&[], Vec::as_slice)
    }

    pub(super) fn add(
        &mut self,
        producer: ProducerId,
        group: Arc<str>,
        partition: Partition,
        value: OffsetValue,
    ) {
        if self.by_producer.entry(producer).or_default().insert((group.clone(), partition.clone())) {
            self.bytes += footprint::offset_key(&group, &partition.0);
        }

        let of_key = self.by_group.entry(group).or_default().entry(partition.clone()).or_default();
        if let Some(at) = of_key.iter().position(|pending| pending.producer == producer) {
            self.bytes -= of_key.remove(at).bytes(&partition);
        }
        let pending = PendingOffset { producer, value, is_replaced: false };
        self.bytes += pending.bytes(&partition);
        of_key.push(pending);
    }

    /// Marks the pending offsets of a key as replaced, since a record outside of transactions follows them.
    pub(super) fn replace(&mut self, group: &str, partition: &Partition) {
        if let Some(of_key) = self.offsets_mut(group, partition) {
            for pending in of_key {
                pending.is_replaced = true;
            }
        }
    }

    /// Forgets a key, as after its tombstone.
    pub(super) fn delete(&mut self, group: &str, partition: &Partition) {
        let Some(keys) = self.by_group.get_mut(group) else { return };
        for pending in keys.remove(partition).unwrap_or_default() {
            self.bytes -= pending.bytes(partition);
        }
        if keys.is_empty() {
            self.by_group.remove(group);
        }
    }

    /// Ends the producer's transaction. Returns the offsets that now take effect.
    pub(super) fn end(
        &mut self,
        producer: ProducerId,
        is_commit: bool,
    ) -> Vec<(Arc<str>, Partition, OffsetValue)> {
        let mut counting = Vec::new();
        for (group, partition) in self.by_producer.remove(&producer).unwrap_or_default() {
            self.bytes -= footprint::offset_key(&group, &partition.0);
            let Some(of_key) = self.offsets_mut(&group, &partition) else { continue };
            let Some(at) = of_key.iter().position(|pending| pending.producer == producer) else { continue };
            let ended = of_key.remove(at);
            if is_commit {
                for earlier in &mut of_key[..at] {
                    earlier.is_replaced = true;
                }
            }
            if of_key.is_empty() {
                self.delete(&group, &partition);
            }
            self.bytes -= ended.bytes(&partition);
            if is_commit && !ended.is_replaced {
                counting.push((group, partition, ended.value));
            }
        }
        counting
    }

    fn offsets_mut(&mut self, group: &str, partition: &Partition) -> Option<&mut Vec<PendingOffset>> {
        self.by_group.get_mut(group)?.get_mut(partition)
    }
}
