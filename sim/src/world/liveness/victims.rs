//! Selects the faulty nodes, and decides which partitions can do without them.

use std::collections::BTreeSet;

use norn_core::metadata::{Image, Partition, Topic};
use norn_protocol::types::NodeId;

use crate::faults::DiskVerb;
use crate::tape::{LastingFault, Liveness};
use crate::world::BrokerHost;

/// A replica that is slow or cannot read leaves the ISR only if this many others remain.
const REPLICAS_BESIDE_SLOW_MIN: usize = 2;

/// The members of the cluster, divided by the fault.
pub struct Victims {
    fault: LastingFault,
    /// Never empty. The onset waits for the first.
    pub faulty: Vec<BrokerHost>,
    pub healthy: Vec<BrokerHost>,
}

impl Victims {
    /// Takes nodes in turn while a majority of the voters and enough brokers remain. `None` if the cluster can lose no node.
    pub fn select(spec: &Liveness, nodes: &[BrokerHost], voters: &BTreeSet<NodeId>) -> Option<Self> {
        let first = match spec.broker {
            Some(broker) => broker % nodes.len(),
            None => nodes.iter().position(BrokerHost::is_controller)?,
        };
        let broker_count = nodes.iter().filter(|host| host.is_broker()).count();
        // The topics of the phase have up to three replicas, and may lose one.
        let brokers_min = if broker_count > 2 { 2 } else { 1 };

        let mut victims = Self { fault: spec.fault, faulty: vec![], healthy: nodes.to_vec() };
        for host in nodes.iter().cycle().skip(first).take(nodes.len()) {
            let others = victims.healthy.iter().filter(|other| other.key != host.key);
            let voters_left = others.clone().filter(|other| voters.contains(&other.node())).count();
            let brokers_left = others.filter(|other| other.is_broker()).count();
            let is_dispensable = match spec.fault {
                LastingFault::StoreStall | LastingFault::StoreError => host.is_broker(),
                LastingFault::DroppedConnection => victims.faulty.is_empty(),
                _ => 2 * voters_left > voters.len() && brokers_left >= brokers_min,
            };
            if is_dispensable && victims.faulty.len() < spec.nodes_max {
                victims.healthy.retain(|other| other.key != host.key);
                victims.faulty.push(host.clone());
            }
        }
        if victims.faulty.is_empty() {
            return None;
        }
        Some(victims)
    }

    pub fn first(&self) -> &BrokerHost {
        &self.faulty[0]
    }

    /// The brokers whose replicas the fault may take.
    pub fn lost_brokers(&self) -> Vec<NodeId> {
        if self.fault.keeps_nodes() {
            return vec![];
        }
        self.faulty.iter().filter(|host| host.is_broker()).map(BrokerHost::node).collect()
    }

    /// Whether enough healthy replicas are in sync for the partition to go on.
    pub fn spares(&self, image: &Image, topic: &Topic, partition: &Partition) -> bool {
        let lost = self.lost_brokers();
        let healthy = partition.isr.iter().filter(|node| !lost.contains(node)).count();
        let mut needed = image.min_insync_replicas_of(topic.id).clamp(1, partition.replicas.len());
        let has_lost_replica = partition.replicas.iter().any(|node| lost.contains(node));
        let still_writes = matches!(
            self.fault,
            LastingFault::DiskSlow { .. } | LastingFault::DiskError { op: Some(DiskVerb::Read), .. }
        );
        if has_lost_replica && still_writes {
            needed = needed.max(REPLICAS_BESIDE_SLOW_MIN);
        }
        partition.leader.is_some() && partition.reassignment.is_none() && healthy >= needed
    }
}
