//! Chooses the shard of a partition, by the rule that also chooses its disk: [`ReplicaCount::rank`].

use std::collections::BTreeMap;

use norn_core::metadata::ReplicaCount;
use norn_protocol::types::{PartitionId, TopicId};

/// The load of each shard.
pub(super) struct Spread {
    totals: Vec<ReplicaCount>,
    /// The replicas of each topic in each shard that has any.
    of_topics: BTreeMap<(TopicId, usize), ReplicaCount>,
    placed: BTreeMap<PartitionId, Placed>,
}

struct Placed {
    shard: usize,
    /// Whether this node was the partition's preferred leader when the partition started.
    is_preferred: bool,
}

impl Spread {
    pub fn new(shards: usize) -> Spread {
        Spread {
            totals: vec![ReplicaCount::default(); shards],
            of_topics: BTreeMap::new(),
            placed: BTreeMap::new(),
        }
    }

    /// Adds a partition to a shard, and returns the shard's index.
    pub fn place(&mut self, id: PartitionId, is_preferred: bool) -> usize {
        self.remove(id);
        let rank = |shard: &usize| {
            let of_topic = self.of_topics.get(&(id.topic, *shard)).copied().unwrap_or_default();
            self.totals[*shard].rank(of_topic, is_preferred)
        };
        let shard = (0..self.totals.len()).min_by_key(rank).expect("a node has at least one shard");

        self.totals[shard].add_replica(is_preferred);
        self.of_topics.entry((id.topic, shard)).or_default().add_replica(is_preferred);
        self.placed.insert(id, Placed { shard, is_preferred });
        shard
    }

    /// Removes a partition that has stopped.
    pub fn remove(&mut self, id: PartitionId) {
        let Some(Placed { shard, is_preferred }) = self.placed.remove(&id) else { return };
        let of_topic = self.of_topics.entry((id.topic, shard)).or_default();
        for count in [&mut self.totals[shard], &mut *of_topic] {
            count.all -= 1;
            count.preferred -= usize::from(is_preferred);
        }
        if of_topic.all == 0 {
            self.of_topics.remove(&(id.topic, shard));
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::types::PartitionIndex;
    use uuid::Uuid;

    use super::*;

    fn id(topic: u128, partition: i32) -> PartitionId {
        PartitionId::new(TopicId(Uuid::from_u128(topic)), PartitionIndex(partition))
    }

    #[test]
    fn the_leaders_of_each_topic_are_spread_when_the_topics_open_together() {
        for shards in [2, 3, 4, 6] {
            let mut spread = Spread::new(shards);
            let mut leaders = vec![vec![0; shards]; 3];
            for partition in 0..36 {
                for (topic, leaders) in leaders.iter_mut().enumerate() {
                    let is_preferred = partition % 3 == 0;
                    let shard = spread.place(id(topic as u128, partition), is_preferred);
                    leaders[shard] += usize::from(is_preferred);
                }
            }
            assert_eq!(leaders, vec![vec![12 / shards; shards]; 3]);
        }
    }

    #[test]
    fn the_leaders_of_small_topics_are_spread_and_stopped_partitions_free_their_shards() {
        let mut spread = Spread::new(3);
        let shards: Vec<usize> = (0..9).map(|topic| spread.place(id(topic, 0), topic % 3 == 0)).collect();
        assert_eq!(spread.totals, [ReplicaCount { all: 3, preferred: 1 }; 3]);

        spread.remove(id(6, 0));
        assert_eq!(spread.place(id(6, 0), true), shards[6]);
        for topic in 0..9 {
            spread.remove(id(topic, 0));
        }
        assert_eq!(spread.totals, [ReplicaCount::default(); 3]);
        assert!(spread.of_topics.is_empty());
    }
}
