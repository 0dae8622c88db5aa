//! Chooses the offsets that the groups of one coordinator get in restored topics.
//!
//! A group may write its results to another topic. It gets its offsets from the newest snapshot that all restored topics had
//! reached, and so reprocesses the records whose results are lost. Only the groups in a topic's newest snapshot are restored.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_protocol::types::{Offset, PartitionIndex, TopicId};

use super::snapshot::{Ends, OffsetSnapshot, StoredOffset, has_reached};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    group: Arc<str>,
    is_share: bool,
    topic: TopicId,
    partition: PartitionIndex,
}

#[derive(Debug)]
struct Chosen {
    stored: StoredOffset,
    is_reached: bool,
}

/// Chooses the offsets from snapshots, which are added from the newest to the oldest.
#[derive(Debug)]
pub struct Choice<'a> {
    restored: &'a Ends,
    chosen: BTreeMap<Key, Chosen>,
    /// The topics of which a complete snapshot has named all groups.
    named: BTreeSet<TopicId>,
    /// The topics for which older snapshots do not matter.
    decided: BTreeSet<TopicId>,
}

impl<'a> Choice<'a> {
    /// `restored` has the restored ends, by the former ids of the topics.
    pub fn new(restored: &'a Ends) -> Choice<'a> {
        Choice { restored, chosen: BTreeMap::new(), named: BTreeSet::new(), decided: BTreeSet::new() }
    }

    pub fn is_decided(&self) -> bool {
        self.decided.len() == self.restored.len()
    }

    pub fn add(&mut self, snapshot: OffsetSnapshot) {
        let mut topics = BTreeSet::new();
        let mut is_reached = true;
        for (topic, restored) in self.restored {
            let Some(ends) = snapshot.ends.get(topic) else { continue };
            is_reached &= has_reached(restored, ends);
            if !self.decided.contains(topic) {
                topics.insert(*topic);
            }
        }

        for mut stored in snapshot.offsets.into_iter().filter(|stored| topics.contains(&stored.topic)) {
            let StoredOffset { is_share, topic, partition, .. } = stored;
            let Some(end) = self.restored[&topic].get(partition.0 as usize) else { continue };
            stored.offset = stored.offset.min(*end).max(Offset::ZERO);
            let key = Key { group: stored.group.clone(), is_share, topic, partition };
            let is_wanted = match self.chosen.get(&key) {
                Some(later) => !later.is_reached,
                None => !self.named.contains(&topic),
            };
            if is_wanted {
                self.chosen.insert(key, Chosen { stored, is_reached });
            }
        }

        if !snapshot.is_partial {
            if is_reached {
                self.decided.extend(&topics);
            }
            self.named.extend(topics);
        }
    }

    /// Returns the groups with an offset that occurs only in snapshots ahead of the restored records. They get the offset from
    /// the oldest such snapshot.
    pub fn groups_ahead(&self) -> BTreeSet<Arc<str>> {
        let ahead = self.chosen.values().filter(|chosen| !chosen.is_reached);
        ahead.map(|chosen| chosen.stored.group.clone()).collect()
    }

    /// The offsets, sorted by group and topic. None lies beyond a restored end.
    pub fn into_offsets(self) -> Vec<StoredOffset> {
        self.chosen.into_values().map(|chosen| chosen.stored).collect()
    }
}
