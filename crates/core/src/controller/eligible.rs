//! The election of eligible leader replicas (ELR, KIP-966) for a partition whose whole ISR is unavailable.
//!
//! An eligible replica has every committed record. Below `min.insync.replicas`, however, the leader goes on acknowledging
//! `acks=1`, and the election of an eligible replica truncates those records. That is acceptable after a crash, but not after a
//! clean shutdown.
//!
//! A shutdown without a metadata quorum leaves no record, so the absence of such a record proves nothing. The controller
//! therefore *awaits* the last member of the ISR, as Kafka does with its default minimum of 1. It elects an eligible replica only
//! with evidence from its own term:
//!
//! - The member has lost its log or its data directory, or has resigned because a write has failed.
//! - The member has crashed: the controller has heard it, and has then lost it without a shutdown.
//! - The member has not led without the replica: both were in the ISR when the term began, and the member is silent since. This
//!   keeps partitions available if all nodes fail at once, and one does not return.
//!
//! Internal topics have no `acks=1` records, and never wait. An unclean election does not wait either,
//! and still prefers the eligible replicas.
//!
//! Emptying the ELR instead would be unsafe. A leader with `flush.mode=async` that has lost power would then be elected, and
//! would truncate records that were acknowledged with `acks=all`.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId, TopicId};

use super::reach;
use super::replication::{min_insync_replicas, record_of_change};
use super::sessions::{OfflineLog, Sessions};
use crate::metadata::{Broker, Image, Partition, Record};

impl Image {
    /// Returns the member of the ISR that a partition without a leader waits for, although an eligible replica is running.
    pub fn awaited_member(&self, partition: &Partition) -> Option<NodeId> {
        let is_replaceable = partition.elr.iter().any(|node| self.is_eligible(partition, *node));
        if partition.leader.is_some() || !is_replaceable {
            return None;
        }
        self.members_with_logs(partition).next().map(|broker| broker.node)
    }

    /// The members of the ISR whose logs may still exist.
    fn members_with_logs<'a>(&'a self, partition: &'a Partition) -> impl Iterator<Item = &'a Broker> + 'a {
        let members = partition.isr.iter().filter_map(|node| self.broker(*node));
        members.filter(|broker| self.has_directory(partition, broker.node))
    }
}

/// What this controller has seen of the brokers in its term.
#[derive(Debug)]
pub(super) struct Evidence {
    /// The brokers that were not fenced when the term began, and have been silent since.
    unheard: BTreeSet<NodeId>,
    /// The image at the start of the term. It is dropped once all brokers are heard.
    inherited: Image,
    /// The registration of each broker that last failed while it served.
    crashed: BTreeMap<NodeId, BrokerEpoch>,
}

impl Evidence {
    pub fn new(image: &Image) -> Evidence {
        let unheard = image.brokers().filter(|broker| !broker.fenced).map(|broker| broker.node).collect();
        Evidence { unheard, inherited: image.clone(), crashed: BTreeMap::new() }
    }

    /// Records that a process of this node runs.
    pub fn heard(&mut self, node: NodeId) {
        let was_unheard = self.unheard.remove(&node);
        if was_unheard && self.unheard.is_empty() {
            self.inherited = Image::default();
        }
    }

    /// Records the end of a session, before its broker is fenced. A broker that fails during startup has not crashed as a leader.
    pub fn session_ended(&mut self, broker: &Broker) {
        if broker.is_active() && !self.unheard.contains(&broker.node) {
            self.crashed.insert(broker.node, broker.epoch);
        }
    }

    fn has_crashed(&self, broker: &Broker) -> bool {
        !broker.shutting_down && self.crashed.get(&broker.node) == Some(&broker.epoch)
    }

    /// Whether `member` cannot have led the partition since `node` left its ISR.
    fn was_in_sync_with(&self, member: NodeId, id: PartitionId, node: NodeId) -> bool {
        let inherited = self.inherited.partition(id);
        self.unheard.contains(&member) && inherited.is_some_and(|inherited| inherited.isr.contains(&node))
    }
}

/// Whether the eligible replica on `node` must wait for a member of the ISR.
pub(super) fn awaits_member(
    image: &Image,
    sessions: &Sessions,
    id: PartitionId,
    partition: &Partition,
    node: NodeId,
) -> bool {
    let evidence = &sessions.evidence;
    if image.topic(id.topic).is_some_and(|topic| topic.is_internal()) {
        return false;
    }

    image.members_with_logs(partition).any(|member| {
        // A fenced broker with a session is about to serve again.
        let is_gone = evidence.has_crashed(member) && !sessions.has(member.node);
        let has_failed = sessions.offline_log(member.node, id) == Some(OfflineLog::Failed);
        !is_gone && !has_failed && !evidence.was_in_sync_with(member.node, id, node)
    })
}

/// Returns the partition with the newly available replica on `node` as leader. Returns `None` if the partition has a leader, or
/// if that replica may lack records that another one can still provide.
pub(super) fn elect_returned(
    image: &Image,
    sessions: &Sessions,
    id: PartitionId,
    partition: &Partition,
    node: NodeId,
) -> Option<Partition> {
    if partition.leader.is_some() || !partition.is_electable(node) || !image.has_directory(partition, node) {
        return None;
    }
    if !partition.isr.contains(&node) && awaits_member(image, sessions, id, partition, node) {
        return None;
    }

    let is_leaving = |other: &NodeId| *other != node && !image.is_eligible(partition, *other);
    let leaving = partition.isr.iter().copied().filter(is_leaving);
    let next = leaving.fold(partition.clone(), |next, other| next.without(other));
    // No other member of the ISR can lead, or it would have been elected already.
    Some(next.elect(|other| other == node))
}

/// Returns the partition without the lost log of `node`. If the partition has waited for that log, another replica is elected.
pub(super) fn without_log(image: &Image, topic: TopicId, partition: &Partition, node: NodeId) -> Partition {
    let next = partition.without_log(node);
    if next.leader.is_some() || next.isr == partition.isr {
        return next;
    }
    let elected = reach::elect(image, topic, &next, |other| image.is_eligible(partition, other));
    if elected.leader.is_some() { elected } else { next }
}

/// Returns the records that elect eligible replicas for the partitions that need not wait for a member of the ISR.
pub(super) fn overdue_elections(image: &Image, sessions: &Sessions) -> Vec<Record> {
    let mut records = vec![];
    if image.partition_totals().leaderless == 0 {
        return records;
    }
    for topic in image.topics() {
        for (index, partition) in topic.partitions().filter(|(_, known)| known.leader.is_none()) {
            // A member that could lead has resigned because its log is offline, and the ELR was considered then.
            let has_resigned = partition.isr.iter().any(|node| image.is_eligible(partition, *node));
            if has_resigned {
                continue;
            }

            let id = PartitionId::new(topic.id, index);
            let can_lead = |node| {
                image.is_eligible(partition, node)
                    && !sessions.is_offline(node, id)
                    && !awaits_member(image, sessions, id, partition, node)
            };
            let next = reach::elect(image, topic.id, partition, can_lead);
            if next.leader.is_some() {
                let min_isr = min_insync_replicas(image, topic.id);
                records.push(record_of_change(id, partition, next, min_isr));
            }
        }
    }
    records
}
