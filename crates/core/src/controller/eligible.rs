//! The election of eligible leader replicas (ELR, KIP-966) for a partition whose whole ISR is unavailable.
//!
//! An eligible replica has every committed record. Below `min.insync.replicas`, however, the leader goes on acknowledging
//! `acks=1`, and the election of an eligible replica truncates those records. That is acceptable after a crash, but not after a
//! clean shutdown.
//!
//! So the controller *awaits* a member of the ISR that has shut down cleanly or is starting, and elects no eligible replica
//! meanwhile. The wait ends if the member returns without its log, or if its process fails during startup. An unclean election
//! does not wait, and still prefers the eligible replicas.
//!
//! Emptying the ELR instead would be unsafe. A leader with `flush.mode=async` that has lost power would then be elected, and
//! would truncate records that were acknowledged with `acks=all`.

use norn_protocol::types::{NodeId, TopicId};

use super::reach;
use super::replication::{min_insync_replicas, record_of_change};
use super::sessions::Sessions;
use crate::metadata::{Image, Partition, Record};

impl Image {
    /// Returns a member of the partition's ISR that has begun or completed a clean shutdown, and has its data directory.
    pub fn stopped_member(&self, partition: &Partition) -> Option<NodeId> {
        let is_stopped = |node| self.broker(node).is_some_and(|broker| broker.shutting_down);
        partition.isr.iter().copied().find(|node| is_stopped(*node) && self.has_directory(partition, *node))
    }
}

/// Whether the partition waits for a member of its ISR that has shut down cleanly or is starting.
pub(super) fn awaits_member(image: &Image, sessions: &Sessions, partition: &Partition) -> bool {
    let is_starting = |node: &NodeId| {
        !image.is_alive(*node) && sessions.has(*node) && image.has_directory(partition, *node)
    };
    image.stopped_member(partition).is_some() || partition.isr.iter().any(is_starting)
}

/// Returns the partition with the newly available replica on `node` as leader. Returns `None` if the partition has a leader, or
/// if that replica may lack records that another one can still provide.
pub(super) fn elect_returned(
    image: &Image,
    sessions: &Sessions,
    partition: &Partition,
    node: NodeId,
) -> Option<Partition> {
    if partition.leader.is_some() || !partition.is_electable(node) || !image.has_directory(partition, node) {
        return None;
    }
    if !partition.isr.contains(&node) && awaits_member(image, sessions, partition) {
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
    if elected.leader.is_some() {
        elected
    } else {
        next
    }
}

/// Returns the records that elect eligible replicas for the partitions whose wait for a member of the ISR has ended.
pub(super) fn overdue_elections(image: &Image, sessions: &Sessions) -> Vec<Record> {
    let mut records = vec![];
    if image.partition_totals().leaderless == 0 {
        return records;
    }
    for topic in image.topics() {
        for (index, partition) in topic.partitions().filter(|(_, known)| known.leader.is_none()) {
            // A member that could lead has resigned because its log is offline, and the ELR was considered then.
            let has_resigned = partition.isr.iter().any(|node| image.is_eligible(partition, *node));
            if has_resigned || awaits_member(image, sessions, partition) {
                continue;
            }

            let can_lead =
                |node| image.is_eligible(partition, node) && !sessions.is_offline(node, (topic.id, index));
            let next = reach::elect(image, topic.id, partition, can_lead);
            if next.leader.is_some() {
                let min_isr = min_insync_replicas(image, topic.id);
                records.push(record_of_change(topic.id, index, partition, next, min_isr));
            }
        }
    }
    records
}
