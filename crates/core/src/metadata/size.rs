//! The approximate size of each part of the image in a snapshot. The bound on the image counts these sizes, and memory grows in
//! proportion.

use super::broker::Broker;
use super::config_def::ConfigMap;
use super::partition::Partition;
use super::tiers::TIER_BYTES;
use super::topics::Topic;
use crate::quota::Entity;

/// The fixed part of a topic or a broker: ids, epochs, lengths.
const ENTRY: usize = 64;
/// The fixed part of a partition: epochs, leader, lengths, and overhead in memory.
const PARTITION: usize = 64;
/// A replica: its entries among the replicas, in the ISR and among the directories. It counts as in sync always, so that a
/// change of the ISR does not change the size.
const REPLICA: usize = 26;
/// A port, and the lengths of a name and a host.
const ADDRESS: usize = 16;
/// The id of one of a broker's data directories.
const DIRECTORY: usize = 18;
/// The lengths of a setting's name and value.
const SETTING: usize = 16;

/// The bytes of the part of the image that a record has changed, before and after. The default is no change.
#[derive(Clone, Copy, Debug, Default)]
#[must_use]
pub(super) struct Resize {
    pub before: usize,
    pub after: usize,
}

impl Resize {
    pub fn added(bytes: usize) -> Resize {
        Resize { before: 0, after: bytes }
    }

    pub fn removed(bytes: usize) -> Resize {
        Resize { before: bytes, after: 0 }
    }
}

pub(super) fn topic(topic: &Topic) -> usize {
    let partitions = topic.partitions().map(|(_, partition)| self::partition(partition)).sum::<usize>();
    ENTRY
        + 2 * topic.name.len()
        + partitions
        + topic.tiers.len() * TIER_BYTES
        + configs(&topic.configs)
        + topic.copied_settings().bytes()
        + topic.origin().map_or(0, |origin| origin.bytes())
}

pub(super) fn partition(partition: &Partition) -> usize {
    partition_of(partition.replicas.len())
}

/// The size of a partition with the given number of replicas.
pub(crate) fn partition_of(replicas: usize) -> usize {
    PARTITION + REPLICA * replicas
}

/// The size of a new topic whose partitions take `partitions` bytes in all.
pub(crate) fn new_topic(name: &str, partitions: usize, configs: &[(String, String)]) -> usize {
    let configs = configs.iter().map(|(name, value)| setting(name, value)).sum::<usize>();
    ENTRY + 2 * name.len() + partitions + configs
}

pub(super) fn broker(broker: &Broker) -> usize {
    let rack = broker.rack.as_ref().map_or(0, String::len);
    let listeners =
        broker.endpoints.iter().map(|(name, endpoint)| ADDRESS + name.len() + endpoint.host.len());
    let addresses =
        broker.replication.iter().chain(&broker.rpc).map(|endpoint| ADDRESS + endpoint.host.len());
    let endpoints: usize = listeners.chain(addresses).sum();
    let authorization = broker.authorization.as_ref().map_or(0, |registered| {
        let users = registered.settings.policy.super_users.iter();
        ENTRY + users.map(|user| ADDRESS + user.as_str().len()).sum::<usize>()
    });
    ENTRY + DIRECTORY * broker.directories.len() + endpoints + rack + authorization
}

/// The size of an entity with its client quotas.
pub(crate) fn quota(entity: &Entity) -> usize {
    ENTRY + entity.parts().filter_map(|(_, name)| name).map(str::len).sum::<usize>()
}

/// The size of a group's settings. Each of their records contains the group's id.
pub(crate) fn group(group: &str, configs: &ConfigMap) -> usize {
    configs.len() * (ENTRY + group.len()) + self::configs(configs)
}

pub(super) fn configs(configs: &ConfigMap) -> usize {
    configs.iter().map(|(name, value)| setting(name, value)).sum()
}

pub(crate) fn setting(name: &str, value: &str) -> usize {
    SETTING + name.len() + value.len()
}
