//! The cluster at one index of the metadata WAL.
//!
//! Its maps are persistent: changing an entry copies the few tree nodes above it and shares all others with the previous image.
//! The cost of a change, and of comparing two images ([`ImageDelta`](super::ImageDelta)), thus depends on what changed alone.
//!
//! This file has the queries. Registrations, topics, settings, users, quotas and ACLs each own their state, and
//! [`apply`](super::apply) passes records to them.

use std::sync::Arc;

use norn_protocol::topic::TopicName;
use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId, PartitionIndex, ProducerId, TopicId};
use uuid::Uuid;

use super::broker::Broker;
use super::config_def::ConfigMap;
use super::configs::ConfigsImage;
use super::level::{FeatureLevel, LevelTooLow};
use super::mirrors::MirrorsImage;
use super::node_changes::{Departure, NodeChanges};
use super::partition::Partition;
use super::partition_summary::{PartitionTotals, ReplicaCount};
use super::reach::ReachImage;
use super::reassignment::MoveWait;
use super::registrations::Registrations;
use super::size::Resize;
use super::tiers::TiersImage;
use super::topics::{Topic, TopicsImage};
use super::users::Users;
use crate::acl::{Acls, Agreement, MODE_SETTING, Mode};
use crate::quota::Quotas;

/// The cluster's metadata as of one entry of the metadata log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Image {
    pub(super) applied: u64,
    pub(super) cluster_id: Option<String>,
    pub(super) feature_level: u16,
    pub(super) registrations: Registrations,
    pub(super) topics: TopicsImage,
    pub(super) tiers: TiersImage,
    pub(super) reach: ReachImage,
    pub(super) configs: ConfigsImage,
    pub(super) users: Users,
    pub(super) quotas: Quotas,
    pub(super) next_producer_id: ProducerId,
    pub(super) node_changes: Arc<NodeChanges>,
    pub(super) acls: Arc<Acls>,
    pub(super) mirrors: MirrorsImage,
    /// The size of the image, which counts towards its size limit; see [`size`](super::size).
    bytes: usize,
}

impl Image {
    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The cluster's id; `None` until the cluster is formed.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// The level of records and features that all nodes of the cluster support.
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.feature_level)
    }

    /// Returns whether the features of this level may be written and sent.
    pub fn has_level(&self, level: FeatureLevel) -> bool {
        self.feature_level() >= level
    }

    /// As [`Image::has_level`], with the error for a request of `what`.
    pub fn require_level(&self, needed: FeatureLevel, what: &'static str) -> Result<(), LevelTooLow> {
        if self.has_level(needed) {
            Ok(())
        } else {
            Err(LevelTooLow { what, needed, current: self.feature_level() })
        }
    }

    /// All registered brokers, by node.
    pub fn brokers(&self) -> impl Iterator<Item = &Broker> {
        self.registrations().filter(|node| node.is_broker())
    }

    /// The active broker with the lowest id. It runs the tasks that exist once per cluster.
    pub fn lowest_active_broker(&self) -> Option<NodeId> {
        self.brokers().find(|broker| broker.is_active()).map(|broker| broker.node)
    }

    /// The registered brokers and dedicated controllers, by node.
    pub fn registrations(&self) -> impl Iterator<Item = &Broker> {
        self.registrations.by_node().values().map(|broker| &**broker)
    }

    /// Whether the node is registered, and is no dedicated controller.
    pub fn is_broker(&self, node: NodeId) -> bool {
        self.broker(node).is_some_and(Broker::is_broker)
    }

    /// The node's registration, also that of a dedicated controller.
    pub fn broker(&self, node: NodeId) -> Option<&Broker> {
        self.registrations.by_node().get(&node).map(|broker| &**broker)
    }

    pub fn node_changes(&self) -> &NodeChanges {
        &self.node_changes
    }

    /// The stage of the node's removal, unless that is complete.
    pub fn departure(&self, node: NodeId) -> Option<Departure> {
        self.node_changes.departures.get(&node).copied().filter(|stage| *stage != Departure::Removed)
    }

    /// Whether the node is being removed, and gets no new replicas.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.departure(node).is_some()
    }

    /// Whether the node's process has to end, and may not register again.
    pub fn is_stopping(&self, node: NodeId) -> bool {
        self.departure(node) == Some(Departure::Stopping)
    }

    /// Whether the broker is drained for maintenance, and leads only where no other in-sync replica can.
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.node_changes.drained.contains(&node)
    }

    /// Whether replicas are being moved without an operator's request, to restore replication factors or racks.
    pub fn is_repairing(&self) -> bool {
        !self.node_changes.is_under_way() && self.planned_moves().next().is_some()
    }

    /// Returns the ongoing reassignments that a node removal, a balance or a repair has started, and whose target has not been
    /// changed since.
    pub(crate) fn planned_moves(&self) -> impl Iterator<Item = (PartitionId, &Partition)> {
        self.node_changes.moves.iter().filter_map(|(id, target)| Some((*id, self.moving_to(*id, target)?)))
    }

    /// Returns the partition, if it is being reassigned to this target.
    pub(crate) fn moving_to(&self, id: PartitionId, target: &[NodeId]) -> Option<&Partition> {
        let partition: &Partition = self.partition(id)?;
        let reassignment = partition.reassignment.as_ref()?;
        (reassignment.target == target).then_some(partition)
    }

    /// Whether the partition's move takes a replica off a leaving node.
    pub(crate) fn evacuates(&self, partition: &Partition) -> bool {
        partition.removing().any(|node| self.is_leaving(node))
    }

    /// How many replicas the broker has.
    pub fn replicas_on(&self, node: NodeId) -> ReplicaCount {
        self.topics.summary().replicas_on(node)
    }

    /// How many replicas the data directory has.
    pub fn replicas_in(&self, directory: Uuid) -> usize {
        self.load_of_directory(directory).all
    }

    /// How many replicas and preferred leaders the data directory has.
    pub(crate) fn load_of_directory(&self, directory: Uuid) -> ReplicaCount {
        self.topics.summary().replicas_in(directory)
    }

    /// How many topics the cluster has.
    pub fn topic_count(&self) -> usize {
        self.topics.by_id().len()
    }

    /// How many partitions the cluster has.
    pub fn partition_totals(&self) -> PartitionTotals {
        self.topics.summary().totals()
    }

    /// Returns the partitions that are being reassigned, by topic id and index.
    pub fn reassignments(&self) -> impl Iterator<Item = (&Arc<Topic>, PartitionIndex, &Arc<Partition>)> {
        self.topics.summary().moving().filter_map(|id| {
            let topic = self.topic(id.topic)?;
            Some((topic, id.index, topic.partition(id.index)?))
        })
    }

    /// Returns the condition that the partition's reassignment waits for, or `None` if there is no reassignment.
    pub fn move_wait(&self, partition: &Partition, min_insync_replicas: usize) -> Option<MoveWait> {
        let wait = partition.move_wait(min_insync_replicas)?;
        let is_down = |node: &NodeId| !self.is_eligible(partition, *node);
        match wait {
            MoveWait::Copy(_) => Some(partition.adding().find(is_down).map_or(wait, MoveWait::Broker)),
            _ => Some(wait),
        }
    }

    /// Whether the replica on `node` may lead and be in sync: its broker is active, and its data directory works.
    pub fn is_eligible(&self, partition: &Partition, node: NodeId) -> bool {
        self.broker(node).is_some_and(|broker| broker.is_active()) && self.has_directory(partition, node)
    }

    /// Whether the replica on `node` can lead for now: its broker is not fenced, though it may be shutting down, and its data
    /// directory works.
    pub fn serves(&self, partition: &Partition, node: NodeId) -> bool {
        self.is_alive(node) && self.has_directory(partition, node)
    }

    /// Whether the data directory of the replica on `node` is among those that its broker last reported as working.
    pub fn has_directory(&self, partition: &Partition, node: NodeId) -> bool {
        let directory = partition.directory_on(node);
        self.broker(node).zip(directory).is_some_and(|(broker, directory)| broker.has_directory(directory))
    }

    /// Whether the broker is registered and not fenced.
    pub fn is_alive(&self, node: NodeId) -> bool {
        self.broker(node).is_some_and(|broker| !broker.fenced)
    }

    /// Whether each replica that an AlterPartition request for this ISR adds is on a broker that is neither fenced nor shutting
    /// down. A leader should not send a request that fails this check (Kafka's `Partition.isReplicaIsrEligible`).
    pub fn are_joiners_active(&self, isr: &[(NodeId, BrokerEpoch)]) -> bool {
        let is_active = |node| self.broker(node).is_some_and(|broker| broker.is_active());
        isr.iter().all(|(node, epoch)| *epoch == super::KNOWN_MEMBER || is_active(*node))
    }

    /// All topics, by id.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.by_id().values()
    }

    /// All topics, by name.
    pub fn topics_by_name(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.sorted_by_name()
    }

    /// The topics from this name on, by name.
    pub fn topics_by_name_from(&self, name: &str) -> impl Iterator<Item = &Arc<Topic>> + use<'_> {
        self.topics.sorted_by_name_from(name)
    }

    pub fn topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.by_id().get(&id)
    }

    pub fn topic_by_name(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.by_name(name)
    }

    pub fn partition(&self, id: PartitionId) -> Option<&Arc<Partition>> {
        self.topic(id.topic)?.partition(id.index)
    }

    /// Another topic whose metrics would have the same name.
    pub fn colliding_topic(&self, name: &str) -> Option<&TopicName> {
        self.topics.colliding(name)
    }

    /// Returns the copy of the image that an isolated broker shows to its clients, in which other brokers lead these partitions.
    /// The leader epochs are unchanged, so a client that knows the real successor ignores this guess (KIP-320). No record may be
    /// applied to the copy.
    pub fn redirected(&self, leaders: impl IntoIterator<Item = (TopicId, PartitionIndex, NodeId)>) -> Image {
        let mut image = self.clone();
        for (topic, index, leader) in leaders {
            image.topics.redirect(topic, index, leader);
        }
        image
    }

    /// The dynamic settings of one broker.
    pub fn broker_configs(&self, node: NodeId) -> Option<&ConfigMap> {
        self.configs.brokers().get(&node).map(|configs| &**configs)
    }

    /// The dynamic settings that apply to all brokers by default.
    pub fn cluster_configs(&self) -> &ConfigMap {
        self.configs.cluster()
    }

    /// The own settings of a group, if it has any.
    pub fn group_configs(&self, group: &str) -> Option<&ConfigMap> {
        self.configs.groups().get(group).map(|configs| &**configs)
    }

    /// The groups that have settings, by id.
    pub fn configured_groups(&self) -> impl ExactSizeIterator<Item = &str> {
        self.configs.groups().keys().map(|group| &**group)
    }

    pub fn users(&self) -> &Users {
        &self.users
    }

    /// All ACLs. Two images share the pointer unless an ACL has changed between them.
    pub fn acls(&self) -> &Arc<Acls> {
        &self.acls
    }

    /// The mode of all authorizers, if it is set for the cluster.
    pub fn authorizer_mode(&self) -> Option<Mode> {
        self.cluster_configs().get(MODE_SETTING).map(|value| Mode::of(value))
    }

    /// The rules that follow from the authorizer settings of all brokers.
    pub fn authorizer_agreement(&self) -> &Arc<Agreement> {
        self.registrations.agreement()
    }

    /// Whether any broker requires a login or a certificate from its clients.
    pub fn has_secured_broker(&self) -> bool {
        let has_users_or_acls = self.users().count() > 0 || !self.acls().is_empty();
        self.brokers().any(|broker| match &broker.authorization {
            Some(registered) => registered.settings.is_secured,
            // Below feature level 9, brokers do not register their settings, so any sign of logins counts.
            None => has_users_or_acls || broker.endpoints.keys().any(|name| name.starts_with("SASL")),
        })
    }

    /// The client quotas.
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// The newest epoch that a registration was given.
    pub(crate) fn last_broker_epoch(&self) -> BrokerEpoch {
        self.registrations.last_epoch()
    }

    /// The first producer id that no broker has been given.
    pub fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }

    /// The approximate size in bytes of the image's snapshot, which a bound limits.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Updates the size after a part of the image has changed.
    pub(super) fn resize(&mut self, resize: Resize) {
        self.bytes = (self.bytes + resize.after).saturating_sub(resize.before);
    }

    /// Recomputes the size, and the counts of partitions and replicas.
    #[cfg(test)]
    pub(super) fn recount(&mut self) {
        use super::size;
        self.bytes = self.registrations().map(size::broker).sum::<usize>()
            + self.topics().map(|topic| size::topic(topic)).sum::<usize>()
            + self.configs.bytes()
            + self.users.bytes()
            + self.tiers.bytes()
            + self.mirrors.bytes()
            + self.acls.iter().map(|acl| acl.bytes()).sum::<usize>()
            + self.quotas.iter().map(|(entity, _)| size::quota(entity)).sum::<usize>();
        self.topics.recount();
    }

    /// Sets the index of the last applied entry.
    ///
    /// # Panics
    /// If the index does not rise: a batch is applied once.
    pub(super) fn advance(&mut self, index: u64) {
        assert!(index > self.applied, "a batch is applied once");
        self.applied = index;
    }
}
