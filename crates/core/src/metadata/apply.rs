//! Applies records to the image. Nothing is decided here: the controller decided each record against this very image, so a
//! record that contradicts the image halts the node.

use std::sync::Arc;

use norn_protocol::types::{BrokerEpoch, NodeId, PartitionIndex, TopicId};
use uuid::Uuid;

use super::broker::Broker;
use super::config_def::ConfigMap;
use super::image::{Image, Topic};
use super::partition::{Partition, PartitionChange};
use super::record::{ConfigResource, Record};
use super::size;
use crate::quota::{Entity, Rates};

/// A record that the image contradicts.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{record} at metadata index {index} contradicts the image: {reason}")]
pub struct ApplyError {
    pub record: &'static str,
    pub index: u64,
    pub reason: &'static str,
}

impl Image {
    /// Applies a record. Records about snapshots and requests do not change the image.
    pub(crate) fn apply_record(&mut self, record: &Record) -> Result<(), ApplyError> {
        let applied = match record {
            Record::Cluster { cluster_id } => {
                self.cluster_id = Some(cluster_id.clone());
                Ok(())
            }
            Record::FeatureLevel { level } => {
                self.feature_level = *level;
                Ok(())
            }
            Record::RegisterBroker(broker) => self.register(broker),
            Record::BrokerRegistrationChange { node, epoch, fenced } => {
                self.change_registration(*node, *epoch, |broker| broker.fenced = *fenced)
            }
            Record::BrokerShutdown { node, epoch } => {
                self.change_registration(*node, *epoch, |broker| broker.shutting_down = true)
            }
            Record::BrokerDirectories { node, epoch, directories } => {
                self.change_registration(*node, *epoch, |broker| broker.directories.clone_from(directories))
            }
            Record::UnregisterBroker { node } => self.unregister(*node),
            Record::NodeChanges(changes) => {
                self.node_changes = Arc::new(changes.clone());
                Ok(())
            }
            Record::Acl { acl, is_removed: false } => self.add_acl(acl),
            Record::Acl { acl, is_removed: true } => self.remove_acl(acl),
            Record::Topic { id, name } => self.insert_new(Topic::new(name.clone(), *id, ConfigMap::new())),
            Record::Partition { topic, index, partition } => self.add_partition(*topic, *index, partition),
            Record::PartitionChange { topic, index, change } => self.change_partition(*topic, *index, change),
            Record::PartitionReplicas { topic, index, partition } => {
                self.change_replicas(*topic, *index, partition)
            }
            Record::ReplicaDirectory { topic, index, node, directory } => {
                self.move_replica(*topic, *index, *node, *directory)
            }
            Record::RemoveTopic { id } => self.remove_topic(*id).map(drop).ok_or("there is no such topic"),
            Record::Config { resource, name, value } => self.set_config(*resource, name, value.as_deref()),
            Record::GroupConfig { group, name, value } => {
                self.set_group_config(group, name, value.as_deref())
            }
            Record::Credential { id, credential } => self.set_credential(id, credential),
            Record::RemoveCredential { user, mechanism } => self.remove_credential(user, *mechanism),
            Record::CredentialCount { created } => self.count_credentials(*created),
            Record::ClientQuota { entity, rates } => self.set_quotas(entity, *rates),
            Record::ProducerIds { next, .. } if *next < self.next_producer_id => {
                Err("producer ids are given out twice")
            }
            Record::ProducerIds { next, .. } => {
                self.next_producer_id = *next;
                Ok(())
            }
            Record::RequestOutcome { .. }
            | Record::NoOp
            | Record::SnapshotHeader { .. }
            | Record::SnapshotFooter { .. } => Ok(()),
        };
        applied.map_err(|reason| ApplyError { record: record.name(), index: self.applied, reason })
    }

    fn register(&mut self, broker: &Broker) -> Result<(), &'static str> {
        if broker.epoch <= self.broker(broker.node).map_or(BrokerEpoch(0), |known| known.epoch) {
            return Err("the broker's epoch does not rise");
        }
        self.last_broker_epoch = self.last_broker_epoch.max(broker.epoch);
        let after = size::broker(broker);
        let before = self.brokers.insert(broker.node, Arc::new(broker.clone()));
        self.resized(before.map_or(0, |before| size::broker(&before)), after);
        Ok(())
    }

    fn change_registration(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
        change: impl FnOnce(&mut Broker),
    ) -> Result<(), &'static str> {
        let broker = self.brokers.get_mut(&node).filter(|broker| broker.epoch == epoch);
        let broker = Arc::make_mut(broker.ok_or("the broker is not registered in this epoch")?);
        let before = size::broker(broker);
        change(broker);
        let after = size::broker(broker);
        self.resized(before, after);
        Ok(())
    }

    fn add_partition(
        &mut self,
        topic: TopicId,
        index: PartitionIndex,
        partition: &Partition,
    ) -> Result<(), &'static str> {
        let count = self.topic(topic).ok_or("there is no such topic")?.partition_count();
        if index.0 != count {
            return Err("it is not the topic's next partition");
        }
        self.add_partitions(topic, vec![Arc::new(partition.clone())]);
        Ok(())
    }

    fn change_partition(
        &mut self,
        topic: TopicId,
        index: PartitionIndex,
        change: &PartitionChange,
    ) -> Result<(), &'static str> {
        let partition = self.topic_mut(topic).and_then(|topic| topic.partitions.get_mut(&index));
        let partition = partition.ok_or("there is no such partition")?;
        if change.partition_epoch <= partition.partition_epoch {
            return Err("the partition epoch does not rise");
        }
        let after = Arc::new(partition.changed(change));
        let before = std::mem::replace(partition, after.clone());
        self.count_partition(&before, -1);
        self.count_partition(&after, 1);
        Ok(())
    }

    fn change_replicas(
        &mut self,
        topic: TopicId,
        index: PartitionIndex,
        next: &Partition,
    ) -> Result<(), &'static str> {
        let partition = self.topic_mut(topic).and_then(|topic| topic.partitions.get_mut(&index));
        let partition = partition.ok_or("there is no such partition")?;
        if next.partition_epoch <= partition.partition_epoch {
            return Err("the partition epoch does not rise");
        }
        let after = Arc::new(next.clone());
        let before = std::mem::replace(partition, after.clone());
        self.resized(size::partition(&before), size::partition(&after));
        self.count_replicas(topic, [(index, &before)], -1);
        self.count_replicas(topic, [(index, &after)], 1);
        Ok(())
    }

    fn move_replica(
        &mut self,
        topic: TopicId,
        index: PartitionIndex,
        node: NodeId,
        directory: Uuid,
    ) -> Result<(), &'static str> {
        let partition = self.topic_mut(topic).and_then(|topic| topic.partitions.get_mut(&index));
        let partition = partition.ok_or("there is no such partition")?;
        let before = partition.directory_on(node);
        *partition = Arc::new(partition.moved_to(node, directory).ok_or("there is no such replica")?);
        self.count_in_directories(before.map(|before| (before, -1)).into_iter().chain([(directory, 1)]));
        Ok(())
    }

    fn set_quotas(&mut self, entity: &Entity, rates: Rates) -> Result<(), &'static str> {
        let before = self.quotas.set(entity, rates);
        let size = |rates: Rates| if rates.is_empty() { 0 } else { size::quota(entity) };
        self.resized(size(before), size(rates));
        Ok(())
    }

    fn set_config(
        &mut self,
        resource: ConfigResource,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), &'static str> {
        let configs = match resource {
            ConfigResource::Topic(id) => {
                &mut self.topic_mut(id).ok_or("a setting of a topic that does not exist")?.configs
            }
            ConfigResource::Broker(node) => Arc::make_mut(self.broker_configs.entry(node).or_default()),
            ConfigResource::ClusterDefault => Arc::make_mut(&mut self.cluster_configs),
        };
        let before = match value {
            Some(value) => configs.insert(name.to_owned(), value.to_owned()),
            None => configs.remove(name),
        };
        if let (ConfigResource::Broker(node), true) = (resource, configs.is_empty()) {
            self.broker_configs.remove(&node);
        }
        let size = |value: Option<&str>| value.map_or(0, |value| size::setting(name, value));
        self.resized(size(before.as_deref()), size(value));
        Ok(())
    }
}
