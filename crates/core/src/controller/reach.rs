//! Keeps tiered partitions on brokers that can access the object store. This module stores the brokers' access reports, and
//! applies them to placement, elections, reassignments and node removals.

use std::ops::Range;

use norn_protocol::ErrorCode;
use norn_protocol::types::{BrokerEpoch, NodeId, Offset, PartitionId, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Response};
use super::nodes::NodeError;
use super::placement::Placement;
use super::reassignment::cancel_moves;
use super::replication::{min_insync_replicas, partition, record_of_change};
use super::sessions::Sessions;
use crate::metadata::{Image, Partition, PartitionEpoch, ReachReport, Record, StoreReach, Topic};
use crate::nodes::listed;

/// A request about the brokers' access to the object store. Each is safe to retry, and its outdated parts change nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ReachRequest {
    /// These broker registrations can access the object store with this id.
    Found { store: Uuid, brokers: Vec<(NodeId, BrokerEpoch)> },
    /// This registration cannot read the store's marker, although another broker can.
    Lacking { store: Uuid, node: NodeId, broker_epoch: BrokerEpoch },
    /// The leaders of these partitions cannot access the object store, or their broker is drained. Their possible successors have all
    /// acknowledged records. Only the `successors` may be elected.
    HandOver { partitions: Vec<(PartitionId, PartitionEpoch)>, successors: Vec<NodeId> },
    /// These offsets have not reached the store before their topics were deleted. Needs feature level 8.
    Unflushed { partitions: Vec<(PartitionId, Range<Offset>)> },
}

pub(super) fn decide(
    draft: &mut Draft<'_>,
    sessions: &Sessions,
    request: ReachRequest,
) -> Result<Response, ControllerError> {
    match request {
        ReachRequest::Found { store, brokers } => {
            for (node, broker_epoch) in brokers {
                record(draft, node, ReachReport { store, broker_epoch, is_found: true });
            }
        }
        ReachRequest::Lacking { store, node, broker_epoch } => {
            record(draft, node, ReachReport { store, broker_epoch, is_found: false });
            cancel_stranding_moves(draft);
        }
        ReachRequest::HandOver { partitions, successors } => {
            for (id, epoch) in partitions {
                let is_successor = |node| successors.contains(&node) && !sessions.is_offline(node, id);
                if let Some(record) = record_of_handover(draft.image(), id, epoch, is_successor) {
                    draft.write_splitting(&record);
                }
            }
        }
        ReachRequest::Unflushed { partitions } => {
            for (partition, offsets) in partitions {
                if draft.image().is_only_in_store(partition.topic) {
                    draft.write_splitting(&Record::unflushed(partition, offsets));
                }
            }
        }
    }
    Ok(Response::Done)
}

fn record(draft: &mut Draft<'_>, node: NodeId, report: ReachReport) {
    let image = draft.image();
    let is_current = image.tier_store().is_some_and(|store| store.id == report.store)
        && image.broker_in(node, report.broker_epoch).is_ok();
    if is_current && image.reach_report(node) != Some(report) {
        draft.write_splitting(&Record::TierReach { node, report: Some(report) });
    }
}

/// Drops the report about a broker that has left, or whose disks were replaced.
pub(super) fn forget(draft: &mut Draft<'_>, node: NodeId) {
    if draft.image().reach_report(node).is_some() {
        draft.write_splitting(&Record::TierReach { node, report: None });
    }
}

/// Cancels the reassignments of tiered partitions whose target brokers have all lost access to the object store.
fn cancel_stranding_moves(draft: &mut Draft<'_>) {
    let image = draft.image();
    let has_store = |nodes: &[NodeId]| nodes.iter().any(|node| image.reaches_store(*node));
    let mut stranding = vec![];
    for (topic, index, partition) in image.reassignments() {
        if topic.is_tiered() && has_store(partition.original()) && !has_store(partition.target()) {
            stranding.push(PartitionId::new(topic.id, index));
        }
    }
    cancel_moves(draft, stranding);
}

/// Returns the record that elects a successor. The partition epoch proves that each ISR member took part in draining the leader.
fn record_of_handover(
    image: &Image,
    id: PartitionId,
    epoch: PartitionEpoch,
    is_successor: impl Fn(NodeId) -> bool,
) -> Option<Record> {
    let present = partition(image, id).ok().filter(|present| present.partition_epoch == epoch)?;
    let successor = image.better_leaders(id.topic, present).find(|node| is_successor(*node))?;
    let next = present.elect(|node| node == successor);
    Some(record_of_change(id, present, next, min_insync_replicas(image, id.topic)))
}

impl Image {
    /// The replicas that should take the partition from a leader that lacks the store or is drained, in order of preference.
    pub fn better_leaders<'a>(
        &'a self,
        topic: TopicId,
        partition: &'a Partition,
    ) -> impl Iterator<Item = NodeId> + 'a {
        let unsuitable =
            partition.leader.filter(|leader| !self.reaches_store(*leader) || self.is_drained(*leader));
        partition.replicas.iter().copied().filter(move |node| {
            unsuitable.is_some_and(|leader| self.is_worse_leader(topic, leader, *node))
                && partition.isr.contains(node)
                && self.is_eligible(partition, *node)
        })
    }
}

/// Returns the first candidate that is at least as suitable as all others to lead the topic.
pub(super) fn best_leader(
    image: &Image,
    topic: TopicId,
    candidates: impl Iterator<Item = NodeId>,
) -> Option<NodeId> {
    candidates.reduce(|best, next| if image.is_worse_leader(topic, best, next) { next } else { best })
}

/// As [`Partition::elect`], but avoids worse leaders ([`Image::is_worse_leader`]). The ISR still comes before the ELR.
pub(super) fn elect(
    image: &Image,
    topic: TopicId,
    partition: &Partition,
    can_lead: impl Fn(NodeId) -> bool,
) -> Partition {
    let leader = [&partition.isr, &partition.elr].into_iter().find_map(|electable| {
        let replicas = partition.replicas.iter().copied();
        best_leader(image, topic, replicas.filter(|node| electable.contains(node) && can_lead(*node)))
    });
    partition.elect(|node| Some(node) == leader)
}

/// The brokers that get no replicas of a topic's new partitions.
pub(super) struct Excluded(Vec<NodeId>);

impl Excluded {
    pub fn new(image: &Image, is_tiered: bool) -> Excluded {
        // Right after a feature level upgrade, no broker has reported yet. A new partition is empty, so placing it anywhere makes
        // no records unreachable.
        if is_tiered && image.brokers().any(|broker| image.reach_report(broker.node).is_some()) {
            Excluded(image.brokers_below(StoreReach::Earlier).collect())
        } else {
            Excluded(vec![])
        }
    }

    /// As [`Placement::assign`], among the other brokers.
    pub fn assign(
        &self,
        placement: &Placement,
        grown: Option<&Topic>,
        partitions: usize,
        factor: usize,
    ) -> Result<Vec<Vec<NodeId>>, Failure> {
        if self.0.is_empty() {
            return Ok(placement.assign(grown, partitions, factor)?);
        }
        placement.check_factor(factor)?;
        placement.without(&self.0).assign(grown, partitions, factor).map_err(|_| Failure {
            code: ErrorCode::InvalidReplicationFactor,
            message: format!(
                "Unable to replicate the partition {factor} time(s), since {}.",
                lack_of_store(&self.0)
            ),
        })
    }

    /// Checks a manual assignment.
    pub fn check(&self, assignments: &[Vec<NodeId>]) -> Result<(), Failure> {
        match assignments.iter().flatten().find(|node| self.0.contains(node)) {
            Some(node) => Err(invalid_assignment(&[*node])),
            None => Ok(()),
        }
    }
}

/// Checks the new target of a partition.
pub(super) fn check_move(
    image: &Image,
    topic: TopicId,
    present: &Partition,
    target: &[NodeId],
) -> Result<(), Failure> {
    if !image.is_tiered_topic(topic) {
        return Ok(());
    }
    let mut added = target.iter().filter(|node| !present.replicas.contains(node));
    if let Some(node) = added.find(|node| image.store_reach(**node) < StoreReach::Earlier) {
        return Err(invalid_assignment(&[*node]));
    }
    let mut removed = present.original().iter().filter(|node| !target.contains(node));
    if removed.any(|node| may_strand(image, *node, target)) {
        return Err(invalid_assignment(target));
    }
    Ok(())
}

/// Checks that removing this node does not leave the cluster without access to the object store. The store may be on the node's
/// disk, even if the node has no replicas.
pub(crate) fn check_store_remains(image: &Image, node: NodeId) -> Result<(), NodeError> {
    let brokers = image.brokers().map(|broker| broker.node);
    let staying: Vec<NodeId> = brokers.filter(|other| *other != node && !image.is_leaving(*other)).collect();
    if !image.is_broker(node) || !may_strand(image, node, &staying) {
        return Ok(());
    }
    let Some(topic) = image.topics_by_name().find(|topic| topic.is_tiered()) else { return Ok(()) };
    let reasons = format!(
        "the tiered records of topic {} would be left behind, since {}. Copy a store that only node {node} has to a shared one \
         first. If the store is lost, delete the tiered topics, or switch their tiering off",
        topic.name,
        lack_of_store(&staying)
    );
    Err(NodeError::Stranded { node, reasons })
}

/// Whether the `leaving` broker may have the store while none of the `staying` ones has.
fn may_strand(image: &Image, leaving: NodeId, staying: &[NodeId]) -> bool {
    let Some(best) = staying.iter().map(|node| image.store_reach(*node)).max() else { return false };
    best != StoreReach::Found && best <= image.store_reach(leaving) && image.reaches_store(leaving)
}

fn invalid_assignment(nodes: &[NodeId]) -> Failure {
    let message = format!("A tiered partition cannot have these replicas, since {}.", lack_of_store(nodes));
    Failure { code: ErrorCode::InvalidReplicaAssignment, message }
}

/// The reason why these brokers cannot take tiered partitions, with advice.
pub(crate) fn lack_of_store(nodes: &[NodeId]) -> String {
    format!(
        "the cluster's remote storage has not been found by broker(s) {}: they must run, and remote.log.storage.url must name \
         the same bucket or shared directory on all brokers (see `norn cluster health`)",
        listed(nodes.iter().copied())
    )
}
