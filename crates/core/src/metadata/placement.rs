//! The placement that a topic should have, which the cluster restores without an operator. It is stored from feature level 9 on.

use std::collections::BTreeSet;

use norn_protocol::types::PartitionIndex;

/// The wanted replication factor of a topic, and the partitions that an operator has placed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WantedPlacement {
    /// The replication factor in a cluster with enough brokers.
    pub factor: usize,
    /// The factor to which a node's removal may lower the topic. It is below `factor` only if the topic took the default factor
    /// while too few brokers were registered.
    pub factor_min: usize,
    /// The partitions with a manual assignment, which a repair leaves alone.
    pub manual: BTreeSet<PartitionIndex>,
}

impl WantedPlacement {
    /// The placement of a topic with exactly this factor, and without manual assignments.
    pub fn with_factor(factor: usize) -> WantedPlacement {
        WantedPlacement { factor, factor_min: factor, manual: BTreeSet::new() }
    }
}
