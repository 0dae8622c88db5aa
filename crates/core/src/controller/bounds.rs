//! Size limits for the contents of the metadata image. The controller checks them when it decides a change, so applying a record
//! never fails because of its size.

use norn_protocol::types::NodeId;
use uuid::Uuid;

use super::configs::ConfigChange;
use super::error::ControllerError;
use super::message::Registration;
use crate::acl::Authorization;
use crate::group::NAME_LEN_MAX;
use crate::metadata::{
    Broker, ConfigMap, Image, size_of_group, size_of_partition, size_of_quota, size_of_setting, size_of_topic,
};
use crate::quota::Entity;

/// The longest value of a setting, as Kafka's (`ConfigurationControlManager`, which takes `Short.MAX_VALUE`).
pub const CONFIG_VALUE_BYTES_MAX: usize = 32_767;

/// The maximum size of the metadata image, in snapshot bytes: about a million partitions. Every node keeps the image in memory
/// and reads it at startup.
pub const IMAGE_BYTES_MAX: usize = 128 << 20;

/// A broker has memory for this much of the image, in snapshot bytes, per replica that it has memory for. The plan of its memory
/// gives the image an eleventh of a replica's 20 KiB, and the image takes up to six times its snapshot bytes.
const IMAGE_BYTES_PER_REPLICA: usize = 320;
/// A dedicated controller has no replicas and no clients, and so has memory for a larger image.
const DEDICATED_CONTROLLER_FACTOR: usize = 8;
/// The size of the image that any node accepts.
const IMAGE_BYTES_MIN: usize = 2 << 20;

/// The maximum number of entities with client quotas.
pub(super) const QUOTA_ENTITIES_MAX: usize = 100_000;

/// The maximum number of groups with their own settings.
const CONFIGURED_GROUPS_MAX: usize = 100_000;

/// The longest host name that there is (RFC 1035).
const HOST_BYTES_MAX: usize = 255;
/// The length limit of the other strings in a registration. It equals the limit for topic names.
const TEXT_BYTES_MAX: usize = 249;
/// The maximum number of data directories per broker.
const DIRECTORIES_MAX: usize = 1_024;
/// The maximum number of listeners per broker.
const LISTENERS_MAX: usize = 64;
/// The maximum length of a broker's `super.users`.
const SUPER_USERS_BYTES_MAX: usize = 256 << 10;

/// Checks the length of a cluster id.
pub(super) fn check_cluster_id(cluster_id: &str) -> Result<(), ControllerError> {
    check_text("the cluster id", cluster_id, TEXT_BYTES_MAX)
}

/// Checks the lengths of the texts in a registration. The number of brokers is not limited.
pub(super) fn check_registration(requested: &Registration) -> Result<(), ControllerError> {
    let endpoints = requested.endpoints.values().chain(&requested.replication).chain(&requested.rpc);
    for endpoint in endpoints {
        check_text("the advertised host", &endpoint.host, HOST_BYTES_MAX)?;
    }
    for name in requested.endpoints.keys() {
        check_text("a listener's name", name, TEXT_BYTES_MAX)?;
    }
    check_text("broker.rack", requested.rack.as_deref().unwrap_or_default(), TEXT_BYTES_MAX)?;
    if let Some(authorization) = &requested.authorization {
        check_authorization(authorization)?;
    }
    check_count("the list of listeners", requested.endpoints.len(), LISTENERS_MAX)?;
    check_directories(&requested.directories)
}

/// Checks the length of a broker's `super.users`.
pub(super) fn check_authorization(authorization: &Authorization) -> Result<(), ControllerError> {
    let users: Vec<&str> = authorization.policy.super_users.iter().map(|user| user.as_str()).collect();
    check_text("super.users", &users.join(";"), SUPER_USERS_BYTES_MAX)
}

/// Checks the number of a broker's data directories.
pub(super) fn check_directories(directories: &[Uuid]) -> Result<(), ControllerError> {
    check_count("the list of data directories", directories.len(), DIRECTORIES_MAX)
}

/// Checks that the image stays within its bound with a new topic.
pub(super) fn check_topic(
    image: &Image,
    name: &str,
    assignments: &[Vec<NodeId>],
    configs: &[(String, String)],
) -> Result<(), ControllerError> {
    for (_, value) in configs {
        check_value(value)?;
    }
    check_image(image, size_of_topic(name, partitions(assignments), configs))
}

/// Checks that the image stays within its bound with new partitions of a topic.
pub(super) fn check_partitions(image: &Image, assignments: &[Vec<NodeId>]) -> Result<(), ControllerError> {
    check_image(image, partitions(assignments))
}

/// Checks that the image stays within its bound with `added` more replicas. The nodes' memory does not count, since moving
/// replicas is the way to remove a small node.
pub(super) fn check_replicas(image: &Image, added: usize) -> Result<(), ControllerError> {
    check_size(image, size_of_partition(added) - size_of_partition(0))
}

/// Checks changes of the settings in `present`: the length of each value, and the size of the image.
pub(super) fn check_configs(
    image: &Image,
    present: &ConfigMap,
    changes: &[ConfigChange],
) -> Result<(), ControllerError> {
    for value in changes.iter().filter_map(|change| change.value.as_ref()) {
        check_value(value)?;
    }
    let mut more = 0;
    let mut less = 0_usize;
    for ConfigChange { name, value } in changes {
        less += present.get(name).map_or(0, |value| size_of_setting(name, value));
        more += value.as_ref().map_or(0, |value| size_of_setting(name, value));
    }
    check_image(image, usize::saturating_sub(more, less))
}

/// Checks that one more entity may have client quotas.
pub(super) fn check_new_quota(image: &Image, entity: &Entity) -> Result<(), ControllerError> {
    if image.quotas().len() < QUOTA_ENTITIES_MAX {
        check_image(image, size_of_quota(entity))
    } else {
        Err(ControllerError::TooManyQuotas)
    }
}

/// Checks that a group may have the settings `after` in place of `before`.
pub(super) fn check_group(
    image: &Image,
    group: &str,
    before: &ConfigMap,
    after: &ConfigMap,
) -> Result<(), ControllerError> {
    check_text("the group id", group, NAME_LEN_MAX)?;
    for value in after.values() {
        check_value(value)?;
    }
    let groups = image.configured_groups().len() + usize::from(before.is_empty() && !after.is_empty());
    check_count("the list of groups with settings", groups, CONFIGURED_GROUPS_MAX)?;
    check_image(image, size_of_group(group, after).saturating_sub(size_of_group(group, before)))
}

/// Checks that the image stays within its bound with `added` more bytes. A change that makes the image smaller is always allowed.
pub(super) fn check_image(image: &Image, added: usize) -> Result<(), ControllerError> {
    check_size(image, added)?;
    let bytes = image.bytes();
    let smallest =
        image.registrations().filter_map(|broker| Some((image_bytes_max(broker)?, broker.node))).min();
    match smallest {
        Some((max, node)) if added > 0 && bytes + added > max => {
            Err(ControllerError::ImageExceedsMemory { bytes, added, node, max })
        }
        _ => Ok(()),
    }
}

/// The largest image for which a node has memory. `None` if its memory is unknown.
fn image_bytes_max(broker: &Broker) -> Option<usize> {
    let factor = if broker.is_broker() { 1 } else { DEDICATED_CONTROLLER_FACTOR };
    let bytes = broker.logs_max? as usize * IMAGE_BYTES_PER_REPLICA * factor;
    Some(bytes.max(IMAGE_BYTES_MIN))
}

fn check_size(image: &Image, added: usize) -> Result<(), ControllerError> {
    if added > 0 && image.bytes().saturating_add(added) > IMAGE_BYTES_MAX {
        Err(ControllerError::ImageFull { bytes: image.bytes(), added })
    } else {
        Ok(())
    }
}

fn check_value(value: &str) -> Result<(), ControllerError> {
    if value.len() > CONFIG_VALUE_BYTES_MAX { Err(ControllerError::ConfigValueTooLong) } else { Ok(()) }
}

fn check_text(what: &'static str, text: &str, max: usize) -> Result<(), ControllerError> {
    check_count(what, text.len(), max)
}

fn check_count(what: &'static str, count: usize, max: usize) -> Result<(), ControllerError> {
    if count > max { Err(ControllerError::TooLong { what, bytes: count, max }) } else { Ok(()) }
}

fn partitions(assignments: &[Vec<NodeId>]) -> usize {
    assignments.iter().map(|replicas| size_of_partition(replicas.len())).sum()
}
