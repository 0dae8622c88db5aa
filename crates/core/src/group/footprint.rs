//! Estimates the memory of the parts of a group. See [`crate::state_limit`].

use std::collections::BTreeSet;
use std::sync::Arc;

use super::event::Protocol;
use super::subscription;
use crate::assignor::Assignment;

/// A classic group without members and offsets.
const CLASSIC_GROUP_BYTES: usize = 512;
/// The maps and timers that a classic group gets with its first member.
pub(super) const CLASSIC_MAPS_BYTES: usize = 3 << 10;
/// A consumer or share group without members, with its head and its committed state.
const STAGED_GROUP_BYTES: usize = 12 << 10;
/// A member with its timers and its entries in the group's indexes.
const MEMBER_BYTES: usize = 1 << 10;
/// A string in a set.
const NAME_BYTES: usize = 64;
/// A subscription of a consumer or share group's member to a topic, with its entries in the group's and the coordinator's indexes.
const SUBSCRIPTION_BYTES: usize = 448;
/// A topic of an assignment, and each of its partitions.
const ASSIGNED_TOPIC_BYTES: usize = 160;
pub(super) const ASSIGNED_PARTITION_BYTES: usize = 16;
/// A partition that a consumer group's member owns, with its entries in the group's index.
pub(super) const OWNED_PARTITION_BYTES: usize = 160;
/// The map that a group gets with its first offset.
const OFFSET_MAP_BYTES: usize = 1280;
/// The index entry that a group gets with its first offset in a topic.
pub(super) const OFFSET_TOPIC_BYTES: usize = 64;
/// A committed offset.
const OFFSET_BYTES: usize = 248;

/// An id may be stored this many times: requests and records each bring their own copy into maps and timers.
const ID_COPIES: usize = 3;

pub(super) fn classic_group(id: &str) -> usize {
    CLASSIC_GROUP_BYTES + ID_COPIES * id.len()
}

pub(super) fn staged_group(id: &str) -> usize {
    STAGED_GROUP_BYTES + ID_COPIES * id.len()
}

/// A member without its texts, subscription and assignment.
pub(super) fn member(id: &str) -> usize {
    MEMBER_BYTES + ID_COPIES * id.len()
}

/// The texts of a member, such as its client id.
pub(super) fn texts<'a>(texts: impl IntoIterator<Item = &'a Arc<str>>) -> usize {
    texts.into_iter().map(|text| text.len()).sum()
}

/// The protocols of a classic member, and the topic names that its group decodes from one of them.
fn protocols(protocols: &[Protocol], name_bytes: usize) -> usize {
    let own = |protocol: &Protocol| 2 * NAME_BYTES + protocol.name.len() + protocol.metadata.len();
    let decoded = |protocol: &Protocol| match subscription::topic_count(&protocol.metadata) {
        0 => 0,
        count => count * name_bytes + protocol.metadata.len(),
    };
    protocols.iter().map(own).sum::<usize>() + protocols.iter().map(decoded).max().unwrap_or(0)
}

/// The protocols of a member of a classic group.
pub(super) fn classic_protocols(of_member: &[Protocol]) -> usize {
    protocols(of_member, NAME_BYTES)
}

/// The protocols of a classic member that joins a consumer group.
pub(super) fn converted_protocols(of_member: &[Protocol]) -> usize {
    protocols(of_member, SUBSCRIPTION_BYTES)
}

/// The topics that a member of a consumer or share group subscribes to.
pub(super) fn subscription(topics: &BTreeSet<Arc<str>>) -> usize {
    topics.len() * SUBSCRIPTION_BYTES + texts(topics)
}

pub(super) fn assignment(assignment: &Assignment) -> usize {
    assignment
        .values()
        .map(|partitions| ASSIGNED_TOPIC_BYTES + partitions.len() * ASSIGNED_PARTITION_BYTES)
        .sum()
}

/// The partitions of one topic in the assignments of a group with this number of members.
pub(super) fn assigned_topic(partitions: usize, members: usize) -> usize {
    partitions.min(members) * ASSIGNED_TOPIC_BYTES + partitions * ASSIGNED_PARTITION_BYTES
}

pub(super) fn offset_map(group: &str) -> usize {
    OFFSET_MAP_BYTES + group.len()
}

pub(super) fn offset(topic: &str, metadata: &str) -> usize {
    OFFSET_BYTES + topic.len() + metadata.len()
}

/// The index entries of an offset in an open transaction, or the mark of a copied offset.
pub(super) fn offset_key(group: &str, topic: &str) -> usize {
    2 * OFFSET_BYTES + group.len() + topic.len()
}
