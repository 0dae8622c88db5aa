//! The persistent metadata of a single node of format 1, and its conversion to current metadata records.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::topic::collision_key;
use norn_protocol::types::{
    BrokerEpoch, LeaderEpoch, NodeId, PartitionIndex, ProducerId, TopicId, format_uuid,
};
use uuid::Uuid;

use crate::metadata::{Broker, ConfigMap, ConfigResource, FeatureLevel, Partition, Record};

/// The metadata after the last entry of a log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Metadata {
    pub(super) cluster_id: Option<String>,
    pub(super) brokers: BTreeMap<NodeId, Registration>,
    pub(super) topics: BTreeMap<TopicId, Topic>,
    /// The collision keys of the topics' names.
    names: BTreeSet<String>,
    pub(super) configs: BTreeMap<ConfigResource, ConfigMap>,
    pub(super) next_producer_id: i64,
    /// The number of commands since the snapshot that may have elected leaders. Each raised a leader epoch by at most one.
    pub(super) elections: i32,
}

/// A broker's current incarnation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Registration {
    pub epoch: i64,
    pub incarnation: Uuid,
    /// The ids of the data directories, as [`registered_id`] gives them. Includes directories that were missing
    /// while some logs were missing too.
    pub directories: Vec<Uuid>,
    /// The counters of requests that were executed. A repeated one has no effect.
    pub requests: BTreeSet<u64>,
    /// Requests with lower counters have no effect either.
    pub requests_from: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Topic {
    pub name: String,
    /// The leader epoch of each partition in the snapshot; 0 for a later one.
    pub leader_epochs: Vec<i32>,
}

/// The node that is migrated.
pub struct Node<'a> {
    pub id: NodeId,
    pub cluster_id: &'a str,
    /// The ids of its data directories that could be read.
    pub directories: &'a [Uuid],
}

impl Metadata {
    /// The cluster's id. `None` if the first startup ended before it had formed the cluster.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// Adds a topic. Returns false, and adds nothing, if the id or the name is taken.
    pub(super) fn add_topic(&mut self, id: TopicId, topic: Topic, configs: ConfigMap) -> bool {
        if self.topics.contains_key(&id) || !self.names.insert(collision_key(&topic.name)) {
            return false;
        }
        self.topics.insert(id, topic);
        self.configs.insert(ConfigResource::Topic(id), configs);
        true
    }

    pub(super) fn remove_topic(&mut self, id: TopicId) {
        if let Some(topic) = self.topics.remove(&id) {
            self.names.remove(&collision_key(&topic.name));
            self.configs.remove(&ConfigResource::Topic(id));
        }
    }

    /// Returns the records that recreate this metadata, with the node stopped. `directory_of` finds the data directory with the
    /// log of a partition.
    ///
    /// The feature level stays at the first level, since only an operator raises it.
    pub fn records(
        &self,
        node: &Node<'_>,
        directory_of: impl Fn(&str, TopicId, PartitionIndex) -> Option<Uuid>,
    ) -> Vec<Record> {
        let level = FeatureLevel::FIRST;
        let epoch = BrokerEpoch(1);
        let mut records = vec![
            Record::Cluster { cluster_id: node.cluster_id.to_owned() },
            Record::FeatureLevel { level: level.0 },
            Record::RegisterBroker(Broker {
                node: node.id,
                epoch,
                directories: node.directories.to_vec(),
                features: level.and_below(),
                fenced: true,
                ..Broker::default()
            }),
            Record::ProducerIds {
                node: node.id,
                broker_epoch: epoch,
                next: ProducerId(self.next_producer_id),
            },
        ];

        // A log that is not found may be on a disk that is not mounted. An empty one must not take its place.
        let elsewhere = self.missing_directory(node).unwrap_or_default();
        for (id, topic) in &self.topics {
            records.push(Record::Topic { id: *id, name: topic.name.as_str().into() });
            for (index, leader_epoch) in (0..).map(PartitionIndex).zip(&topic.leader_epochs) {
                let directory = directory_of(&topic.name, *id, index).unwrap_or(elsewhere);
                let mut partition =
                    Partition::create(vec![node.id], |_| false).in_directories(vec![directory]);
                partition.leader_epoch = LeaderEpoch(leader_epoch.saturating_add(self.elections));
                records.push(Record::Partition { topic: *id, index, partition });
            }
        }
        for (resource, configs) in &self.configs {
            records.extend(configs.iter().map(|(name, value)| Record::Config {
                resource: *resource,
                name: name.clone(),
                value: Some(value.clone()),
            }));
        }
        records
    }

    /// A data directory that the node had registered, and lacks now.
    fn missing_directory(&self, node: &Node<'_>) -> Option<Uuid> {
        let present: Vec<Uuid> = node.directories.iter().copied().map(registered_id).collect();
        self.brokers.get(&node.id)?.directories.iter().copied().find(|id| !present.contains(id))
    }
}

/// The id under which format 1 registered a data directory: the text of its real id, folded into 16 bytes.
pub fn registered_id(directory: Uuid) -> Uuid {
    let mut bytes = [0_u8; 16];
    for (at, byte) in format_uuid(directory).bytes().enumerate() {
        bytes[at % 16] = bytes[at % 16].rotate_left(3) ^ byte;
    }
    Uuid::from_bytes(bytes)
}
