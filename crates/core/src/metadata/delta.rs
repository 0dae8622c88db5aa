//! The difference between two images (Kafka's `MetadataDelta`, KIP-500). A component that follows the metadata works in
//! proportion to the changes.
//!
//! The delta is computed by comparing the two images, not from the records between them. It is therefore also correct for a
//! component that missed images, or after an installed snapshot. Subtrees that both images share are skipped.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use norn_protocol::types::{NodeId, PartitionIndex};

use super::image::Image;
use super::topics::Topic;

/// The changes from one image to another.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ImageDelta {
    /// Deleted topics, in their last state.
    pub deleted: Vec<Arc<Topic>>,
    /// New and changed topics, by id.
    pub changed: Vec<TopicDelta>,
    /// Brokers whose registration is new, changed or gone.
    pub brokers: BTreeSet<NodeId>,
    /// Brokers whose own settings changed.
    pub broker_configs: BTreeSet<NodeId>,
    /// Whether the settings of all brokers changed.
    pub cluster_configs: bool,
}

/// A topic that is new or has changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TopicDelta {
    /// The topic in its new state.
    pub topic: Arc<Topic>,
    /// New and changed partitions, also those with another tier, by index.
    pub partitions: Vec<PartitionIndex>,
    /// Whether the topic's own settings changed, or its mirror has halted or promoted it. False for a new topic.
    pub configs: bool,
}

impl ImageDelta {
    /// Compares two images.
    pub fn between(old: &Image, new: &Image) -> ImageDelta {
        let mut delta = ImageDelta {
            brokers: keys(old.registrations.by_node().diff(new.registrations.by_node())),
            broker_configs: keys(old.configs.brokers().diff(new.configs.brokers())),
            cluster_configs: old.configs.cluster() != new.configs.cluster(),
            ..ImageDelta::default()
        };
        for item in old.topics.by_id().diff(new.topics.by_id()) {
            match item {
                DiffItem::Remove(_, topic) => delta.deleted.push(topic.clone()),
                DiffItem::Add(_, topic) => delta.changed.push(TopicDelta {
                    partitions: topic.partitions.keys().copied().collect(),
                    configs: false,
                    topic: topic.clone(),
                }),
                DiffItem::Update { old: (_, old), new: (_, new) } => delta.changed.push(TopicDelta {
                    partitions: partitions(old, new),
                    configs: old.configs != new.configs || is_copying(old) != is_copying(new),
                    topic: new.clone(),
                }),
            }
        }
        delta
    }

    /// Whether the settings of the broker `node` changed, by its own or by the cluster's default.
    pub fn concerns_configs_of(&self, node: NodeId) -> bool {
        self.cluster_configs || self.broker_configs.contains(&node)
    }
}

/// Whether a mirror copies the topic now; `None` for an ordinary topic.
fn is_copying(topic: &Topic) -> Option<bool> {
    topic.mirrored().map(|origin| origin.is_copying())
}

/// New and changed partitions. Partitions are never removed from a topic.
fn partitions(old: &Topic, new: &Topic) -> Vec<PartitionIndex> {
    let index = |item| match item {
        DiffItem::Add(index, _) | DiffItem::Update { new: (index, _), .. } => Some(*index),
        DiffItem::Remove(..) => None,
    };
    let mut changed: BTreeSet<_> = keys(old.tiers.diff(&new.tiers));
    changed.extend(old.partitions.diff(&new.partitions).filter_map(index));
    changed.into_iter().collect()
}

/// The keys whose values differ.
fn keys<'a, K: Copy + Ord + 'a, V: 'a>(items: impl Iterator<Item = DiffItem<'a, 'a, K, V>>) -> BTreeSet<K> {
    let key = |item| match item {
        DiffItem::Add(key, _) | DiffItem::Remove(key, _) | DiffItem::Update { new: (key, _), .. } => *key,
    };
    items.map(key).collect()
}
