//! Applies records to the image. Nothing is decided here: the controller decided each record against this same image, so a record
//! that contradicts the image halts the node.

use std::sync::Arc;

use norn_protocol::types::{NodeId, PartitionId};

use super::image::Image;
use super::record::{ConfigResource, Record};
use super::size::{self, Resize};
use crate::acl::Acl;
use crate::quota::{Entity, Rates};

/// The change of the image's size by a record, or the reason why the image contradicts the record.
pub(super) type Applied = Result<Resize, &'static str>;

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
        let index = self.applied;
        let resize =
            self.change(record).map_err(|reason| ApplyError { record: record.name(), index, reason })?;
        self.resize(resize);
        Ok(())
    }

    /// Passes a record to the part of the image that it changes.
    fn change(&mut self, record: &Record) -> Applied {
        match record {
            Record::Cluster { cluster_id } => {
                self.cluster_id = Some(cluster_id.clone());
                Ok(Resize::default())
            }
            Record::FeatureLevel { level } => {
                self.feature_level = *level;
                Ok(Resize::default())
            }

            Record::RegisterBroker(broker) => self.registrations.register(broker),
            Record::BrokerRegistrationChange { node, epoch, fenced } => {
                self.registrations.change(*node, *epoch, |broker| broker.fenced = *fenced)
            }
            Record::BrokerShutdown { node, epoch } => {
                self.registrations.change(*node, *epoch, |broker| broker.shutting_down = true)
            }
            Record::BrokerDirectories { node, epoch, directories } => {
                self.registrations.change(*node, *epoch, |broker| broker.directories.clone_from(directories))
            }
            Record::BrokerSettings { node, epoch, authorization, retention } => {
                self.registrations.complete(*node, *epoch, authorization, *retention)
            }
            Record::UnregisterBroker { node } => self.unregister(*node),
            Record::NodeChanges(changes) => {
                self.node_changes = Arc::new(changes.clone());
                Ok(Resize::default())
            }

            Record::Topic { id, name } => self.topics.create(*id, name),
            Record::Partition { topic, index, partition } => {
                self.topics.add_partition(*topic, *index, partition)
            }
            Record::PartitionChange { topic, index, change } => {
                self.topics.change_partition(*topic, *index, change)
            }
            Record::PartitionReplicas { topic, index, partition } => {
                self.topics.change_replicas(*topic, *index, partition)
            }
            Record::ReplicaDirectory { topic, index, node, directory } => {
                self.topics.move_replica(*topic, *index, *node, *directory)
            }
            Record::TopicPlacement { id, placement } => self.topics.set_placement(*id, placement),
            Record::RemoveTopic { id } => self.topics.remove(*id),

            Record::Tier { topic, index, tier } if self.is_only_in_store(*topic) => {
                Ok(self.tiers.set_unflushed(PartitionId::new(*topic, *index), tier.start..tier.end))
            }
            Record::Tier { topic, index, tier } => self.topics.set_tier(*topic, *index, *tier),
            Record::TierStore(store) => Ok(self.tiers.set_store(*store)),
            Record::TierOwner(owner) => Ok(self.tiers.set_owner(*owner)),
            Record::TierPurge { topic, before_ms } => Ok(self.tiers.set_purged(*topic, *before_ms)),
            Record::TierReach { node, report } => Ok(self.reach.set(*node, *report)),
            Record::DeletedTier { topic, is_purged } => Ok(self.tiers.set_deleted(*topic, *is_purged)),
            Record::Config { resource, name, value } => self.set_config(*resource, name, value.as_deref()),
            Record::GroupConfig { group, name, value } => {
                Ok(self.configs.set_for_group(group, name, value.as_deref()))
            }

            Record::Acl { acl, is_removed: false } => self.add_acl(acl),
            Record::Acl { acl, is_removed: true } => self.remove_acl(acl),
            Record::Credential { id, credential } => self.users.set_credential(id, credential),
            Record::RemoveCredential { user, mechanism } => self.users.remove_credential(user, *mechanism),
            Record::CredentialCount { created } => self.users.set_created(*created),
            Record::Mirror(record) => self.change_mirrors(record),
            Record::ClientQuota { entity, rates } => Ok(self.set_quotas(entity, *rates)),

            Record::ProducerIds { next, .. } if *next < self.next_producer_id => {
                Err("producer ids are allocated twice")
            }
            Record::ProducerIds { next, .. } => {
                self.next_producer_id = *next;
                Ok(Resize::default())
            }

            Record::RequestOutcome { .. }
            | Record::NoOp
            | Record::SnapshotHeader { .. }
            | Record::SnapshotFooter { .. } => Ok(Resize::default()),
        }
    }

    fn unregister(&mut self, node: NodeId) -> Applied {
        if self.replicas_on(node).all > 0 {
            return Err("the broker has replicas");
        }
        self.registrations.unregister(node)
    }

    fn set_config(&mut self, resource: ConfigResource, name: &str, value: Option<&str>) -> Applied {
        match resource {
            ConfigResource::Topic(id) => self.topics.set_config(id, name, value),
            ConfigResource::Broker(node) => Ok(self.configs.set_for_broker(node, name, value)),
            ConfigResource::ClusterDefault => Ok(self.configs.set_for_cluster(name, value)),
        }
    }

    fn add_acl(&mut self, acl: &Acl) -> Applied {
        if Arc::make_mut(&mut self.acls).insert(acl) {
            Ok(Resize::added(acl.bytes()))
        } else {
            Err("the ACL exists")
        }
    }

    fn remove_acl(&mut self, acl: &Acl) -> Applied {
        if Arc::make_mut(&mut self.acls).remove(acl) {
            Ok(Resize::removed(acl.bytes() + self.mirrors.release(acl)))
        } else {
            Err("there is no such ACL")
        }
    }

    fn set_quotas(&mut self, entity: &Entity, rates: Rates) -> Resize {
        let before = self.quotas.set(entity, rates);
        let size = |rates: Rates| if rates.is_empty() { 0 } else { size::quota(entity) };
        Resize { before: size(before), after: size(rates) }
    }
}
