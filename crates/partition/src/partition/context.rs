//! The data that all components of a partition read: its identity, its settings, and the services of the node.

use std::sync::Arc;

use norn_core::{metadata::TopicConfig, replica::Replica};
use norn_log::LogId;
use norn_node::{
    controller::Controller,
    metrics::Metrics,
    observation::{DerivedObservation, Observation, ReplicaObservation},
    status::SharedStatus,
};
use norn_protocol::types::NodeId;
use tokio::sync::Notify;

use super::{cleanup::cleaner_inbox::CleanerInbox, settings::ReplicaLimits};
use crate::{data_dirs::FreeSpace, replication::Links};

/// A partition's identity and settings, and the services of its node. Only `config` ever changes.
pub(super) struct PartitionContext {
    pub id: LogId,
    pub node: NodeId,
    /// The partitions of a topic share their settings.
    pub config: Arc<TopicConfig>,
    pub limits: ReplicaLimits,
    /// Whether the topic was mirrored when the log was opened. No topic becomes mirrored later, so other topics need not check
    /// the image.
    pub was_mirrored: bool,
    pub controller: Controller,
    pub shared_status: Arc<SharedStatus>,
    pub metrics: Arc<Metrics>,
    pub free_space: FreeSpace,
    /// Connections to other replicas.
    pub links: Links,
    pub cleaner: CleanerInbox,
    /// Wakes the task that asks coordinators about transactions whose marker may be lost.
    pub suspected: Arc<Notify>,
}

impl PartitionContext {
    /// Whether the topic is read-only for clients, until its promotion.
    pub fn is_mirrored(&self) -> bool {
        self.was_mirrored
            && self.controller.image().topic(self.id.topic_id).is_none_or(|topic| topic.mirrored().is_some())
    }

    /// Whether the topic is mirrored and has not halted.
    pub fn is_copied(&self) -> bool {
        let image = self.controller.image();
        image
            .topic(self.id.topic_id)
            .and_then(|topic| topic.mirrored())
            .is_some_and(|origin| origin.is_copying())
    }

    /// Reports an observation to the simulator's checks.
    pub fn observe(&self, observation: impl FnOnce() -> ReplicaObservation) {
        norn_env::observe!(Observation::Replica(self.id.clone(), observation()));
    }

    pub fn observe_derived(&self, observation: impl FnOnce() -> DerivedObservation) {
        norn_env::observe!(Observation::Derived(self.id.clone(), observation()));
    }

    /// The nodes of the partition's replicas, except this one.
    pub fn other_replicas<'a>(&self, replica: &'a Replica) -> impl Iterator<Item = NodeId> + use<'a> {
        let own = self.node;
        let replicas = replica.partition().into_iter().flat_map(|partition| &partition.replicas);
        replicas.copied().filter(move |node| *node != own)
    }
}
