//! The cluster at one index of the metadata WAL.
//!
//! Its maps are persistent: changing an entry copies the few tree nodes above it and shares all others with the previous image.
//! The cost of a change, and of comparing two images ([`ImageDelta`](super::ImageDelta)), thus depends on what changed alone.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use norn_protocol::topic::{collision_key, TopicName};
use norn_protocol::types::{BrokerEpoch, NodeId, PartitionIndex, ProducerId, TopicId};
use uuid::Uuid;

use super::broker::Broker;
use super::config_def::ConfigMap;
use super::level::FeatureLevel;
use super::node_changes::NodeChanges;
use super::partition::Partition;
use super::size;
use super::users::Users;
use crate::acl::Acls;
use crate::quota::Quotas;

/// A topic.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topic {
    pub name: TopicName,
    pub id: TopicId,
    /// Numbered from 0 on, without gaps.
    pub(super) partitions: OrdMap<PartitionIndex, Arc<Partition>>,
    /// The topic's own settings.
    pub configs: ConfigMap,
}

impl Topic {
    /// A topic without partitions.
    pub(super) fn new(name: TopicName, id: TopicId, configs: ConfigMap) -> Topic {
        Topic { name, id, partitions: OrdMap::new(), configs }
    }

    /// The partition of this index.
    pub fn partition(&self, index: PartitionIndex) -> Option<&Arc<Partition>> {
        self.partitions.get(&index)
    }

    /// All partitions, by index.
    pub fn partitions(&self) -> impl ExactSizeIterator<Item = (PartitionIndex, &Arc<Partition>)> {
        self.partitions.iter().map(|(index, partition)| (*index, partition))
    }

    /// The partitions from this index on, by index.
    pub fn partitions_from(
        &self,
        first: PartitionIndex,
    ) -> impl Iterator<Item = (PartitionIndex, &Arc<Partition>)> {
        self.partitions.range(first..).map(|(index, partition)| (*index, partition))
    }

    /// How many partitions there are, which is the index of the next.
    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).expect("a partition's index has 31 bits")
    }

    /// Appends partitions, numbered from the present count on.
    pub(super) fn add_partitions(&mut self, partitions: impl IntoIterator<Item = Arc<Partition>>) {
        for partition in partitions {
            self.partitions.insert(PartitionIndex(self.partition_count()), partition);
        }
    }

    /// How many replicas the first partition has. Moves can give others another number.
    pub fn replication_factor(&self) -> usize {
        self.partition(PartitionIndex(0)).map_or(0, |partition| partition.replication_factor())
    }

    /// Whether clients should not write to it.
    pub fn is_internal(&self) -> bool {
        is_internal(&self.name)
    }
}

/// Whether a topic of this name is the cluster's own (Kafka's `Topic.INTERNAL_TOPICS`).
pub fn is_internal(name: &str) -> bool {
    matches!(name, "__consumer_offsets" | "__transaction_state" | "__share_group_state")
}

/// The cluster's metadata as of one entry of the metadata log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Image {
    pub(super) applied: u64,
    pub(super) cluster_id: Option<String>,
    pub(super) feature_level: u16,
    pub(super) brokers: OrdMap<NodeId, Arc<Broker>>,
    pub(super) topics: OrdMap<TopicId, Arc<Topic>>,
    pub(super) broker_configs: OrdMap<NodeId, Arc<ConfigMap>>,
    pub(super) cluster_configs: Arc<ConfigMap>,
    pub(super) group_configs: OrdMap<Arc<str>, Arc<ConfigMap>>,
    pub(super) users: Users,
    pub(super) quotas: Quotas,
    pub(super) next_producer_id: ProducerId,
    pub(super) node_changes: Arc<NodeChanges>,
    pub(super) acls: Arc<Acls>,
    /// The newest epoch of a registration, of whatever broker.
    pub(super) last_broker_epoch: BrokerEpoch,
    /// The size of the image that its bound limits; see [`size`].
    bytes: usize,
    /// Index of `topics` by name.
    ids: OrdMap<TopicName, TopicId>,
    /// Index of `topics` whose names contain `.` or `_`, by the key that is equal for names that collide in metrics.
    collisions: OrdMap<String, TopicName>,
    /// The replicas in `topics` of each broker that has any.
    replicas: OrdMap<NodeId, ReplicaCount>,
    /// The replicas in `topics` of each data directory that has any.
    in_directories: OrdMap<Uuid, usize>,
    /// The partitions in `topics`.
    partition_totals: PartitionTotals,
    /// Index of the partitions in `topics` that move.
    moving: OrdSet<(TopicId, PartitionIndex)>,
}

/// How many partitions the cluster has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PartitionTotals {
    pub all: usize,
    pub leaderless: usize,
    /// Partitions whose leader is not the preferred one: the first replica.
    pub imbalanced: usize,
}

/// How many replicas a broker has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicaCount {
    pub all: usize,
    /// Partitions of which the broker is the preferred leader: the first replica.
    pub preferred: usize,
}

impl Image {
    /// The index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// `None` until the cluster is formed.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// The level of records and features that all nodes of the cluster support.
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel(self.feature_level)
    }

    /// All registered brokers, by node.
    pub fn brokers(&self) -> impl Iterator<Item = &Broker> {
        self.registrations().filter(|node| node.is_broker())
    }

    /// The registered brokers and dedicated controllers, by node.
    pub fn registrations(&self) -> impl Iterator<Item = &Broker> {
        self.brokers.values().map(|broker| &**broker)
    }

    /// Whether the node is registered, and is no dedicated controller.
    pub fn is_broker(&self, node: NodeId) -> bool {
        self.broker(node).is_some_and(Broker::is_broker)
    }

    /// The node's registration, also that of a dedicated controller.
    pub fn broker(&self, node: NodeId) -> Option<&Broker> {
        self.brokers.get(&node).map(|broker| &**broker)
    }

    /// How many replicas the broker has.
    pub fn replicas_on(&self, node: NodeId) -> ReplicaCount {
        self.replicas.get(&node).copied().unwrap_or_default()
    }

    /// How many replicas the data directory has.
    pub fn replicas_in(&self, directory: Uuid) -> usize {
        self.in_directories.get(&directory).copied().unwrap_or_default()
    }

    /// How many topics the cluster has.
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    /// How many partitions the cluster has.
    pub fn partition_totals(&self) -> PartitionTotals {
        self.partition_totals
    }

    /// The partitions that move, by topic id and index.
    pub fn reassignments(&self) -> impl Iterator<Item = (&Arc<Topic>, PartitionIndex, &Arc<Partition>)> {
        self.moving.iter().filter_map(|(id, index)| {
            let topic = self.topic(*id)?;
            Some((topic, *index, topic.partition(*index)?))
        })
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

    /// Whether each replica that an AlterPartition request for this ISR adds is on a broker that is neither fenced nor shutting down.
    /// A leader need not send another one (Kafka's `Partition.isReplicaIsrEligible`).
    pub fn are_joiners_active(&self, isr: &[(NodeId, BrokerEpoch)]) -> bool {
        let is_active = |node| self.broker(node).is_some_and(|broker| broker.is_active());
        isr.iter().all(|(node, epoch)| *epoch == super::KNOWN_MEMBER || is_active(*node))
    }

    /// All topics, by id.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    /// All topics, by name.
    pub fn topics_by_name(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.ids.values().filter_map(|id| self.topics.get(id))
    }

    /// The topics from this name on, by name.
    pub fn topics_by_name_from(&self, name: &str) -> impl Iterator<Item = &Arc<Topic>> {
        self.ids.range(TopicName::from(name)..).filter_map(|(_, id)| self.topics.get(id))
    }

    pub fn topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.get(&id)
    }

    pub fn topic_by_name(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(self.ids.get(name)?)
    }

    /// Another topic whose metrics would have the same name.
    pub fn colliding_topic(&self, name: &str) -> Option<&TopicName> {
        let other = has_collisions(name).then(|| self.collisions.get(&collision_key(name)))??;
        (**other != *name).then_some(other)
    }

    /// The dynamic settings of one broker.
    pub fn broker_configs(&self, node: NodeId) -> Option<&ConfigMap> {
        self.broker_configs.get(&node).map(|configs| &**configs)
    }

    /// The dynamic settings that apply to all brokers by default.
    pub fn cluster_configs(&self) -> &ConfigMap {
        &self.cluster_configs
    }

    /// The client quotas.
    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    /// The newest epoch that a registration was given.
    pub(crate) fn last_broker_epoch(&self) -> BrokerEpoch {
        self.last_broker_epoch
    }

    /// The first producer id that no broker has been given.
    pub fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }

    /// The approximate size in bytes of the image's snapshot, which a bound limits.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Updates the size after a part of the image changed from `before` to `after` bytes.
    pub(super) fn resized(&mut self, before: usize, after: usize) {
        self.bytes = (self.bytes + after).saturating_sub(before);
    }

    /// Recomputes the size, and the counts of partitions and replicas.
    #[cfg(test)]
    pub(super) fn recount(&mut self) {
        let brokers = self.brokers.values().map(|broker| size::broker(broker)).sum::<usize>();
        let topics = self.topics.values().map(|topic| size::topic(topic)).sum::<usize>();
        let of_brokers = self.broker_configs.values().map(|configs| size::configs(configs)).sum::<usize>();
        self.bytes = brokers + topics + of_brokers + size::configs(&self.cluster_configs);
        self.bytes += self.users.bytes();
        self.bytes += self.group_configs.iter().map(|(group, own)| size::group(group, own)).sum::<usize>();
        self.bytes += self.acls.iter().map(|acl| acl.bytes()).sum::<usize>();
        self.bytes += self.quotas.iter().map(|(entity, _)| size::quota(entity)).sum::<usize>();
        self.replicas = OrdMap::new();
        self.in_directories = OrdMap::new();
        self.partition_totals = PartitionTotals::default();
        self.moving = OrdSet::new();
        for topic in self.topics.clone().values() {
            self.count_replicas(topic.id, topic.partitions(), 1);
        }
    }

    /// Updates the partition totals for a partition that was added (`by` = 1) or removed (-1).
    pub(super) fn count_partition(&mut self, partition: &Partition, by: isize) {
        let add = |count: &mut usize| *count = count.saturating_add_signed(by);
        add(&mut self.partition_totals.all);
        match &partition.leader {
            None => add(&mut self.partition_totals.leaderless),
            Some(leader) if partition.replicas.first() == Some(leader) => {}
            Some(_) => add(&mut self.partition_totals.imbalanced),
        }
    }

    /// Updates the counts and the index of moves for partitions of a topic that were added (`by` = 1) or removed (-1).
    pub(super) fn count_replicas<'a>(
        &mut self,
        topic: TopicId,
        partitions: impl IntoIterator<Item = (PartitionIndex, &'a Arc<Partition>)>,
        by: isize,
    ) {
        let mut changes: BTreeMap<NodeId, (isize, isize)> = BTreeMap::new();
        let mut directories: BTreeMap<Uuid, isize> = BTreeMap::new();
        for (index, partition) in partitions {
            self.count_partition(partition, by);
            match partition.reassignment {
                Some(_) if by > 0 => _ = self.moving.insert((topic, index)),
                Some(_) => _ = self.moving.remove(&(topic, index)),
                None => {}
            }
            partition.directories.iter().for_each(|id| *directories.entry(*id).or_default() += by);
            for (place, node) in partition.replicas.iter().enumerate() {
                let (all, preferred) = changes.entry(*node).or_default();
                *all += by;
                *preferred += if place == 0 { by } else { 0 };
            }
        }
        for (node, (all, preferred)) in changes {
            let before = self.replicas_on(node);
            let after = ReplicaCount {
                all: before.all.saturating_add_signed(all),
                preferred: before.preferred.saturating_add_signed(preferred),
            };
            match after.all {
                0 => _ = self.replicas.remove(&node),
                _ => _ = self.replicas.insert(node, after),
            }
        }
        self.count_in_directories(directories);
    }

    /// Updates the replica counts of data directories by these differences.
    pub(super) fn count_in_directories(&mut self, changes: impl IntoIterator<Item = (Uuid, isize)>) {
        for (directory, by) in changes {
            match self.replicas_in(directory).saturating_add_signed(by) {
                0 => _ = self.in_directories.remove(&directory),
                after => _ = self.in_directories.insert(directory, after),
            }
        }
    }

    /// Sets the index of the last applied entry.
    ///
    /// # Panics
    /// If the index does not rise: a batch is applied once.
    pub(super) fn advance(&mut self, index: u64) {
        assert!(index > self.applied, "a batch is applied once");
        self.applied = index;
    }

    pub(super) fn insert_topic(&mut self, topic: Topic) {
        self.bytes += size::topic(&topic);
        self.count_replicas(topic.id, topic.partitions(), 1);
        self.ids.insert(topic.name.clone(), topic.id);
        if has_collisions(&topic.name) {
            self.collisions.insert(collision_key(&topic.name), topic.name.clone());
        }
        self.topics.insert(topic.id, Arc::new(topic));
    }

    /// Adds a topic whose id and name are free.
    pub(super) fn insert_new(&mut self, topic: Topic) -> Result<(), &'static str> {
        let known = self.topic(topic.id).is_some() || self.topic_by_name(&topic.name).is_some();
        if known || self.colliding_topic(&topic.name).is_some() {
            return Err("two topics of one name");
        }
        self.insert_topic(topic);
        Ok(())
    }

    pub(super) fn remove_topic(&mut self, id: TopicId) -> Option<Arc<Topic>> {
        let topic = self.topics.remove(&id)?;
        self.bytes = self.bytes.saturating_sub(size::topic(&topic));
        self.count_replicas(id, topic.partitions(), -1);
        self.ids.remove(&topic.name);
        if has_collisions(&topic.name) {
            self.collisions.remove(&collision_key(&topic.name));
        }
        Some(topic)
    }

    /// Adds partitions to a topic, if it exists.
    pub(super) fn add_partitions(&mut self, id: TopicId, partitions: Vec<Arc<Partition>>) {
        let Some(topic) = self.topic_mut(id) else { return };
        let indexes = (topic.partition_count()..).map(PartitionIndex);
        topic.add_partitions(partitions.iter().cloned());
        self.bytes += partitions.iter().map(|partition| size::partition(partition)).sum::<usize>();
        self.count_replicas(id, indexes.zip(&partitions), 1);
    }

    /// The topic, for changes that leave name and id as they are. The caller reports a change of size to [`Image::resized`], one
    /// of leader to [`Image::count_partition`], and one of replicas to [`Image::count_replicas`].
    pub(super) fn topic_mut(&mut self, id: TopicId) -> Option<&mut Topic> {
        self.topics.get_mut(&id).map(Arc::make_mut)
    }
}

fn has_collisions(name: &str) -> bool {
    name.contains(['.', '_'])
}
