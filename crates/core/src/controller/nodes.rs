//! Records drains, and the stages of node removals and of replica balancing. Starts the reassignments of these, and of repairs.
//!
//! The task that asks for a step ([`crate::nodes`]) may have seen an older image, or belong to a former controller. So each step is
//! checked here, and one that is outdated changes nothing.

use norn_protocol::ErrorCode;
use norn_protocol::types::{NodeId, PartitionId};
use serde::{Deserialize, Serialize};

use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Response};
use super::placement::{Placement, wanted};
use super::reach::{self, check_store_remains};
use super::reassignment::{PartitionMove, cancel_moves, records_of_move};
use super::replication::partition;
use crate::metadata::{Balance, ConfigResource, Departure, FeatureLevel, Image, NodeChanges, Record};
use crate::nodes::{Goal, InternalFactors, PlannedMove};

/// A drain, or a step of a node removal, a balance or a repair. Each request is safe to retry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NodeRequest {
    /// The operator wants the node to leave.
    Remove {
        node: NodeId,
    },
    /// Removes a broker that must have no replicas, and therefore stops at once (UnregisterBroker).
    RemoveEmpty {
        node: NodeId,
    },
    CancelRemoval {
        node: NodeId,
    },
    /// Tells the leaving node to stop, now that it has no replicas and is not a voter.
    Stop {
        node: NodeId,
    },
    /// Unregisters the stopping node, now that it is fenced.
    Unregister {
        node: NodeId,
    },
    /// Completes the removal, now that the unregistered node has left the quorum.
    Complete {
        node: NodeId,
    },
    Balance,
    CancelBalance,
    /// Ends a balancing run that has nothing left to move. `balances` identifies the run: it is the number of runs started,
    /// including this one.
    EndBalance {
        balances: u64,
    },
    /// Starts planned reassignments. The response has a result for each one.
    Move {
        moves: Vec<PlannedMove>,
    },
    /// Cancels the planned moves of these partitions.
    TakeBack {
        partitions: Vec<PartitionId>,
    },
    /// The broker is to lead only where no other in-sync replica can. Needs feature level 9.
    Drain {
        node: NodeId,
    },
    Undrain {
        node: NodeId,
    },
}

impl NodeRequest {
    /// The planned reassignments that the request cancels. Reassignments that an operator started are not affected.
    pub(crate) fn reverted_moves(&self, image: &Image) -> Vec<PartitionId> {
        let is_balancing = image.node_changes().balance == Balance::Running;
        let reverted = image.planned_moves().filter(|(id, partition)| match self {
            NodeRequest::CancelRemoval { node } => {
                image.is_leaving(*node) && partition.removing().any(|removed| removed == *node)
            }
            NodeRequest::CancelBalance => is_balancing && !image.evacuates(partition),
            NodeRequest::TakeBack { partitions } => partitions.contains(id),
            _ => false,
        });
        reverted.map(|(id, _)| id).collect()
    }
}

/// The reason why a node cannot be changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NodeError {
    #[error("node {node} is not in the cluster: `norn node list` shows those that are")]
    Unknown { node: NodeId },
    #[error("node {node} cannot become a voter, since it is not running or is still starting: see its log")]
    NotRunning { node: NodeId },
    #[error("node {node} is a dedicated controller, which leads no partitions and needs no drain")]
    NotBroker { node: NodeId },
    #[error("node {node} is being removed from the cluster")]
    Leaving { node: NodeId },
    #[error(
        "The manual partition assignment includes broker {node}, which is being removed from the cluster."
    )]
    LeavingReplica { node: NodeId },
    #[error(
        "node {node} has already stopped permanently, so its removal cannot be cancelled: it can join \
         again with empty log.dirs"
    )]
    TooLate { node: NodeId },
    #[error("node {node} cannot leave, since it is the last broker: start another one first")]
    LastBroker { node: NodeId },
    #[error(
        "node {node} cannot leave, since topic {topic} has {factor} replicas and {brokers} broker(s) would remain: start another \
         broker first, or lower the replication factor"
    )]
    TooFewBrokers { node: NodeId, topic: String, factor: usize, brokers: usize },
    #[error("node {node} is not removed: {reasons}")]
    Stranded { node: NodeId, reasons: String },
    #[error(
        "node {node} cannot leave, since no other voter would remain: make another node a voter with `norn node add`"
    )]
    LastVoter { node: NodeId },
    #[error(
        "node {node} cannot leave, since the voters {voters} would have no running majority: start or \
         remove {down} first, or add a voter"
    )]
    NoMajority { node: NodeId, voters: String, down: String },
    #[error(
        "broker {node} still has {replicas} replica(s): `norn node remove {node}` moves them, and then unregisters it"
    )]
    HasReplicas { node: NodeId, replicas: usize },
    #[error(
        "node {node} is a voter: `norn node remove {node}` removes it from the voters, and then \
         unregisters it"
    )]
    Votes { node: NodeId },
    #[error(
        "the settings of node {node} name no other node, so it would bootstrap a second cluster on an empty disk. In its \
         settings, remove controller.quorum.voters (--cluster), add CONTROLLER://{own} to listeners unless it is there, and \
         set controller.quorum.bootstrap.servers={servers}. Then restart that node"
    )]
    BootstrapsAlone { node: NodeId, own: String, servers: String },
    #[error("node {node}, the only voter, has not reported its settings: try again once it is running")]
    NoReport { node: NodeId },
}

impl NodeError {
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            NodeError::Unknown { .. } | NodeError::NotRunning { .. } => ErrorCode::BrokerIdNotRegistered,
            NodeError::LeavingReplica { .. } => ErrorCode::InvalidReplicaAssignment,
            NodeError::NoReport { .. } => ErrorCode::RequestTimedOut,
            _ => ErrorCode::PolicyViolation,
        }
    }
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Failure {
        ControllerError::from(error).into()
    }
}

/// Decides one step.
pub(super) fn decide(draft: &mut Draft<'_>, request: NodeRequest) -> Result<Response, ControllerError> {
    let image = draft.image().clone();

    let mut changes = image.node_changes().clone();
    let mut response = Response::Done;
    let reverted = request.reverted_moves(&image);
    match request {
        NodeRequest::Remove { node } => remove(&image, &mut changes, node)?,
        NodeRequest::RemoveEmpty { node } => remove_empty(&image, &mut changes, node)?,
        NodeRequest::CancelRemoval { node } => cancel_removal(&image, &mut changes, node)?,
        NodeRequest::Stop { node } => {
            if image.departure(node) == Some(Departure::Draining) && image.replicas_on(node).all == 0 {
                check_store_remains(&image, node)?;
                changes.departures.insert(node, Departure::Stopping);
            }
        }
        NodeRequest::Unregister { node } => {
            let is_fenced = image.broker(node).is_some_and(|broker| broker.fenced);
            if image.is_stopping(node) && is_fenced && image.replicas_on(node).all == 0 {
                changes.drained.remove(&node);
                clear_settings(draft, node);
                reach::forget(draft, node);
                draft.write(&[Record::UnregisterBroker { node }])?;
            }
        }
        NodeRequest::Complete { node } => {
            if image.is_stopping(node) && image.broker(node).is_none() {
                changes.departures.insert(node, Departure::Removed);
            }
        }
        NodeRequest::Balance => {
            changes.balance = Balance::Running;
            changes.balances += 1;
        }
        NodeRequest::CancelBalance => {
            if changes.balance == Balance::Running {
                changes.balance = Balance::Cancelled;
            }
        }
        NodeRequest::EndBalance { balances } => {
            if changes.balance == Balance::Running && changes.balances == balances {
                changes.balance = Balance::Idle;
                wanted::adopt_all(draft);
            }
        }
        NodeRequest::Move { moves } => response = begin_moves(draft, &mut changes, moves),
        NodeRequest::TakeBack { .. } => {}
        NodeRequest::Drain { node } => {
            check_drain(&image, node)?;
            changes.drained.insert(node);
        }
        NodeRequest::Undrain { node } => {
            check_drain(&image, node)?;
            changes.drained.remove(&node);
        }
    }
    cancel_moves(draft, reverted);

    changes.moves.retain(|id, target| draft.image().moving_to(*id, target).is_some());
    if changes != *image.node_changes() {
        draft.write_last(&Record::NodeChanges(changes));
    }
    Ok(response)
}

/// Checks that the node can be drained or undrained.
pub fn check_drain(image: &Image, node: NodeId) -> Result<(), ControllerError> {
    image.require_level(FeatureLevel::SAFE_DEFAULTS, "Draining a node")?;
    if image.broker(node).is_none() {
        return Err(NodeError::Unknown { node }.into());
    }
    if !image.is_broker(node) && !image.is_drained(node) {
        return Err(NodeError::NotBroker { node }.into());
    }
    Ok(())
}

/// Removes the dynamic settings of a node, so that no later node with its id inherits them.
pub(super) fn clear_settings(draft: &mut Draft<'_>, node: NodeId) {
    let names: Vec<String> =
        draft.image().broker_configs(node).into_iter().flat_map(|configs| configs.keys().cloned()).collect();
    for name in names {
        draft.write_splitting(&Record::Config { resource: ConfigResource::Broker(node), name, value: None });
    }
}

fn remove(image: &Image, changes: &mut NodeChanges, node: NodeId) -> Result<(), NodeError> {
    if !image.is_leaving(node) {
        // Only the brokers know their settings, and the command has asked them.
        check_remaining_brokers(image, &InternalFactors::unstated(), node)?;
        check_store_remains(image, node)?;
        changes.departures.insert(node, Departure::Draining);
    }
    Ok(())
}

fn remove_empty(image: &Image, changes: &mut NodeChanges, node: NodeId) -> Result<(), NodeError> {
    if image.broker(node).is_none() && !image.is_leaving(node) {
        return Err(NodeError::Unknown { node });
    }
    let replicas = image.replicas_on(node).all;
    if replicas > 0 {
        return Err(NodeError::HasReplicas { node, replicas });
    }
    remove(image, changes, node)?;
    if image.departure(node) == Some(Departure::Draining) {
        check_store_remains(image, node)?;
    }
    changes.departures.insert(node, Departure::Stopping);
    Ok(())
}

/// Checks that enough brokers are registered for each partition, without this node and all others that leave. A topic that
/// has grown with the cluster may shrink again.
pub(crate) fn check_remaining_brokers(
    image: &Image,
    internal: &InternalFactors,
    node: NodeId,
) -> Result<(), NodeError> {
    if !image.is_broker(node) {
        return Ok(());
    }
    let brokers =
        image.brokers().filter(|broker| broker.node != node && !image.is_leaving(broker.node)).count();
    if brokers == 0 {
        return Err(NodeError::LastBroker { node });
    }
    for topic in image.topics_by_name() {
        if Goal::of(topic, internal).is_some_and(|goal| goal.may_shrink_to(brokers)) {
            continue;
        }
        let factors = topic.partitions().map(|(_, partition)| partition.target().len());
        if let Some(factor) = factors.max().filter(|factor| *factor > brokers) {
            return Err(NodeError::TooFewBrokers { node, topic: topic.name.to_string(), factor, brokers });
        }
    }
    Ok(())
}

fn cancel_removal(image: &Image, changes: &mut NodeChanges, node: NodeId) -> Result<(), NodeError> {
    if image.is_stopping(node) {
        return Err(NodeError::TooLate { node });
    }
    if image.is_leaving(node) {
        changes.departures.remove(&node);
    }
    Ok(())
}

fn begin_moves(draft: &mut Draft<'_>, changes: &mut NodeChanges, moves: Vec<PlannedMove>) -> Response {
    let mut placement = Placement::new(draft.image());
    let begin = |planned: PlannedMove| -> Result<(), Failure> {
        let image = draft.image();
        let repairs = planned.is_repair(image);
        let PlannedMove { topic, index, from, to } = planned;
        let id = PartitionId::new(topic, index);
        let Ok(present) = partition(image, id) else { return Ok(()) };
        let evacuates = from.iter().any(|node| image.is_leaving(*node) && !to.contains(node));
        let balances = changes.balance == Balance::Running && present.reassignment.is_none();
        if present.target() == from && (evacuates || balances || repairs) {
            let requested = PartitionMove { topic, partition: index, target: Some(to.clone()) };
            let may_change_factor = true;
            let records = records_of_move(image, &mut placement, &requested, may_change_factor)?;
            draft.write(&records)?;
            changes.moves.insert(id, to);
        }
        Ok(())
    };
    Response::Items(moves.into_iter().map(begin).collect())
}
