//! The partitions for which a share group has, or may have, a state at the share coordinators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use norn_protocol::types::{PartitionId, PartitionIndex, TopicId};

use crate::assignor::Assignment;

/// The maximum size of the record, which must fit into the default `max.message.bytes` together with the group's epoch.
pub(super) const STORED_BYTES_MAX: usize = 768 << 10;
const PARTITION_BYTES: usize = 4;

/// The bytes of a topic without its partitions. It may be in two of the record's lists.
fn topic_bytes(name: &str) -> usize {
    2 * (name.len() + 32)
}

/// Kafka's `ShareGroupStatePartitionMetadataValue`. A partition is listed before its state is created, and until that is deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredPartitions {
    /// The name of each topic in the lists below.
    pub names: BTreeMap<TopicId, Arc<str>>,
    /// Partitions whose state may be missing. They are not assigned.
    pub initializing: Assignment,
    pub initialized: Assignment,
    /// Topics that may have a state left. They are in neither of the other lists.
    pub deleting: BTreeSet<TopicId>,
    /// How many partitions each topic had when it was first listed. Kafka's record lacks this.
    pub original_counts: BTreeMap<TopicId, i32>,
}

impl StoredPartitions {
    /// The partitions of a topic whose state is in use, or about to be.
    pub fn partitions(&self, topic_id: TopicId) -> impl Iterator<Item = PartitionIndex> {
        [&self.initialized, &self.initializing]
            .into_iter()
            .filter_map(move |list| list.get(&topic_id))
            .flatten()
            .copied()
    }

    pub fn contains(&self, id: PartitionId) -> bool {
        let lists = [&self.initialized, &self.initializing];
        lists.iter().any(|list| list.get(&id.topic).is_some_and(|partitions| partitions.contains(&id.index)))
    }

    /// Whether the group must get all records of a partition that has no state. Either the topic got the partition when the group
    /// was already reading it, or the state is lost.
    pub(super) fn needs_all_records(&self, id: PartitionId) -> bool {
        self.original_counts.get(&id.topic).is_some_and(|count| id.index.0 >= *count)
            || self.initialized.get(&id.topic).is_some_and(|partitions| partitions.contains(&id.index))
    }

    /// An upper bound of the encoded size.
    pub(super) fn bytes(&self) -> usize {
        let partitions: usize =
            self.initializing.values().chain(self.initialized.values()).map(BTreeSet::len).sum();
        partitions * PARTITION_BYTES + self.names.values().map(|name| topic_bytes(name)).sum::<usize>()
    }

    /// Lists one of the `count` partitions of a topic as initializing, unless it is listed. Returns false if that would take more
    /// than `space` bytes.
    pub(super) fn add(&mut self, name: &Arc<str>, count: u32, id: PartitionId, space: &mut usize) -> bool {
        let PartitionId { topic: topic_id, index: partition } = id;
        if self.contains(id) {
            return true;
        }

        let mut bytes = PARTITION_BYTES;
        if !self.names.contains_key(&topic_id) {
            bytes += topic_bytes(name);
        }
        let Some(left) = space.checked_sub(bytes) else { return false };
        *space = left;
        if !self.original_counts.contains_key(&topic_id) {
            // A record may list a topic without its count.
            let listed = self.partitions(topic_id).map(|partition| partition.0.saturating_add(1)).max();
            self.original_counts.insert(topic_id, listed.unwrap_or(count as i32));
        }
        self.names.entry(topic_id).or_insert_with(|| name.clone());
        self.initializing.entry(topic_id).or_default().insert(partition);
        true
    }

    /// Records that a partition's state is initialized. Returns whether this was not known before.
    pub(super) fn confirm(&mut self, id: PartitionId) -> bool {
        let Some(partitions) = self.initializing.get_mut(&id.topic) else { return false };
        let was_initializing = partitions.remove(&id.index);
        if partitions.is_empty() {
            self.initializing.remove(&id.topic);
        }
        if !was_initializing {
            return false;
        }
        self.initialized.entry(id.topic).or_default().insert(id.index)
    }

    /// Lists a topic as deleting. Returns false if it is not listed at all.
    pub(super) fn begin_deletion(&mut self, topic_id: TopicId) -> bool {
        let is_listed = self.names.contains_key(&topic_id);
        if is_listed {
            self.initializing.remove(&topic_id);
            self.initialized.remove(&topic_id);
            self.original_counts.remove(&topic_id);
            self.deleting.insert(topic_id);
        }
        is_listed
    }

    pub(super) fn forget(&mut self, topic_id: TopicId) {
        self.begin_deletion(topic_id);
        self.deleting.remove(&topic_id);
        self.names.remove(&topic_id);
    }
}
