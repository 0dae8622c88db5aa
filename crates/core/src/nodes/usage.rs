//! The sizes of logs and the free space of disks. They change all the time, so brokers report them outside the metadata log.

use std::collections::BTreeMap;

use norn_protocol::types::{NodeId, PartitionId};

use super::InternalFactors;
use crate::metadata::{Broker, FeatureLevel, Image, Partition};

/// The disks of one broker together, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Space {
    pub total: u64,
    /// The free bytes, without what `log.dir.min.free.bytes` keeps free.
    pub free: u64,
}

impl Space {
    /// The bytes that are not free for replicas, including other files and reserved space.
    pub fn used(self) -> u64 {
        self.total.saturating_sub(self.free)
    }
}

/// One node's report of its disk usage.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UsageReport {
    /// `None` if a disk did not answer.
    pub space: Option<Space>,
    /// The bytes of each open log.
    pub logs: BTreeMap<PartitionId, u64>,
    /// Whether its settings name no other node, so that it would bootstrap a new cluster on an empty disk.
    pub bootstraps_alone: bool,
    /// Its settings of the internal topics, which a dedicated controller lacks. Norn 0.6 reports none.
    pub internal: InternalFactors,
}

/// The reports of the nodes that have answered.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Usage(pub BTreeMap<NodeId, UsageReport>);

impl Usage {
    /// The settings of the internal topics, from all brokers that have reported them.
    pub(super) fn internal_factors(&self, image: &Image) -> InternalFactors {
        let mut merged = InternalFactors::default();
        for report in image.brokers().filter_map(|broker| self.0.get(&broker.node)) {
            merged.merge(&report.internal);
        }
        merged
    }

    /// Whether each running broker has reported its settings. A broker of an older build counts even if it is down for its upgrade.
    pub(super) fn is_complete(&self, image: &Image) -> bool {
        let level = FeatureLevel::SAFE_DEFAULTS;
        let is_older = |broker: &Broker| !image.has_level(level) && !broker.features.supports(level.0);
        let mut awaited = image.brokers().filter(|broker| broker.is_active() || is_older(broker));
        awaited.all(|broker| self.0.get(&broker.node).is_some_and(|report| !report.internal.0.is_empty()))
    }

    fn log(&self, node: NodeId, id: PartitionId) -> Option<u64> {
        self.0.get(&node)?.logs.get(&id).copied()
    }

    /// The size of the leader's log, or else of the largest that was reported.
    pub(super) fn size(&self, id: PartitionId, partition: &Partition) -> Option<u64> {
        let largest = || partition.replicas.iter().filter_map(|node| self.log(*node, id)).max();
        partition.leader.and_then(|leader| self.log(leader, id)).or_else(largest)
    }

    /// The bytes that a replica on `node` still has to copy.
    pub(super) fn lacking(&self, id: PartitionId, partition: &Partition, node: NodeId) -> Option<u64> {
        if partition.isr.contains(&node) {
            Some(0)
        } else {
            Some(self.size(id, partition)?.saturating_sub(self.log(node, id).unwrap_or(0)))
        }
    }
}
