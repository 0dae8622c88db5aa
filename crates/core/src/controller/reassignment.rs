//! Starts, changes, cancels and completes partition reassignments, also called moves (KIP-455). The image has all that a move
//! needs, so a new controller continues it.
//!
//! The change that makes a move ready also completes it (`replication::record_of_change`). The exception is a move that removes
//! the leader: the leader requests the completion itself, once its successors have all records that it has acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::ErrorCode;
use norn_protocol::types::{NodeId, PartitionId, PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};

use super::bounds;
use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Response};
use super::nodes::NodeError;
use super::placement::Placement;
use super::placement::wanted::{self, ManualChange};
use super::reach;
use super::replication::{min_insync_replicas, partition, record_of_change};
use super::topics::check_capacity;
use crate::metadata::{Image, MoveWait, Partition, Record};

/// Where a partition is to move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PartitionMove {
    pub topic: TopicId,
    pub partition: PartitionIndex,
    /// The replicas, in order of preference. `None` cancels the move in progress.
    pub target: Option<Vec<NodeId>>,
}

/// The reason why replicas are not reassigned. The texts are Kafka's.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReassignmentError {
    #[error("Unable to find a topic named {0}.")]
    UnknownTopic(String),
    #[error("Unable to find partition {0}:{1}.")]
    UnknownPartition(String, i32),
    #[error("No partition reassignment is in progress.")]
    NotInProgress,
    #[error("The manual partition assignment includes an empty replica list.")]
    NoReplicas,
    #[error("The replication factor is changed from {0} to {1}")]
    ReplicationFactor(usize, usize),
}

impl ReassignmentError {
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            ReassignmentError::UnknownTopic(_) | ReassignmentError::UnknownPartition(..) => {
                ErrorCode::UnknownTopicOrPartition
            }
            ReassignmentError::NotInProgress => ErrorCode::NoReassignmentInProgress,
            ReassignmentError::NoReplicas => ErrorCode::InvalidReplicaAssignment,
            ReassignmentError::ReplicationFactor(..) => ErrorCode::InvalidReplicationFactor,
        }
    }
}

impl PartitionMove {
    /// Validates the move. Returns the partition's new target, or `None` if it has that target already.
    pub fn check(
        &self,
        image: &Image,
        may_change_factor: bool,
    ) -> Result<Option<Vec<NodeId>>, ControllerError> {
        let present = partition(image, PartitionId::new(self.topic, self.partition))?;
        let target = match &self.target {
            Some(target) => {
                check_target(image, target)?;
                if let Some(node) =
                    target.iter().find(|node| image.is_leaving(**node) && !present.replicas.contains(node))
                {
                    return Err(NodeError::LeavingReplica { node: *node }.into());
                }
                let factor = present.target().len();
                if !may_change_factor && target.len() != factor {
                    return Err(ReassignmentError::ReplicationFactor(factor, target.len()).into());
                }
                target
            }
            None => &present.reassignment.as_ref().ok_or(ReassignmentError::NotInProgress)?.original,
        };
        if target == present.target() {
            return Ok(None);
        }
        Ok(Some(target.clone()))
    }

    /// Whether the operator chooses another replication factor with this move. Cancelling a repair is no such choice.
    fn changes_factor(&self, image: &Image) -> bool {
        let id = PartitionId::new(self.topic, self.partition);
        let Some(present) = image.partition(id) else { return false };
        match &self.target {
            Some(target) => target.len() != present.target().len(),
            None => {
                let is_planned =
                    image.node_changes().moves.get(&id).is_some_and(|target| target == present.target());
                !is_planned && present.original().len() != present.target().len()
            }
        }
    }
}

/// Validates the target of a move. As in Kafka, the error names the lowest broker id that is wrong.
fn check_target(image: &Image, target: &[NodeId]) -> Result<(), ControllerError> {
    if target.is_empty() {
        return Err(ReassignmentError::NoReplicas.into());
    }

    let mut sorted = target.to_vec();
    sorted.sort_unstable();
    let mut before = None;
    for node in sorted {
        if !image.is_broker(node) {
            return Err(ControllerError::UnknownReplica { node });
        }
        if before.replace(node) == Some(node) {
            return Err(ControllerError::DuplicateReplica { node });
        }
    }
    Ok(())
}

/// Handles AlterPartitionReassignments.
pub(super) fn reassign(draft: &mut Draft<'_>, moves: &[PartitionMove], may_change_factor: bool) -> Response {
    let mut placement = Placement::new(draft.image());
    let mut changes: BTreeMap<TopicId, ManualChange> = BTreeMap::new();
    let begin = |requested: &PartitionMove| -> Result<(), Failure> {
        let records = records_of_move(draft.image(), &mut placement, requested, may_change_factor)?;
        let changes_factor = requested.changes_factor(draft.image());
        draft.write(&records)?;

        let change = changes.entry(requested.topic).or_default();
        change.partitions.insert(requested.partition);
        change.changes_factor |= changes_factor;
        Ok(())
    };
    let results = moves.iter().map(begin).collect();

    for (id, change) in changes {
        let image = draft.image();
        if let Some(record) = image.topic(id).and_then(|topic| wanted::record_of_manual(image, topic, change))
        {
            draft.write_splitting(&record);
        }
    }
    Response::Items(results)
}

/// The records that start, change or cancel a move; none if the partition has that target already.
pub(super) fn records_of_move(
    image: &Image,
    placement: &mut Placement,
    requested: &PartitionMove,
    may_change_factor: bool,
) -> Result<Vec<Record>, Failure> {
    let Some(target) = requested.check(image, may_change_factor)? else { return Ok(vec![]) };
    let id = PartitionId::new(requested.topic, requested.partition);
    let present = partition(image, id)?;
    if requested.target.is_some() {
        reach::check_move(image, requested.topic, present, &target)?;
    }
    let added: Vec<NodeId> = target.iter().copied().filter(|node| !present.replicas.contains(node)).collect();
    bounds::check_replicas(image, added.len())?;
    check_capacity(image, &[added])?;
    let place =
        |node: NodeId| placement.place_moved(image, requested.topic, node, target.first() == Some(&node));
    let next = present.moving_to(&target, place);
    Ok(vec![record_of_change(id, present, next, min_insync_replicas(image, id.topic))])
}

/// Cancels the moves of these partitions.
pub(super) fn cancel_moves(draft: &mut Draft<'_>, partitions: Vec<PartitionId>) {
    let mut placement = Placement::new(draft.image());
    for PartitionId { topic, index } in partitions {
        let cancel = PartitionMove { topic, partition: index, target: None };
        let may_change_factor = true;
        // A move that cannot be cancelled is safe to complete.
        if let Ok(records) = records_of_move(draft.image(), &mut placement, &cancel, may_change_factor) {
            draft.write_splitting_before(&records);
        }
    }
}

/// Handles the ISR request of a leader that a reassignment removes: `members` is the ISR without that leader. Returns the
/// partition with a target replica as leader, or `None` if this is another kind of request or the reassignment has to wait.
pub(super) fn handed_over(
    image: &Image,
    topic: TopicId,
    partition: &Partition,
    members: &BTreeSet<NodeId>,
) -> Option<Partition> {
    let others = partition.isr.iter().filter(|node| Some(**node) != partition.leader);
    let wait = partition.move_wait(min_insync_replicas(image, topic));
    if wait != Some(MoveWait::Handover) || !others.eq(members) {
        return None;
    }
    let can_lead = |node| {
        partition.target().contains(&node) && members.contains(&node) && image.is_eligible(partition, node)
    };
    Some(reach::elect(image, topic, partition, can_lead)).filter(|next| next.leader.is_some())
}

/// Completes the moves that a lower `min.insync.replicas` has made ready, without any change of their partitions.
pub(super) fn complete_ready(draft: &mut Draft<'_>) {
    let image = draft.image().clone();
    for (topic, index, partition) in image.reassignments() {
        let min_isr = min_insync_replicas(&image, topic.id);
        if partition.move_wait(min_isr).is_none() {
            let same = Partition::clone(partition);
            let id = PartitionId::new(topic.id, index);
            draft.write_splitting(&record_of_change(id, partition, same, min_isr));
        }
    }
}
