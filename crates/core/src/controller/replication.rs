//! Leaders and ISRs of partitions (Kafka's `ReplicationControlManager`).

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use norn_protocol::types::{BrokerEpoch, LeaderEpoch, NodeId, PartitionId, PartitionIndex, TopicId};

use super::draft::Draft;
use super::eligible::{elect_returned, without_log};
use super::error::ControllerError;
use super::message::{Failure, IsrChange, Response};
use super::reach;
use super::reassignment::handed_over;
use super::sessions::{OfflineLog, Sessions};
use crate::metadata::{
    ConfigLayers, ConfigMap, ConfigResource, FlushMode, Image, KNOWN_MEMBER, Partition, PartitionEpoch,
    Record, Topic, TopicConfig,
};

pub(crate) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";
pub(super) const FLUSH_MODE: &str = "flush.mode";

/// Sets the ISR that a partition's leader requests (KIP-497). The leader must know the partition's newest state, and each new
/// member must be a live replica whose broker epoch is the one that the leader knows (KIP-903).
pub(super) fn alter_partition(
    draft: &mut Draft<'_>,
    id: PartitionId,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    isr: &[(NodeId, BrokerEpoch)],
) -> Result<Response, ControllerError> {
    let image = draft.image();
    let partition = partition_in(image, id, leader_epoch)?;
    if partition.partition_epoch != partition_epoch {
        return Err(ControllerError::StalePartitionEpoch { current: partition.partition_epoch });
    }

    let members: BTreeSet<_> = isr.iter().map(|(node, _)| *node).collect();
    if let Some(next) = handed_over(image, id.topic, partition, &members) {
        return change(draft, id, next);
    }

    let led = partition.leader.is_some_and(|leader| members.contains(&leader));
    if !led || members.iter().any(|node| !partition.replicas.contains(node)) {
        return Err(ControllerError::InvalidIsr);
    }

    let joiners = isr.iter().filter(|(node, epoch)| *epoch != KNOWN_MEMBER || !partition.isr.contains(node));
    for (node, epoch) in joiners {
        if image.broker_in(*node, *epoch).is_err() || !image.is_eligible(partition, *node) {
            return Err(ControllerError::IneligibleReplica { node: *node });
        }
    }
    let next = partition.with_isr(members);
    change(draft, id, next)
}

/// Decides on each change as [`alter_partition`] does.
pub(super) fn alter_partitions(draft: &mut Draft<'_>, changes: Vec<IsrChange>) -> Response {
    let decide = |change: IsrChange| {
        let IsrChange { topic, partition, leader_epoch, partition_epoch, isr } = change;
        let id = PartitionId::new(topic, partition);
        let altered = alter_partition(draft, id, leader_epoch, partition_epoch, &isr);
        // Omit the message, since the result is stored in the metadata and no leader reads it.
        altered.map(drop).map_err(|error| Failure { message: String::new(), ..Failure::from(error) })
    };
    Response::Items(changes.into_iter().map(decide).collect())
}

/// Replaces a leader that resigns. Unless it is offline, it remains if no other replica can lead: the ISR may have shrunk since
/// it sent its request.
///
/// If the leader names `successors`, only those may be elected. Replicas that have resigned as offline are never elected.
pub(super) fn resign(
    draft: &mut Draft<'_>,
    sessions: &mut Sessions,
    id: PartitionId,
    node: NodeId,
    leader_epoch: LeaderEpoch,
    is_offline: bool,
    successors: Option<Vec<NodeId>>,
) -> Result<Response, ControllerError> {
    let image = draft.image();
    let partition = partition_in(image, id, leader_epoch)?;
    if partition.leader != Some(node) {
        return Err(ControllerError::StaleLeaderEpoch { current: partition.leader_epoch });
    }

    let is_successor = |other| {
        successors.as_ref().is_none_or(|named| named.contains(&other) && partition.isr.contains(&other))
    };
    let can_follow = |other| {
        other != node
            && is_successor(other)
            && !sessions.is_offline(other, id)
            && image.is_eligible(partition, other)
    };
    let next = reach::elect(image, id.topic, &partition.without(node), can_follow);
    if next.leader.is_none() && !is_offline && !sessions.is_offline(node, id) {
        return Err(ControllerError::NoSuccessor);
    }

    let resigned = change(draft, id, next)?;
    if is_offline {
        let log = if successors.is_some() { OfflineLog::Unopened } else { OfflineLog::Failed };
        sessions.replica_offline(draft.image(), node, id, log);
    }
    Ok(resigned)
}

/// Takes a replica whose log has lost records out of ISR and ELR. It stays if no other replica has every committed record.
pub(super) fn replica_lost(
    draft: &mut Draft<'_>,
    id: PartitionId,
    node: NodeId,
    broker_epoch: BrokerEpoch,
) -> Result<Response, ControllerError> {
    let image = draft.image();
    image.broker_in(node, broker_epoch)?;
    let partition = partition(image, id)?;
    let mut next = without_log(image, id.topic, partition, node);
    if next == **partition {
        return Ok(Response::Done);
    }
    if next.leader == Some(node) && !next.isr.contains(&node) {
        next = reach::elect(image, id.topic, &next, |other| image.is_eligible(partition, other));
    }
    change(draft, id, next)
}

/// Elects a replica whose log is open again, if its partition has no leader.
pub(super) fn replica_online(
    draft: &mut Draft<'_>,
    sessions: &mut Sessions,
    id: PartitionId,
    node: NodeId,
    broker_epoch: BrokerEpoch,
) -> Result<Response, ControllerError> {
    let image = draft.image();
    image.broker_in(node, broker_epoch)?;
    let partition = partition(image, id)?;
    sessions.replica_online(node, id);
    if !image.is_alive(node) {
        return Ok(Response::Done);
    }
    match elect_returned(image, sessions, id, partition, node) {
        Some(next) => change(draft, id, next),
        None => Ok(Response::Done),
    }
}

pub(super) fn partition(image: &Image, id: PartitionId) -> Result<&Arc<Partition>, ControllerError> {
    let topic = image.topic(id.topic).ok_or(ControllerError::UnknownTopicId { id: id.topic })?;
    topic.partition(id.index).ok_or(ControllerError::UnknownPartition { partition: id.index })
}

/// The partition, if its current leader epoch is the one that the request's sender knows.
fn partition_in(
    image: &Image,
    id: PartitionId,
    leader_epoch: LeaderEpoch,
) -> Result<&Arc<Partition>, ControllerError> {
    let partition = partition(image, id)?;
    if partition.leader_epoch == leader_epoch {
        Ok(partition)
    } else {
        Err(ControllerError::StaleLeaderEpoch { current: partition.leader_epoch })
    }
}

/// Writes the next state of a partition.
pub(super) fn change(
    draft: &mut Draft<'_>,
    id: PartitionId,
    next: Partition,
) -> Result<Response, ControllerError> {
    let image = draft.image();
    let present = partition(image, id)?;
    let record = record_of_change(id, present, next, min_insync_replicas(image, id.topic));
    draft.write(&[record])?;
    let Partition { leader_epoch, partition_epoch, .. } = **partition(draft.image(), id)?;
    Ok(Response::PartitionChanged { leader_epoch, partition_epoch })
}

/// The record that changes a partition to `next`, and completes its move if `next` is ready for that.
pub(super) fn record_of_change(
    id: PartitionId,
    present: &Partition,
    next: Partition,
    min_insync_replicas: usize,
) -> Record {
    let PartitionId { topic, index } = id;
    let next = next.complete_move(min_insync_replicas).limit_eligible(min_insync_replicas);
    if next.replicas == present.replicas && next.reassignment == present.reassignment {
        Record::PartitionChange { topic, index, change: present.change_to(next) }
    } else {
        Record::PartitionReplicas { topic, index, partition: present.succeeded_by(next) }
    }
}

/// Changes each partition for which `next` gives a new state, in batches of bounded size. One pass over all partitions.
pub(super) fn change_partitions(
    draft: &mut Draft<'_>,
    next: impl Fn(&Image, &Topic, PartitionIndex, &Partition) -> Option<Partition>,
) {
    let image = draft.image().clone();
    for topic in image.topics() {
        let min_isr = LazyCell::new(|| min_insync_replicas(&image, topic.id));
        for (index, partition) in topic.partitions() {
            if let Some(next) = next(&image, topic, index, partition) {
                let id = PartitionId::new(topic.id, index);
                draft.write_splitting(&record_of_change(id, partition, next, *min_isr));
            }
        }
    }
}

impl Image {
    /// The `min.insync.replicas` that the controller applies to the partitions of a topic.
    pub fn min_insync_replicas_of(&self, topic: TopicId) -> usize {
        min_insync_replicas(self, topic)
    }
}

/// The lowest `min.insync.replicas` that any leader of the topic may apply.
pub(super) fn min_insync_replicas(image: &Image, topic: TopicId) -> usize {
    min_insync_replicas_with(image, image.topic(topic).map_or(&super::NO_CONFIGS, |topic| &topic.configs))
}

/// As [`min_insync_replicas`], for a topic with these settings of its own.
pub(super) fn min_insync_replicas_with(image: &Image, own: &ConfigMap) -> usize {
    min_insync_replicas_in(own).unwrap_or_else(|| default_min_insync_replicas(image))
}

/// Whether a broker that registers with this value lowers the `min.insync.replicas` that may apply to topics without a value of
/// their own.
pub(super) fn lowers_min_insync_replicas(image: &Image, node: NodeId, registered: u32) -> bool {
    applied_by(image, node, registered) < default_min_insync_replicas(image)
}

fn default_min_insync_replicas(image: &Image) -> usize {
    image
        .brokers()
        .map(|broker| applied_by(image, broker.node, broker.min_insync_replicas))
        .min()
        .unwrap_or(1)
}

/// The `min.insync.replicas` that a broker applies to topics without a value. `registered` is the value in its own settings.
fn applied_by(image: &Image, node: NodeId, registered: u32) -> usize {
    let of_broker = image.broker_configs(node).and_then(min_insync_replicas_in);
    let dynamic = of_broker.or_else(|| min_insync_replicas_in(image.cluster_configs()));
    dynamic.unwrap_or(registered.max(1) as usize)
}

/// The `flush.mode` that a broker applies to the topic. `own` is what its own settings contain.
pub(super) fn flush_mode(image: &Image, topic: &Topic, node: NodeId, own: FlushMode) -> FlushMode {
    let mut file = ConfigMap::new();
    if own == FlushMode::Async {
        file.insert(FLUSH_MODE.to_owned(), "async".to_owned());
    }
    let no_settings = ConfigMap::new();
    let broker = image.broker_configs(node).unwrap_or(&no_settings);
    let layers =
        ConfigLayers { topic: &topic.configs, broker, cluster: image.cluster_configs(), file: &file };
    // Invalid settings prove no fsync.
    TopicConfig::resolve(&layers).map_or(FlushMode::Async, |config| config.flush_mode)
}

fn min_insync_replicas_in(configs: &ConfigMap) -> Option<usize> {
    configs.get(MIN_INSYNC_REPLICAS)?.parse().ok()
}

/// Clears the eligible replicas (ELR) before one of two settings changes. Under a lower `min.insync.replicas` a leader may
/// commit records with the present ISR alone, and replicas outside it lack them. After a change of `flush.mode` or of a
/// flush interval, the controller cannot know whether the replicas of a broker that has lost power were synced.
pub(super) fn clear_eligible(draft: &mut Draft<'_>, target: ConfigResource) {
    let image = draft.image().clone();
    let topics: Vec<_> = match target {
        ConfigResource::Topic(id) => image.topic(id).into_iter().collect(),
        ConfigResource::Broker(_) | ConfigResource::ClusterDefault => image.topics().collect(),
    };
    for topic in topics {
        for (index, partition) in topic.partitions().filter(|(_, known)| !known.elr.is_empty()) {
            let change = partition.change_to(Partition { elr: BTreeSet::new(), ..(**partition).clone() });
            draft.write_splitting(&Record::PartitionChange { topic: topic.id, index, change });
        }
    }
}
