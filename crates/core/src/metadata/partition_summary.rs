//! Counts of partitions and replicas, and the index of reassignments. They are updated with each change of a partition, so that
//! no query scans all topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use norn_protocol::types::{NodeId, PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

use super::partition::Partition;

/// How many partitions the cluster has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PartitionTotals {
    pub all: usize,
    pub leaderless: usize,
    /// Partitions whose leader is not the preferred one: the first replica.
    pub imbalanced: usize,
}

/// How many replicas a broker has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicaCount {
    pub all: usize,
    /// Partitions of which the broker is the preferred leader: the first replica.
    pub preferred: usize,
}

impl ReplicaCount {
    /// Counts one more replica.
    pub fn add_replica(&mut self, is_preferred: bool) {
        self.all += 1;
        self.preferred += usize::from(is_preferred);
    }

    /// Ranks a disk or a shard of a broker for a new replica: the lowest rank gets it. `self` is the whole load of that resource, and
    /// `of_topic` its part of the replica's topic.
    ///
    /// The topic counts first, since otherwise an added disk would get all of a busy topic. Leaders serve the clients, so they
    /// are spread separately. Plain round robin would put them all in one place if the replication factor divides the number of
    /// resources.
    pub fn rank(self, of_topic: ReplicaCount, is_preferred: bool) -> [usize; 4] {
        if is_preferred {
            [of_topic.preferred, self.preferred, of_topic.all, self.all]
        } else {
            [of_topic.all, self.all, of_topic.preferred, self.preferred]
        }
    }
}

/// Counts and indexes derived from the partitions of all topics.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct PartitionSummary {
    /// The replicas of each broker that has any.
    replicas: OrdMap<NodeId, ReplicaCount>,
    /// The replicas of each data directory that has any.
    in_directories: OrdMap<Uuid, ReplicaCount>,
    totals: PartitionTotals,
    /// The partitions that are being reassigned.
    moving: OrdSet<PartitionId>,
}

impl PartitionSummary {
    pub fn replicas_on(&self, node: NodeId) -> ReplicaCount {
        self.replicas.get(&node).copied().unwrap_or_default()
    }

    pub fn replicas_in(&self, directory: Uuid) -> ReplicaCount {
        self.in_directories.get(&directory).copied().unwrap_or_default()
    }

    pub fn totals(&self) -> PartitionTotals {
        self.totals
    }

    pub fn moving(&self) -> impl Iterator<Item = &PartitionId> {
        self.moving.iter()
    }

    /// Updates the partition totals for a partition that was added (`by` = 1) or removed (-1).
    pub fn count_partition(&mut self, partition: &Partition, by: isize) {
        let add = |count: &mut usize| *count = count.saturating_add_signed(by);
        add(&mut self.totals.all);
        match &partition.leader {
            None => add(&mut self.totals.leaderless),
            Some(leader) if partition.replicas.first() == Some(leader) => {}
            Some(_) => add(&mut self.totals.imbalanced),
        }
    }

    /// Updates the counts and the index of moves for partitions of a topic that were added (`by` = 1) or removed (-1).
    pub fn count_replicas<'a>(
        &mut self,
        topic: TopicId,
        partitions: impl IntoIterator<Item = (PartitionIndex, &'a Arc<Partition>)>,
        by: isize,
    ) {
        let mut changes: BTreeMap<NodeId, (isize, isize)> = BTreeMap::new();
        let mut directories: BTreeMap<Uuid, (isize, isize)> = BTreeMap::new();
        for (index, partition) in partitions {
            self.count_partition(partition, by);
            match partition.reassignment {
                Some(_) if by > 0 => {
                    self.moving.insert(PartitionId::new(topic, index));
                }
                Some(_) => {
                    self.moving.remove(&PartitionId::new(topic, index));
                }
                None => {}
            }
            for (position, id) in partition.directories.iter().enumerate() {
                let (all, preferred) = directories.entry(*id).or_default();
                *all += by;
                *preferred += if position == 0 { by } else { 0 };
            }
            for (position, node) in partition.replicas.iter().enumerate() {
                let (all, preferred) = changes.entry(*node).or_default();
                *all += by;
                *preferred += if position == 0 { by } else { 0 };
            }
        }
        for (node, (all, preferred)) in changes {
            let before = self.replicas_on(node);
            let after = ReplicaCount {
                all: before.all.saturating_add_signed(all),
                preferred: before.preferred.saturating_add_signed(preferred),
            };
            match after.all {
                0 => {
                    self.replicas.remove(&node);
                }
                _ => {
                    self.replicas.insert(node, after);
                }
            }
        }
        for (directory, (all, preferred)) in directories {
            self.count_in_directory(directory, all, preferred);
        }
    }

    /// Updates the numbers of replicas and of preferred leaders in a data directory by these differences.
    pub fn count_in_directory(&mut self, directory: Uuid, all: isize, preferred: isize) {
        let before = self.replicas_in(directory);
        let after = ReplicaCount {
            all: before.all.saturating_add_signed(all),
            preferred: before.preferred.saturating_add_signed(preferred),
        };
        if after.all == 0 {
            self.in_directories.remove(&directory);
        } else {
            self.in_directories.insert(directory, after);
        }
    }
}
