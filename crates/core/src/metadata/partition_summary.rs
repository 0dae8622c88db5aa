//! Counts of partitions and replicas, and the index of moves. They follow each change of a partition, so that no query scans
//! all topics.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use norn_protocol::types::{NodeId, PartitionIndex, TopicId};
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

/// What is derived from the partitions of all topics.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct PartitionSummary {
    /// The replicas of each broker that has any.
    replicas: OrdMap<NodeId, ReplicaCount>,
    /// The replicas of each data directory that has any.
    in_directories: OrdMap<Uuid, usize>,
    totals: PartitionTotals,
    /// The partitions that move.
    moving: OrdSet<(TopicId, PartitionIndex)>,
}

impl PartitionSummary {
    pub fn replicas_on(&self, node: NodeId) -> ReplicaCount {
        self.replicas.get(&node).copied().unwrap_or_default()
    }

    pub fn replicas_in(&self, directory: Uuid) -> usize {
        self.in_directories.get(&directory).copied().unwrap_or_default()
    }

    pub fn totals(&self) -> PartitionTotals {
        self.totals
    }

    pub fn moving(&self) -> impl Iterator<Item = &(TopicId, PartitionIndex)> {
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
        let mut directories: BTreeMap<Uuid, isize> = BTreeMap::new();
        for (index, partition) in partitions {
            self.count_partition(partition, by);
            match partition.reassignment {
                Some(_) if by > 0 => {
                    self.moving.insert((topic, index));
                }
                Some(_) => {
                    self.moving.remove(&(topic, index));
                }
                None => {}
            }
            for id in &partition.directories {
                *directories.entry(*id).or_default() += by;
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
        self.count_in_directories(directories);
    }

    /// Updates the replica counts of data directories by these differences.
    pub fn count_in_directories(&mut self, changes: impl IntoIterator<Item = (Uuid, isize)>) {
        for (directory, by) in changes {
            match self.replicas_in(directory).saturating_add_signed(by) {
                0 => {
                    self.in_directories.remove(&directory);
                }
                after => {
                    self.in_directories.insert(directory, after);
                }
            }
        }
    }
}
