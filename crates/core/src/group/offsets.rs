//! The committed offsets of groups, those of open transactions, and the keys of pending appends.
//!
//! Readers get only offsets that are committed in the log. Otherwise a consumer could continue from an offset that
//! the log then loses, and that no later coordinator knows (KAFKA-15784).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use norn_protocol::{PartitionIndex, ProducerId, TopicId};

use super::event::{AppendToken, PartitionCommit};
use super::footprint;
use super::invariants::ENTRIES_MAX;
use super::pending::PendingOffsets;
use super::records::{CopyMark, OffsetValue, Record};
use super::topics::{Partition, is_same};
use crate::reload::{same, same_entries};
use crate::state_limit::{Growth, Priority};

/// The offsets of all groups of a coordinator.
#[derive(Debug, Default)]
pub(super) struct Offsets {
    committed: BTreeMap<Arc<str>, BTreeMap<Partition, OffsetValue>>,
    /// The topics and groups of the committed offsets, ordered by topic.
    by_topic: BTreeSet<(Arc<str>, Arc<str>)>,
    /// The committed offsets that a mirror has copied.
    marks: BTreeMap<(Arc<str>, Partition), CopyMark>,
    pub(super) pending: PendingOffsets,
    /// Keys of pending appends. A removal of offsets must write tombstones for these too, since their records come
    /// first in the log.
    in_flight: BTreeMap<Arc<str>, BTreeMap<Partition, Vec<InFlight>>>,
    /// The estimated memory of the committed offsets, of their marks, and of the offsets in pending appends.
    bytes: usize,
}

/// A pending offset record. If it is rejected, the previous record of its key applies again.
#[derive(Debug)]
pub(super) struct InFlight {
    token: AppendToken,
    /// The topic of its offset; `None` for a tombstone.
    pub(super) topic_id: Option<TopicId>,
    in_transaction: bool,
}

impl Offsets {
    /// Describes the first difference from the offsets that are loaded from the log. See [`crate::reload`].
    pub(super) fn compare(&self, loaded: &Offsets) -> Result<(), String> {
        let Offsets { committed, marks, pending, by_topic: _, in_flight: _, bytes: _ } = self;
        same_entries("the mark of a copied offset", marks, &loaded.marks)?;
        for group in committed.keys().chain(loaded.committed.keys()) {
            let partitions = self.for_group(group, None).chain(loaded.for_group(group, None));
            for (key @ (topic, index), _) in partitions {
                let live = self.get(group, topic, *index);
                let mut stored = loaded.get(group, topic, *index).cloned();
                // A record without a topic id gets that of the existing topic, in memory only.
                if let (Some(live), Some(stored)) = (live, &mut stored)
                    && stored.topic_id == TopicId::NONE
                {
                    stored.topic_id = live.topic_id;
                }
                same("a committed offset", (group, key), live, stored.as_ref())?;
            }
        }
        pending.compare(&loaded.pending)
    }

    pub(super) fn assert_valid(&self, is_pending: impl Fn(AppendToken) -> bool) {
        assert!(
            !self.in_flight.values().any(BTreeMap::is_empty),
            "a group without in-flight offsets must have no in-flight entry"
        );
        for of_key in self.in_flight.values().flat_map(BTreeMap::values).take(ENTRIES_MAX) {
            assert!(
                of_key.first().is_some_and(|oldest| is_pending(oldest.token)),
                "an offset in flight has an append"
            );
        }
        assert!(
            !self.committed.values().any(BTreeMap::is_empty),
            "a group without committed offsets must have no entry"
        );
        let count: usize = self.committed.values().map(BTreeMap::len).sum();
        assert!(self.marks.len() <= count, "a mirror's mark must be removed with its offset");
        self.pending.assert_valid();
    }

    /// Checks the last offset of a pending append, which no other record of the append replaces.
    pub(super) fn assert_in_flight(&self, token: AppendToken, records: &[Record], in_transaction: bool) {
        let last = records.last().map(std::slice::from_ref).unwrap_or_default();
        for (group, partition, value) in offset_records(last) {
            let of_key = self.in_flight(group, &partition);
            let known = of_key.get(of_key.partition_point(|record| record.token < token));
            assert_eq!(
                known.map(|record| (record.token, record.topic_id, record.in_transaction)),
                Some((token, value.map(|value| value.topic_id), in_transaction)),
                "an offset is in flight until its append ends"
            );
        }
    }

    /// The estimated memory of all offsets.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.pending.bytes()
    }

    /// Asserts that the running totals equal a new count. `appends` are the records of the pending appends.
    pub(super) fn assert_counted<'a>(&self, appends: impl Iterator<Item = &'a [Record]>) {
        let mut bytes: usize = appends.map(bytes_in_flight).sum();
        let mut by_topic = BTreeSet::new();
        for (group, offsets) in &self.committed {
            by_topic.extend(offsets.keys().map(|(topic, _)| (topic.clone(), group.clone())));
            bytes += footprint::offset_map(group);
            bytes += offsets
                .iter()
                .map(|((topic, _), value)| footprint::offset(topic, &value.metadata))
                .sum::<usize>();
        }
        bytes +=
            self.marks.keys().map(|(group, (topic, _))| footprint::offset_key(group, topic)).sum::<usize>();
        bytes += by_topic.len() * footprint::OFFSET_TOPIC_BYTES;
        assert_eq!(self.by_topic, by_topic, "the index by topic must match the committed offsets");
        assert_eq!(self.bytes, bytes, "the memory of all offsets must be the sum of each offset's");
        self.pending.assert_counted();
    }

    /// The memory that committing one offset would add. `if_new` is the priority of a partition without an offset.
    pub(super) fn growth(
        &self,
        group: &str,
        topic: &Arc<str>,
        commit: &PartitionCommit,
        in_transaction: bool,
        if_new: Priority,
    ) -> Growth {
        let mut bytes = footprint::offset(topic, commit.metadata.as_deref().unwrap_or_default());
        if in_transaction {
            bytes += footprint::offset_key(group, topic);
        }
        match self.get(group, topic, commit.partition) {
            None => Growth::new(bytes, if_new),
            // The committed offset stays until the transaction ends.
            Some(_) if in_transaction => Growth::new(bytes, Priority::Change),
            Some(value) => Growth::of_change(footprint::offset(topic, &value.metadata), bytes),
        }
    }

    pub(super) fn groups_in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The groups with committed offsets, from this one on.
    pub(super) fn groups_from<'a>(&'a self, first: &str) -> impl Iterator<Item = &'a Arc<str>> + use<'a> {
        self.committed.range::<str, _>((Bound::Included(first), Bound::Unbounded)).map(|(group, _)| group)
    }

    /// The groups for which the log has, or may soon have, an offset in one of these topics.
    pub(super) fn groups_with(&self, topics: &BTreeSet<Arc<str>>) -> BTreeSet<Arc<str>> {
        let mut groups = BTreeSet::new();
        for topic in topics {
            let following = self.by_topic.range((topic.clone(), Arc::from(""))..);
            let of_topic = following.take_while(|(other, _)| other == topic);
            groups.extend(of_topic.map(|(_, group)| group.clone()));
        }

        // Pending appends and open transactions are short-lived, and so need no index.
        let in_flight =
            self.in_flight.iter().flat_map(|(group, keys)| keys.keys().map(move |key| (group, key)));
        for (group, (topic, _)) in in_flight.chain(self.pending.keys()) {
            if topics.contains(topic) {
                groups.insert(group.clone());
            }
        }
        groups
    }

    /// Whether the group has a committed offset in the topic.
    pub(super) fn has_topic(&self, group: &str, topic: &Arc<str>) -> bool {
        let first = (topic.clone(), PartitionIndex(i32::MIN));
        let next = self.committed.get(group).and_then(|offsets| offsets.range(first..).next());
        next.is_some_and(|((other, _), _)| other == topic)
    }

    /// The committed offsets of a group after one of its partitions, ordered by topic and partition.
    pub(super) fn for_group<'a>(
        &'a self,
        group: &str,
        after: Option<&'a Partition>,
    ) -> impl Iterator<Item = (&'a Partition, &'a OffsetValue)> + use<'a> {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.committed.get(group).into_iter().flat_map(move |offsets| offsets.range::<Partition, _>(range))
    }

    pub(super) fn get(
        &self,
        group: &str,
        topic: &Arc<str>,
        partition: PartitionIndex,
    ) -> Option<&OffsetValue> {
        self.committed.get(group)?.get(&(topic.clone(), partition))
    }

    /// Whether the group has offsets, or may have some once a pending append or a transaction completes.
    pub(super) fn has_any(&self, group: &str) -> bool {
        self.has_stored(group) || self.in_flight.contains_key(group)
    }

    /// Whether the log has committed offsets of the group, in open transactions or not.
    pub(super) fn has_stored(&self, group: &str) -> bool {
        self.committed.contains_key(group) || self.pending.for_group(group).is_some()
    }

    /// Whether an open transaction has an offset for this partition of the existing topic. An offset whose append is pending
    /// counts too, since its member may have lost the partition after it was validated.
    pub(super) fn is_unstable(&self, group: &str, partition: &Partition, topic: Option<TopicId>) -> bool {
        let in_flight = self.in_flight(group, partition).iter().filter(|record| record.in_transaction);
        let pending = self.pending.for_key(group, partition).iter().map(|pending| pending.value.topic_id);
        let mut topic_ids = in_flight.filter_map(|record| record.topic_id).chain(pending);
        topic_ids.any(|id| is_same(id, topic))
    }

    /// Sets the topic id of an offset whose record has none: the offset belongs to the existing topic.
    pub(super) fn identify(&mut self, group: &str, partition: &Partition, topic_id: TopicId) {
        let value = self.committed.get_mut(group).and_then(|offsets| offsets.get_mut(partition));
        if let Some(value) = value.filter(|value| value.topic_id == TopicId::NONE) {
            value.topic_id = topic_id;
        }
    }

    /// The pending records of this key, in the order of the log.
    pub(super) fn in_flight(&self, group: &str, partition: &Partition) -> &[InFlight] {
        self.in_flight.get(group).and_then(|keys| keys.get(partition)).map_or(&[], Vec::as_slice)
    }

    /// Whether the log has, or may soon have, an offset of the group for the partition.
    pub(super) fn is_written(&self, group: &str, partition: &Partition) -> bool {
        self.committed.get(group).is_some_and(|offsets| offsets.contains_key(partition))
            || !self.in_flight(group, partition).is_empty()
            || !self.pending.for_key(group, partition).is_empty()
    }

    /// The first `most` partitions after `after` for which the log has, or may soon have, an offset of the group.
    pub(super) fn written_after(
        &self,
        group: &str,
        after: Option<&Partition>,
        most: usize,
    ) -> Vec<Partition> {
        let committed = keys_after(self.committed.get(group), after).take(most);
        let pending = keys_after(self.pending.for_group(group), after).take(most);
        let in_flight = keys_after(self.in_flight.get(group), after).take(most);

        let mut partitions: Vec<_> = committed.chain(pending).chain(in_flight).cloned().collect();
        partitions.sort();
        partitions.dedup();
        partitions.truncate(most);
        partitions
    }

    /// The next group with pending appends of offsets.
    pub(super) fn next_in_flight(&self, after: Bound<Arc<str>>) -> Option<&Arc<str>> {
        self.in_flight.range((after, Bound::Unbounded)).next().map(|(group, _)| group)
    }

    /// Adds the keys of a new append, whose token is higher than all before. If an append has several records of one
    /// key, the last one counts, since they are committed or rejected together.
    pub(super) fn begin(&mut self, token: AppendToken, records: &[Record], in_transaction: bool) {
        self.bytes += bytes_in_flight(records);
        for (group, partition, value) in offset_records(records) {
            let keys = self.in_flight.entry(group.clone()).or_default();
            let topic_id = value.map(|value| value.topic_id);
            let of_key = keys.entry(partition).or_default();
            match of_key.last_mut().filter(|last| last.token == token) {
                Some(last) => last.topic_id = topic_id,
                None => of_key.push(InFlight { token, topic_id, in_transaction }),
            }
        }
    }

    /// Removes the keys of a completed append.
    pub(super) fn end(&mut self, token: AppendToken, records: &[Record]) {
        self.bytes -= bytes_in_flight(records);
        for (group, partition, _) in offset_records(records) {
            let Entry::Occupied(mut keys) = self.in_flight.entry(group.clone()) else { continue };
            if let Entry::Occupied(mut key) = keys.get_mut().entry(partition) {
                if let Ok(at) = key.get().binary_search_by_key(&token, |in_flight| in_flight.token) {
                    key.get_mut().remove(at);
                }
                if key.get().is_empty() {
                    key.remove();
                }
            }
            if keys.get().is_empty() {
                keys.remove();
            }
        }
    }

    /// Returns the mark of a committed offset, which says when a mirror read it at the source. `None` if no mirror copied it.
    pub(super) fn mark(&self, group: &Arc<str>, partition: &Partition) -> Option<CopyMark> {
        self.marks.get(&(group.clone(), partition.clone())).copied()
    }

    /// Whether a mirror has copied any of the group's committed offsets.
    pub(super) fn has_copies(&self, group: &Arc<str>) -> bool {
        let mut partitions = self.committed.get(group).into_iter().flat_map(BTreeMap::keys);
        !self.marks.is_empty() && partitions.any(|partition| self.mark(group, partition).is_some())
    }

    fn unmark(&mut self, group: &Arc<str>, partition: &Partition) {
        if !self.marks.is_empty() && self.marks.remove(&(group.clone(), partition.clone())).is_some() {
            self.bytes -= footprint::offset_key(group, &partition.0);
        }
    }

    /// Applies a committed record of a mirror.
    pub(super) fn apply_copy(&mut self, group: Arc<str>, key: Partition, value: OffsetValue, mark: CopyMark) {
        self.apply(group.clone(), key.clone(), Some(value));
        self.bytes += footprint::offset_key(&group, &key.0);
        self.marks.insert((group, key), mark);
    }

    /// Applies a committed marker.
    pub(super) fn end_transaction(&mut self, producer: ProducerId, is_commit: bool) {
        for (group, partition, value) in self.pending.end(producer, is_commit) {
            self.unmark(&group, &partition);
            self.insert(group, partition, value);
        }
    }

    /// Applies a committed record outside of transactions.
    pub(super) fn apply(&mut self, group: Arc<str>, partition: Partition, value: Option<OffsetValue>) {
        self.unmark(&group, &partition);
        match value {
            Some(_) => self.pending.replace(&group, &partition),
            None => self.pending.delete(&group, &partition),
        }
        match value {
            Some(value) => self.insert(group, partition, value),
            None => self.remove(&group, &partition),
        }
    }

    fn insert(&mut self, group: Arc<str>, partition: Partition, value: OffsetValue) {
        let offsets = self.committed.entry(group.clone()).or_default();
        if offsets.is_empty() {
            self.bytes += footprint::offset_map(&group);
        }

        let topic = partition.0.clone();
        self.bytes += footprint::offset(&topic, &value.metadata);
        if let Some(replaced) = offsets.insert(partition, value) {
            self.bytes -= footprint::offset(&topic, &replaced.metadata);
            return;
        }

        // The index shares the stored id, since an id may be long and each commit brings its own copy.
        let stored = self.committed.get_key_value(&group).map_or(&group, |(stored, _)| stored);
        if self.by_topic.insert((topic, stored.clone())) {
            self.bytes += footprint::OFFSET_TOPIC_BYTES;
        }
    }

    fn remove(&mut self, group: &Arc<str>, partition: &Partition) {
        let Some(offsets) = self.committed.get_mut(group) else { return };
        let Some(removed) = offsets.remove(partition) else { return };
        let (topic, _) = partition;
        self.bytes -= footprint::offset(topic, &removed.metadata);
        if offsets.is_empty() {
            self.committed.remove(group);
            self.bytes -= footprint::offset_map(group);
        }
        if !self.has_topic(group, topic) {
            self.by_topic.remove(&(topic.clone(), group.clone()));
            self.bytes -= footprint::OFFSET_TOPIC_BYTES;
        }
    }
}

/// The memory that the offsets of a pending append will take. It counts at once, or a burst of commits would all be admitted.
fn bytes_in_flight(records: &[Record]) -> usize {
    let bytes = |record: &Record| match record {
        Record::Offset { topic, value: Some(value), .. } | Record::CopiedOffset { topic, value, .. } => {
            footprint::offset(topic, &value.metadata)
        }
        _ => 0,
    };
    records.iter().map(bytes).sum()
}

/// The partitions of a map that follow `after`, in order.
fn keys_after<'a, V>(
    map: Option<&'a BTreeMap<Partition, V>>,
    after: Option<&'a Partition>,
) -> impl Iterator<Item = &'a Partition> {
    let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
    let entries = map.into_iter().flat_map(move |map| map.range::<Partition, _>(range));
    entries.map(|(partition, _)| partition)
}

fn offset_records(records: &[Record]) -> impl Iterator<Item = (&Arc<str>, Partition, Option<&OffsetValue>)> {
    records.iter().filter_map(|record| match record {
        Record::Offset { group, topic, partition, value } => {
            Some((group, (topic.clone(), *partition), value.as_ref()))
        }
        Record::CopiedOffset { group, topic, partition, value, .. } => {
            Some((group, (topic.clone(), *partition), Some(value)))
        }
        Record::Group { .. } | Record::Consumer { .. } | Record::Share { .. } => None,
    })
}

/// Returns an upper bound of a tombstone's size in a batch.
pub(super) fn tombstone_bytes(group: &str, topic: &str) -> usize {
    // The key's version, lengths and partition, and the record's own fields.
    group.len() + topic.len() + 32
}

/// The tombstone of a committed offset.
pub(super) fn tombstone(group: &Arc<str>, key: Partition) -> Record {
    let (topic, partition) = key;
    Record::Offset { group: group.clone(), topic, partition, value: None }
}

#[cfg(test)]
mod tests {
    use norn_protocol::{LeaderEpoch, Offset};
    use uuid::Uuid;

    use super::*;
    use crate::Millis;

    #[test]
    fn an_append_with_several_records_of_a_key_counts_once() {
        let group: Arc<str> = "g".into();
        let partition: Partition = ("t".into(), PartitionIndex(0));
        let record = |id: u128| {
            let value = OffsetValue {
                offset: Offset(7),
                leader_epoch: LeaderEpoch::NONE,
                metadata: "".into(),
                committed_at: Millis(0),
                expires_at: None,
                topic_id: TopicId(Uuid::from_u128(id)),
            };
            let (topic, partition) = partition.clone();
            Record::Offset { group: group.clone(), topic, partition, value: Some(value) }
        };
        let mut offsets = Offsets::default();
        let first = [record(1), record(2), record(3)];
        let second = [record(4), record(4)];
        offsets.begin(AppendToken(1), &first, false);
        offsets.begin(AppendToken(2), &second, false);

        let under_way = |offsets: &Offsets| -> Vec<Option<TopicId>> {
            offsets.in_flight(&group, &partition).iter().map(|one| one.topic_id).collect()
        };
        let id = |id| Some(TopicId(Uuid::from_u128(id)));
        assert_eq!(under_way(&offsets), [id(3), id(4)]);
        offsets.end(AppendToken(1), &first);
        assert_eq!(under_way(&offsets), [id(4)]);
        offsets.end(AppendToken(2), &second);
        assert!(!offsets.has_any(&group));
    }
}
