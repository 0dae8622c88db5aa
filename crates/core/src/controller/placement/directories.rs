//! Chooses the data directories of new replicas, by [`ReplicaCount::rank`].

use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, TopicId};
use uuid::Uuid;

use crate::metadata::{Image, ReplicaCount};

/// The replicas of one topic in each data directory of each broker.
#[derive(Clone, Debug)]
pub struct TopicSpread(BTreeMap<(NodeId, Uuid), ReplicaCount>);

impl TopicSpread {
    /// The spread as of an image. It is empty for a new topic.
    pub fn new(image: &Image, topic: TopicId) -> TopicSpread {
        let mut counts: BTreeMap<(NodeId, Uuid), ReplicaCount> = BTreeMap::new();
        for (_, partition) in image.topic(topic).into_iter().flat_map(|topic| topic.partitions()) {
            for (position, (node, directory)) in
                partition.replicas.iter().zip(&partition.directories).enumerate()
            {
                counts.entry((*node, *directory)).or_default().add_replica(position == 0);
            }
        }
        TopicSpread(counts)
    }

    /// Adds a replica of the topic to one of the broker's `directories`, and returns its id. The id is nil if there is none.
    pub fn place(
        &mut self,
        node: NodeId,
        directories: &mut [(Uuid, ReplicaCount)],
        is_preferred: bool,
    ) -> Uuid {
        let of_topic = |directory: Uuid| self.0.get(&(node, directory)).copied().unwrap_or_default();
        let best = directories
            .iter_mut()
            .min_by_key(|(directory, load)| load.rank(of_topic(*directory), is_preferred));
        let Some((directory, load)) = best else { return Uuid::nil() };

        load.add_replica(is_preferred);
        self.0.entry((node, *directory)).or_default().add_replica(is_preferred);
        *directory
    }
}
