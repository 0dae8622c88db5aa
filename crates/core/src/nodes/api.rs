//! The messages of `norn node` and `norn cluster balance`, which travel as JSON under Norn's private API key.
//!
//! A broker rejects a command with a field that it does not know. A client ignores such fields of a response.

use norn_protocol::types::{NodeId, PartitionIndex};
use serde::{Deserialize, Serialize};

use crate::controller::Failure;
use crate::metadata::{Balance, Departure};

/// An operator's command about nodes. Each command may be retried, and returns before the cluster has done the work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    // Lists the nodes. The braces are needed, since serde ignores unknown fields of a unit variant.
    List {},
    /// Makes a node that has joined a voter.
    Add {
        node: NodeId,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool,
    },
    /// A dry run returns the reassignments that the removal would start.
    Remove {
        node: NodeId,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool,
    },
    /// A dry run returns the reassignments that the cancellation would revert.
    CancelRemoval {
        node: NodeId,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool,
    },
    Balance {},
    /// Returns the reassignments that balancing would start.
    PlanBalance {},
    /// A dry run returns the reassignments that the cancellation would revert.
    CancelBalance {
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool,
    },
    /// Moves the node's leaders away. Returns the leader changes that are still to come.
    Drain {
        node: NodeId,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool,
    },
    /// Lets the node lead again. A dry run returns the leader changes that would follow.
    Undrain {
        node: NodeId,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        dry_run: bool,
    },
}

impl Command {
    /// Whether the command changes nothing.
    pub fn is_read_only(self) -> bool {
        match self {
            Command::List {} | Command::PlanBalance {} => true,
            Command::Balance {} => false,
            Command::Add { dry_run, .. }
            | Command::Remove { dry_run, .. }
            | Command::CancelRemoval { dry_run, .. }
            | Command::Drain { dry_run, .. }
            | Command::Undrain { dry_run, .. }
            | Command::CancelBalance { dry_run } => dry_run,
        }
    }
}

/// The state of the cluster's nodes after a command, or the command's error.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodesResponse {
    /// Kafka's error code, or 0 on success.
    pub error_code: i16,
    pub error: String,
    pub warnings: Vec<String>,
    pub cluster_id: String,
    pub controller: Option<NodeId>,
    pub balance: Balance,
    /// Nodes that have left, and whose ids no other node has now.
    pub removed: Vec<NodeId>,
    pub nodes: Vec<NodeStatus>,
    /// The moves in progress, or those of a plan.
    pub moves: Vec<MoveStatus>,
    /// What a plan changes for each broker.
    pub shares: Vec<ShareChange>,
    /// The reasons why a removal or a reassignment is currently blocked.
    pub waits: Vec<String>,
}

impl From<Failure> for NodesResponse {
    fn from(failure: Failure) -> NodesResponse {
        NodesResponse { error_code: failure.code.code(), error: failure.message, ..NodesResponse::default() }
    }
}

/// One node that is registered, or a member of the quorum.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    pub id: NodeId,
    /// The node's address for clients, on the listener that was asked.
    pub address: Option<String>,
    pub rack: Option<String>,
    pub state: NodeState,
    pub departure: Option<Departure>,
    /// Whether the node leads only where no other in-sync replica can.
    #[serde(default)]
    pub drained: bool,
    pub voter: bool,
    pub replicas: usize,
    pub leaders: usize,
    /// The size of its replicas; `None` if it is unknown.
    pub bytes: Option<u64>,
    /// The bytes of its disks that are not free for replicas; `None` if they are unknown.
    pub used_bytes: Option<u64>,
    /// The free bytes of its disks, without what `log.dir.min.free.bytes` keeps free; `None` if they are unknown.
    pub free_bytes: Option<u64>,
}

/// Whether a node serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    Active,
    Fenced,
    /// A member of the quorum that has not registered yet, or no longer is.
    Unregistered,
}

/// A partition that is being reassigned.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveStatus {
    pub topic: String,
    pub partition: PartitionIndex,
    pub from: Vec<NodeId>,
    pub to: Vec<NodeId>,
    /// The number of bytes that the new replicas still have to copy; `None` if it is unknown.
    pub bytes_left: Option<u64>,
    pub leader: Option<NodeId>,
    /// The leader at the end of a plan; `None` for a move in progress.
    pub new_leader: Option<NodeId>,
}

/// One broker's share of the cluster before and after a plan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShareChange {
    pub node: NodeId,
    pub before: Share,
    pub after: Share,
}

/// A broker's replicas, the number of them that lead, and their size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Share {
    pub replicas: usize,
    pub leaders: usize,
    pub bytes: u64,
}

impl Share {
    pub(super) fn add(&mut self, bytes: u64, is_leader: bool) {
        self.replicas += 1;
        self.leaders += usize::from(is_leader);
        self.bytes = self.bytes.saturating_add(bytes);
    }
}
