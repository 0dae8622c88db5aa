//! Describes partitions from the viewpoint of one listener's clients. A listener is added node by node, and a broker without the
//! listener is invisible to its clients.

use kafka_protocol::messages::BrokerId;
use norn_core::metadata::{Image, Partition};
use norn_protocol::{ErrorCode, types::NodeId};

#[derive(Clone, Copy)]
pub(in crate::api) struct ListenerView<'a> {
    pub image: &'a Image,
    pub listener: &'a str,
}

impl ListenerView<'_> {
    /// The leader of a partition, or why clients cannot reach one.
    pub fn leader(self, partition: &Partition) -> Result<BrokerId, ErrorCode> {
        match partition.leader {
            None => Err(ErrorCode::LeaderNotAvailable),
            Some(leader) if self.has_listener(leader) => Ok(BrokerId(leader.0)),
            Some(_) => Err(ErrorCode::ListenerNotFound),
        }
    }

    /// The unavailable replicas of a partition.
    pub fn offline_replicas(self, partition: &Partition) -> Vec<BrokerId> {
        // If an electable replica on a live broker has not been elected, it has resigned because its log is offline. The ELR is
        // also passed over while the controller waits for a member of the ISR.
        let may_wait = || partition.isr.iter().any(|member| !self.image.is_alive(*member));
        let has_resigned = |node| {
            partition.leader.is_none()
                && (partition.isr.contains(&node) || (partition.elr.contains(&node) && !may_wait()))
        };
        let is_available =
            |node| self.image.serves(partition, node) && self.has_listener(node) && !has_resigned(node);
        partition.replicas.iter().filter(|node| !is_available(**node)).map(|node| BrokerId(node.0)).collect()
    }

    fn has_listener(self, node: NodeId) -> bool {
        self.image.broker(node).is_some_and(|broker| broker.endpoints.contains_key(self.listener))
    }
}
