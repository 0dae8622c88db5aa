//! Finds the nodes whose work may be blocked by corrupt records.
//!
//! - A flipped bit in a tiered partition explains the retries of tiered storage on its replicas, until the
//!   uploads have passed the bit. With `store-damage` it explains them for longer.
//! - A flipped bit in an internal topic explains the retries of tiered storage on all brokers from then on.
//! - A flipped bit in a mirrored partition explains the mirror's retries on its replicas, while the partition
//!   is mirrored.

use norn_core::metadata::Topic;
use norn_protocol::types::{NodeId, PartitionIndex};

use crate::faults::FaultKind;
use crate::world::FaultLog;

/// Work that reads stored records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reader {
    Tier,
    Mirror,
}

impl Reader {
    /// The nodes on which this work may wait at corrupt records now.
    pub fn held_up(self, log: &FaultLog) -> Vec<NodeId> {
        match self {
            Self::Tier => uploaders(log),
            Self::Mirror => copiers(log),
        }
    }
}

/// Corrupt records hold up the uploads of their partition until its tier has passed them.
fn uploaders(log: &FaultLog) -> Vec<NodeId> {
    let image = log.newest.image();
    let mut nodes = vec![];
    for flip in &log.corrupted {
        let Some(topic) = image.topic_by_name(&flip.topic) else { continue };
        let tier = topic.tier(PartitionIndex(flip.partition));
        // A corrupted object is uploaded again.
        let is_ahead =
            tier.is_none_or(|tier| tier.end.0 <= flip.last_offset) || log.any(&[FaultKind::ObjectCorruption]);
        if topic.is_internal() {
            // The snapshots of groups need their coordinators.
            nodes.extend(image.brokers().map(|broker| broker.node));
        } else if topic.is_tiered() && is_ahead {
            nodes.extend(replicas(topic, flip.partition));
        }
    }
    nodes
}

/// A mirror never gives up corrupt records of a partition that it copies.
fn copiers(log: &FaultLog) -> Vec<NodeId> {
    let Some(source) = &log.source else { return vec![] };
    let source = source.lock();
    let image = log.newest.image();
    let mut nodes = vec![];
    for flip in log.corrupted.iter().chain(&source.corrupted) {
        if let Some(topic) = image.topic_by_name(&flip.topic).filter(|topic| topic.mirrored().is_some()) {
            nodes.extend(replicas(topic, flip.partition));
        }
    }
    nodes
}

fn replicas(topic: &Topic, index: i32) -> Vec<NodeId> {
    topic.partition(PartitionIndex(index)).map(|partition| partition.replicas.to_vec()).unwrap_or_default()
}
