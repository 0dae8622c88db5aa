//! Invariants of the replica placement of new partitions. Production builds do not check them.

use std::collections::BTreeSet;

use norn_protocol::types::NodeId;

use super::{LEVELLED_MAX, Placement};
use crate::metadata::{ReplicaCount, Topic};

impl Placement {
    /// Checks an assignment. `next` is the load with the `assigned` partitions.
    pub(super) fn check_invariants(&self, next: &Placement, grown: Option<&Topic>, assigned: &[Vec<NodeId>]) {
        if assigned.len() > LEVELLED_MAX {
            return;
        }
        let active: Vec<NodeId> = self.active().map(|(node, _)| node).collect();
        let racks = self.racks(&active);
        for replicas in assigned {
            let used: Vec<NodeId> =
                replicas.iter().copied().take_while(|node| active.contains(node)).collect();
            assert!(
                replicas[used.len()..].iter().all(|node| !active.contains(node)),
                "active brokers must come first in the replica list: {replicas:?}"
            );
            let added_racks = self.racks(replicas) - self.racks(&used);
            assert!(
                used.len() + added_racks.min(replicas.len() / 2) >= replicas.len().min(active.len()),
                "a broker that is down replaces an active one only for its rack: {replicas:?}"
            );
            assert_eq!(
                self.racks(&used),
                used.len().min(racks),
                "replicas spread over the racks: {replicas:?}"
            );
        }

        let present = grown.into_iter().flat_map(Topic::partitions).map(|(_, partition)| &partition.replicas);
        let all: Vec<&Vec<NodeId>> = present.chain(assigned).collect();
        let fewest = next.active().map(|(_, load)| load.of_topic.preferred).min().unwrap_or(0);
        for ((node, former), load) in self.brokers.iter().zip(next.brokers.values()) {
            let of_topic = ReplicaCount {
                all: all.iter().filter(|replicas| replicas.contains(node)).count(),
                preferred: all.iter().filter(|replicas| replicas.first() == Some(node)).count(),
            };
            assert_eq!(
                load.of_topic, of_topic,
                "the computed load must match the topic's replicas on node {node}"
            );
            let led = assigned.iter().filter(|replicas| replicas.first() == Some(node)).count();
            assert_eq!(
                load.replicas.preferred,
                former.replicas.preferred + led,
                "the computed load must include the new preferred leaders"
            );
            assert!(
                led == 0 || of_topic.preferred <= fewest + 1,
                "a topic's preferred leaders must be spread evenly: {assigned:?}"
            );
        }

        let total =
            |placement: &Placement| placement.brokers.values().map(|load| load.replicas.all).sum::<usize>();
        assert_eq!(
            total(next),
            total(self) + assigned.iter().flatten().count(),
            "the computed load must include the new replicas"
        );
        assert_eq!(
            next.placed,
            self.placed + assigned.len(),
            "each partition counts towards a request's limit"
        );
    }

    /// The number of racks among these brokers. A broker without a rack is a rack of its own.
    fn racks(&self, nodes: &[NodeId]) -> usize {
        let rack = |node: &NodeId| self.brokers.get(node).and_then(|load| load.rack.as_deref()).ok_or(*node);
        nodes.iter().map(rack).collect::<BTreeSet<_>>().len()
    }
}
