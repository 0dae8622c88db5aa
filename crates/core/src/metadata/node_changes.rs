//! The removals of nodes and the balance that the operator has asked for. They are part of the metadata, so that each controller
//! continues them, and apart from registrations, which a restart replaces.

use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};

use super::image::Image;
use super::partition::Partition;

/// How far a node's removal has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Departure {
    /// Its replicas move, and then its vote ends. It may still be elected, and the operator may cancel.
    Draining,
    /// It has neither, and shuts down. Then its registration and its membership end.
    Stopping,
    /// It has left. An empty disk may join under its id.
    Removed,
}

/// The state of the last balance.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Balance {
    #[default]
    Idle,
    Running,
    Cancelled,
}

/// All changes of nodes. One record replaces the whole, which grows with the number of nodes only.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeChanges {
    pub departures: BTreeMap<NodeId, Departure>,
    pub balance: Balance,
    /// Counts the requests for a balance, so that the late end of one does not end the next.
    pub balances: u64,
    /// The targets of the moves that were last begun for these changes. All other reassignments are the operator's own.
    pub moves: BTreeMap<(TopicId, PartitionIndex), Vec<NodeId>>,
}

impl NodeChanges {
    /// The nodes whose removal has begun and is not complete.
    pub fn leaving(&self) -> impl Iterator<Item = (NodeId, Departure)> + '_ {
        let all = self.departures.iter().map(|(node, departure)| (*node, *departure));
        all.filter(|(_, departure)| *departure != Departure::Removed)
    }

    /// Whether the controller has anything to continue.
    pub fn is_under_way(&self) -> bool {
        self.balance == Balance::Running || self.leaving().next().is_some()
    }
}

impl Image {
    pub fn node_changes(&self) -> &NodeChanges {
        &self.node_changes
    }

    /// The stage of the node's removal, unless that is complete.
    pub fn departure(&self, node: NodeId) -> Option<Departure> {
        self.node_changes.departures.get(&node).copied().filter(|stage| *stage != Departure::Removed)
    }

    /// Whether the node is being removed, and gets no new replicas.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.departure(node).is_some()
    }

    /// Whether the node's process has to end, and may not register again.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        self.departure(node) == Some(Departure::Stopping)
    }

    /// The moves under way that a removal or a balance has begun, and that nobody has redirected.
    pub(crate) fn planned_moves(&self) -> impl Iterator<Item = ((TopicId, PartitionIndex), &Partition)> {
        self.node_changes.moves.iter().filter_map(|(id, target)| Some((*id, self.moving_to(*id, target)?)))
    }

    /// The partition, if it is on its way to this target.
    pub(crate) fn moving_to(
        &self,
        (topic, index): (TopicId, PartitionIndex),
        target: &[NodeId],
    ) -> Option<&Partition> {
        let partition: &Partition = self.topic(topic)?.partition(index)?;
        (partition.reassignment.as_ref()?.target == target).then_some(partition)
    }

    /// Whether the partition's move takes a replica off a leaving node.
    pub(crate) fn evacuates(&self, partition: &Partition) -> bool {
        partition.removing().any(|node| self.is_leaving(node))
    }

    /// Applies the end of a registration.
    pub(super) fn unregister(&mut self, node: NodeId) -> Result<(), &'static str> {
        if self.replicas_on(node).all > 0 {
            return Err("the broker has replicas");
        }
        let broker = self.brokers.remove(&node).ok_or("the broker is not registered")?;
        self.resized(super::size::broker(&broker), 0);
        Ok(())
    }
}
