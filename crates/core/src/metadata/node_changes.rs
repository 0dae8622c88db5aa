//! The node removals, the drains and the replica balancing that the operator has requested. They are stored in the metadata, so that
//! a new controller continues them. They are separate from registrations, which a restart replaces.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::{NodeId, PartitionId};
use serde::{Deserialize, Serialize};

/// The stage of a node's removal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Departure {
    /// The node's replicas are moved away, and then it is removed from the voters. It may still be elected, and the operator may
    /// cancel.
    Draining,
    /// The node has no replicas, is not a voter, and is shutting down. It is then unregistered and removed from the quorum.
    Stopping,
    /// The node has left. A node with empty disks may join under its id.
    Removed,
}

/// The state of the last replica balancing run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Balance {
    #[default]
    Idle,
    Running,
    Cancelled,
}

/// The state of all node removals and of balancing. One record replaces the whole value, whose size depends only on the number of
/// nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeChanges {
    pub departures: BTreeMap<NodeId, Departure>,
    pub balance: Balance,
    /// The number of requested balancing runs. It prevents a late completion of one run from ending the next.
    pub balances: u64,
    /// The targets of the moves that were last begun for these changes, or for a repair. All other reassignments are the operator's own.
    pub moves: BTreeMap<PartitionId, Vec<NodeId>>,
    /// The brokers that lead only where no other in-sync replica can. Needs feature level 9.
    pub drained: BTreeSet<NodeId>,
}

impl NodeChanges {
    /// The nodes whose removal has begun and is not complete.
    pub fn leaving(&self) -> impl Iterator<Item = (NodeId, Departure)> {
        let all = self.departures.iter().map(|(node, departure)| (*node, *departure));
        all.filter(|(_, departure)| *departure != Departure::Removed)
    }

    /// Whether a removal or a balance is in progress.
    pub fn is_under_way(&self) -> bool {
        self.balance == Balance::Running || self.leaving().next().is_some()
    }
}
