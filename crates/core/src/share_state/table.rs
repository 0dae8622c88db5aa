//! The committed state of one coordinator's share-partitions, by topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use norn_protocol::types::{Offset, TopicId};

use super::records::{Record, Stored};
use super::snapshot::{Progress, ShareKey, StateBatch};
use crate::reload::{same, same_entries};

/// The estimated memory of a state without its group's id and its batches.
const STATE_BYTES: usize = 256;

/// The estimated memory of a share-partition's state.
pub(super) fn state_bytes(key: &ShareKey, progress: &Progress) -> usize {
    STATE_BYTES + key.group.len() + progress.batches.len() * size_of::<StateBatch>()
}

#[derive(Debug, Default)]
pub(super) struct Table {
    /// The states of each topic's share-partitions. No inner map is empty.
    by_topic: BTreeMap<TopicId, BTreeMap<ShareKey, Arc<Stored>>>,
    len: usize,
    bytes: usize,
}

impl Table {
    pub fn apply(&mut self, record: Record) {
        let Record { key, value } = record;
        let bytes = |stored: &Stored| state_bytes(&key, &stored.snapshot.progress);
        self.bytes -= self.get(&key).map_or(0, bytes);
        self.bytes += value.as_deref().map_or(0, bytes);

        let topic_id = key.topic_id;
        let of_topic = self.by_topic.entry(topic_id).or_default();
        self.len -= of_topic.len();
        match value {
            Some(stored) => of_topic.insert(key, stored),
            None => of_topic.remove(&key),
        };
        self.len += of_topic.len();
        if of_topic.is_empty() {
            self.by_topic.remove(&topic_id);
        }
    }

    /// Gives the state the start offset 0, unless it has one.
    pub fn default_to_zero(&mut self, key: &ShareKey) {
        if let Some(stored) = self.by_topic.get_mut(&key.topic_id).and_then(|of_topic| of_topic.get_mut(key))
        {
            Arc::make_mut(stored).snapshot.progress.start_offset.get_or_insert(Offset::ZERO);
        }
    }

    /// Describes the first difference from the table that is loaded from the log. See [`crate::reload`].
    pub fn compare(&self, loaded: &Table) -> Result<(), String> {
        let Table { by_topic, len, bytes } = self;
        same_entries("the share-partitions of a topic", by_topic, &loaded.by_topic)?;
        let states = by_topic.values().flatten();
        let counted: usize = states.map(|(key, stored)| state_bytes(key, &stored.snapshot.progress)).sum();
        same("the memory", "all share-partitions", *bytes, counted)?;
        same("the number of share-partitions", "the coordinator", *len, loaded.len)
    }

    pub fn get(&self, key: &ShareKey) -> Option<&Stored> {
        self.by_topic.get(&key.topic_id)?.get(key).map(Arc::as_ref)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn count(&self) -> usize {
        self.len
    }

    pub fn topics(&self) -> impl Iterator<Item = TopicId> {
        self.by_topic.keys().copied()
    }

    pub fn keys_of(&self, topic_id: TopicId) -> impl Iterator<Item = &ShareKey> {
        self.by_topic.get(&topic_id).into_iter().flat_map(BTreeMap::keys)
    }
}
