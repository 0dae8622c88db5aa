//! The removals of nodes and the balance that the operator has requested. They are part of the metadata, so that each controller
//! continues them, and apart from registrations, which a restart replaces.

use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};

/// How far a node's removal has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Departure {
    /// The node's replicas move, and then its vote ends. It may still be elected, and the operator may cancel.
    Draining,
    /// The node has neither replicas nor a vote, and shuts down. Then its registration and its membership end.
    Stopping,
    /// The node has left. An empty disk may join under its id.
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
