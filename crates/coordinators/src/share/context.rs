//! The broker services that share-partition tasks use.

use std::sync::Arc;

use norn_core::{metadata::GroupDefaults, share_state::ShareKey};
use norn_node::{
    budgets::Budgets,
    controller::Controller,
    metrics::Metrics,
    observation::{Observation, ShareObservation},
    status::SharedStatus,
};
use norn_partition::{
    partition::{Partition, View},
    remote::{RemoteCache, RemoteLog},
};
use norn_protocol::types::LeaderEpoch;

/// The services that the tasks of all share-partitions use.
pub(super) struct ShareContext {
    pub controller: Controller,
    pub shared_status: Arc<SharedStatus>,
    pub defaults: GroupDefaults,
    pub budgets: Budgets,
    pub remote: Arc<RemoteCache>,
    pub metrics: Arc<Metrics>,
}

/// One share-partition that this broker leads, in one leader epoch. Its task shares this with the reads and writes that it
/// starts.
pub(super) struct Led {
    pub context: Arc<ShareContext>,
    pub key: ShareKey,
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
}

impl Led {
    /// The share-partition's name for messages. The group's id is a user's text, and may be long.
    pub fn name(&self) -> String {
        let group: String = self.key.group.chars().take(100).collect();
        format!("{}-{} of {group:?}", self.partition.topic(), self.key.partition)
    }

    pub fn remote<'a>(&'a self, view: &'a View) -> RemoteLog<'a> {
        RemoteLog { cache: &self.context.remote, partition: &self.partition, view }
    }

    /// Returns an id that distinguishes tasks in simulator observations. One task may still be finishing after the next has
    /// started, even in the same epoch.
    pub fn task(&self) -> usize {
        std::ptr::from_ref(self) as usize
    }

    pub fn observe(&self, observation: ShareObservation) {
        let ShareKey { group, topic_id, partition } = &self.key;
        norn_env::observe!(Observation::Share(group.clone(), *topic_id, partition.0, observation));
    }
}
