//! Chooses the replicas of a topic whose replication factor changes.

use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, PartitionIndex, TopicId};

use super::layout::{Host, Layout, Mobility, Placed, Role};
use super::loads::Loads;
use super::planner::grow;
use super::spread::{Freedom, spread};

/// A broker that may get replicas.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BrokerLoad {
    pub node: NodeId,
    pub rack: Option<String>,
    /// The number of its replicas of other topics.
    pub other_replicas: usize,
}

/// The present replicas of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaSet {
    pub replicas: Vec<NodeId>,
    pub in_sync: Vec<NodeId>,
}

/// Returns `factor` replicas for each of a topic's partitions, or `None` if the factor is 0 or the brokers are too few.
///
/// A partition only gains or only loses replicas. It loses those first that are not in sync, of these first the unavailable
/// ones, and its preferred leader last.
pub fn with_factor(
    brokers: &[BrokerLoad],
    partitions: &[ReplicaSet],
    factor: usize,
) -> Option<Vec<Vec<NodeId>>> {
    if factor == 0 {
        return None;
    }
    let layout = layout(brokers, partitions);
    let mut loads = Loads::new(&layout);
    for load in &mut loads.brokers {
        let broker = brokers.iter().find(|broker| broker.node == load.node);
        load.amount.count += broker.map_or(0, |broker| broker.other_replicas);
    }

    for (partition, present) in partitions.iter().enumerate() {
        while loads.holders(partition).len() > factor {
            let dropped = loads.holders(partition).iter().copied().min_by_key(|broker| {
                let node = loads.brokers[*broker].node;
                let is_preferred = present.replicas.first() == Some(&node);
                let is_in_sync = present.in_sync.contains(&node);
                let is_available = brokers.iter().any(|broker| broker.node == node);
                (is_in_sync, is_available, is_preferred, loads.departure(partition, *broker))
            })?;
            loads.remove_replica(partition, dropped);
        }
        grow(&mut loads, partition, factor);
        if loads.holders(partition).len() < factor {
            return None;
        }
    }
    while spread(&mut loads, Freedom::Undecided) {}
    Some((0..partitions.len()).map(|partition| loads.replicas(partition)).collect())
}

fn layout(brokers: &[BrokerLoad], partitions: &[ReplicaSet]) -> Layout {
    let host = |broker: &BrokerLoad| Host {
        role: Role::Available,
        rack: broker.rack.clone(),
        space: None,
        spare_logs: None,
        has_store: true,
    };
    let placed = |(present, index): (&ReplicaSet, i32)| Placed {
        topic: TopicId::NONE,
        index: PartitionIndex(index),
        replicas: present.replicas.clone(),
        bytes: 0,
        mobility: Mobility::Free,
        is_tiered: false,
    };
    Layout {
        hosts: brokers.iter().map(|broker| (broker.node, host(broker))).collect(),
        partitions: partitions.iter().zip(0..).map(placed).collect(),
        goals: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[i32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Brokers from 1 on, with a letter for each one's rack.
    fn brokers(racks: &str) -> Vec<BrokerLoad> {
        let broker = |(rack, id): (char, i32)| BrokerLoad {
            node: NodeId(id),
            rack: Some(rack.into()),
            other_replicas: 0,
        };
        racks.chars().zip(1..).map(broker).collect()
    }

    fn in_sync(ids: &[i32]) -> ReplicaSet {
        ReplicaSet { replicas: nodes(ids), in_sync: nodes(ids) }
    }

    #[test]
    fn new_replicas_go_to_other_racks_and_spread_evenly() {
        let partitions = [1, 2, 3].map(|id| in_sync(&[id]));
        let targets = with_factor(&brokers("abc"), &partitions, 2).unwrap();
        assert_eq!(targets.iter().map(|target| target[0]).collect::<Vec<_>>(), nodes(&[1, 2, 3]));
        let mut followers: Vec<NodeId> = targets.iter().map(|target| target[1]).collect();
        followers.sort();
        assert_eq!(followers, nodes(&[1, 2, 3]));

        assert_eq!(
            with_factor(&brokers("aab"), &partitions[..2], 2),
            Some(vec![nodes(&[1, 3]), nodes(&[2, 3])])
        );
    }

    #[test]
    fn lagging_replicas_are_dropped_first_and_then_those_that_share_a_rack() {
        let lagging = ReplicaSet { replicas: nodes(&[9, 1, 2]), in_sync: nodes(&[1, 2]) };
        let targets = with_factor(&brokers("aab"), &[lagging, in_sync(&[1, 2, 3])], 2);
        assert_eq!(targets, Some(vec![nodes(&[1, 2]), nodes(&[1, 3])]));
    }

    #[test]
    fn a_replica_that_catches_up_outranks_a_preferred_leader_that_is_down() {
        let present = ReplicaSet { replicas: nodes(&[9, 1, 2]), in_sync: nodes(&[2]) };
        assert_eq!(with_factor(&brokers("ab"), &[present], 2), Some(vec![nodes(&[1, 2])]));
    }

    #[test]
    fn an_impossible_factor_has_no_replicas() {
        for factor in [0, 3] {
            assert_eq!(with_factor(&brokers("ab"), &[in_sync(&[1])], factor), None);
        }
    }
}
