//! Removes and drains nodes, balances replicas, and repairs their placement.
//!
//! The metadata records which nodes are leaving and whether balancing is running ([`NodeChanges`](crate::metadata::NodeChanges)).
//! Everything else follows from the image, so a new controller continues the work. The [`PlacementScan`] finds the partitions that miss
//! their topic's `goal`. `planner` decides where replicas go, the [`Mover`] decides when, and `departure` finishes the removal of a
//! node without replicas. `status`, `preview` and `drain` describe all this for the operator.

mod api;
mod departure;
mod disk;
mod drain;
mod exchange;
mod factor;
mod goal;
mod internal;
mod invariants;
mod layout;
mod loads;
mod mover;
mod planner;
mod preview;
mod promotion;
mod scan;
mod spread;
mod status;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::BTreeSet;

use norn_protocol::types::NodeId;

pub use api::{Command, MoveStatus, NodeState, NodeStatus, NodesResponse, Share, ShareChange};
pub use departure::{DefaultFactor, Step, check_cancellation, check_removal, next_steps, unmet_defaults};
pub use drain::{preferred_partitions, preview_drain, preview_undrain};
pub use factor::{BrokerLoad, ReplicaSet, with_factor};
pub(crate) use goal::Goal;
pub use internal::{InternalFactors, InternalSettings, MinIsrChange};
pub use layout::Layout;
pub use mover::{MOVES_PER_BROKER, Mover, REPAIR_DELAY};
pub use planner::{Objective, Plan, PlannedMove, plan};
pub use preview::preview;
pub(crate) use promotion::bootstraps_alone;
pub use promotion::check_promotion;
pub use scan::PlacementScan;
pub use status::{blocked_removals, describe, keep_reverted, obstacles};
pub use usage::{Space, Usage, UsageReport};

/// The nodes of the metadata quorum, which the image does not contain.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Roster {
    /// Voters and learners.
    pub members: BTreeSet<NodeId>,
    pub voters: BTreeSet<NodeId>,
    pub controller: Option<NodeId>,
}

/// Node ids for a message: "1, 2, 3".
pub fn listed(nodes: impl IntoIterator<Item = NodeId>) -> String {
    nodes.into_iter().map(|node| node.to_string()).collect::<Vec<_>>().join(", ")
}
