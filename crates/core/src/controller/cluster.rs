//! The cluster and its brokers: bootstrap, registrations, fencing, shutdowns, data directories (Kafka's `ClusterControlManager`).

use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId, PartitionIndex, TopicId};
use uuid::Uuid;

use super::acls;
use super::bounds;
use super::draft::Draft;
use super::eligible::{elect_returned, overdue_elections, without_log};
use super::error::ControllerError;
use super::message::{Failure, Registration, Response};
use super::nodes::{NodeError, clear_settings};
use super::reach;
use super::reassignment::complete_ready;
use super::replication::{
    change, change_partitions, clear_eligible, flush_mode, lowers_min_insync_replicas, partition,
};
use super::sessions::Sessions;
use crate::acl::RegisteredAuthorization;
use crate::metadata::{Broker, ConfigResource, FlushMode, Image, Partition, Record};

impl Image {
    /// The broker's registration, if its current epoch is this one.
    pub(super) fn broker_in(&self, node: NodeId, epoch: BrokerEpoch) -> Result<&Broker, ControllerError> {
        let broker = self.broker(node).ok_or(ControllerError::UnknownBroker { node })?;
        if broker.epoch == epoch {
            Ok(broker)
        } else {
            Err(ControllerError::StaleBrokerEpoch { node, current: broker.epoch })
        }
    }
}

/// Sets the cluster's id and feature level, if they are not set yet.
pub(super) fn form(
    draft: &mut Draft<'_>,
    cluster_id: String,
    feature_level: u16,
) -> Result<Response, ControllerError> {
    if let Some(cluster_id) = draft.image().cluster_id() {
        return Ok(Response::ClusterFormed { cluster_id: cluster_id.to_owned() });
    }
    bounds::check_cluster_id(&cluster_id)?;
    let records =
        [Record::Cluster { cluster_id: cluster_id.clone() }, Record::FeatureLevel { level: feature_level }];
    draft.write(&records)?;
    Ok(Response::ClusterFormed { cluster_id })
}

/// Registers an incarnation of a broker, fenced. A retry gets the epoch of the first registration.
///
/// The previous incarnation loses its leaderships and its ISR memberships, so two incarnations never lead in the same leader
/// epoch. Replicas also leave the ELR if their data directory is gone, or if a power loss may have cost them records. The
/// registration record is written last, so that a retry completes the rest if the controller fails over in between.
pub(super) fn register(draft: &mut Draft<'_>, requested: Registration) -> Result<Response, ControllerError> {
    let image = draft.image();
    let present = image.broker(requested.node);
    if let Some(same) = present.filter(|present| present.incarnation == requested.incarnation) {
        return Ok(Response::BrokerRegistered { epoch: same.epoch });
    }

    let current = present.map(|present| present.epoch);
    let former = present.cloned();
    if current != requested.previous_epoch {
        return Err(ControllerError::StaleRegistration { node: requested.node });
    }
    bounds::check_registration(&requested)?;
    acls::check_registration(image, &requested)?;
    if image.is_stopping(requested.node) {
        return Err(NodeError::Leaving { node: requested.node }.into());
    }
    let level = image.feature_level().0;
    if !requested.features.supports(level) {
        return Err(ControllerError::UnsupportedFeatureLevel { node: requested.node, level });
    }
    let epoch = BrokerEpoch(image.last_broker_epoch().0 + 1);
    let min_insync_replicas = requested.min_insync_replicas;
    let replicas = image.replicas_on(requested.node).all;
    if !requested.is_broker() && replicas > 0 {
        return Err(ControllerError::ControllerWithReplicas { node: requested.node, replicas });
    }

    if requested.is_broker() && lowers_min_insync_replicas(image, requested.node, min_insync_replicas) {
        clear_eligible(draft, ConfigResource::ClusterDefault);
    }
    let former_authorization = former.as_ref().and_then(|former| former.authorization.as_ref());
    let settings = requested.authorization.as_deref().cloned();
    let authorization =
        settings.map(|settings| RegisteredAuthorization::new(settings, epoch, former_authorization));
    match former {
        Some(former) => end_incarnation(draft, &former, &requested),
        // Norn 0.3 left a node's settings behind when it removed the node.
        None => clear_settings(draft, requested.node),
    }

    draft.write_splitting(&Record::RegisterBroker(Broker {
        node: requested.node,
        epoch,
        incarnation: requested.incarnation,
        directories: requested.directories,
        endpoints: requested.endpoints,
        replication: requested.replication,
        rpc: requested.rpc,
        rack: requested.rack,
        features: requested.features,
        logs_max: requested.logs_max,
        min_insync_replicas,
        authorization,
        retention: requested.retention.map(|retention| *retention),
        fenced: true,
        shutting_down: false,
    }));
    Ok(Response::BrokerRegistered { epoch })
}

/// Removes a stopped incarnation from leaderships and ISRs. `successor` is the node's next registration. Replicas count as lost
/// if `successor` lacks their directory, or if a power loss may have cost them records.
fn end_incarnation(draft: &mut Draft<'_>, former: &Broker, successor: &Registration) {
    let node = former.node;
    let directories = &successor.directories;
    let lost_unsynced = successor.lost_unsynced;
    // A nil id says that the replica's directory is unknown: the replica is lost if all directories are.
    let is_any_left = former.directories.iter().any(|id| directories.contains(id));
    if !is_any_left {
        reach::forget(draft, node);
    }
    change_partitions(draft, |image, topic, _, partition| {
        let directory = partition.directory_on(node)?;
        let next = without_ineligible(
            image,
            topic.id,
            partition,
            |other| other != node && image.is_eligible(partition, other),
            |other| other != node && image.serves(partition, other),
        );
        let is_left = directories.contains(&directory) || (directory.is_nil() && is_any_left);
        let is_synced =
            lost_unsynced.is_none_or(|own| flush_mode(image, topic, node, own) == FlushMode::Sync);
        if is_left && is_synced {
            return next;
        }
        let mut next = without_log(image, topic.id, next.as_ref().unwrap_or(partition), node);
        if is_left && next.isr.contains(&node) {
            next = next.with_lost_records();
        }
        (next != *partition).then_some(next)
    });
}

/// Fences a broker, if this is still its epoch, and elects other leaders for its partitions.
pub(super) fn fence(draft: &mut Draft<'_>, node: NodeId, epoch: BrokerEpoch) {
    let present = draft.image().broker_in(node, epoch);
    if present.is_ok_and(|present| !present.fenced) {
        draft.write_splitting(&Record::BrokerRegistrationChange { node, epoch, fenced: true });
        remove_ineligible(draft);
    }
}

/// Unfences a broker at its own request. It becomes the leader of partitions without one, if it is in their ISR, or in their
/// ELR while no member of the ISR is awaited.
///
/// The unfence record is written last, so that a retry completes the elections if the controller fails over in between.
pub(super) fn unfence(
    draft: &mut Draft<'_>,
    sessions: &Sessions,
    node: NodeId,
    epoch: BrokerEpoch,
) -> Result<Response, ControllerError> {
    let present = draft.image().broker_in(node, epoch)?;
    if present.shutting_down {
        return Err(ControllerError::ShuttingDown { node });
    }
    if present.fenced {
        change_partitions(draft, |image, topic, index, partition| {
            elect_returned(image, sessions, PartitionId::new(topic.id, index), partition, node)
        });
        // The broker's registration may have lowered `min.insync.replicas`.
        complete_ready(draft);
        draft.write_splitting(&Record::BrokerRegistrationChange { node, epoch, fenced: false });
    }
    Ok(Response::Done)
}

/// Begins a controlled shutdown. The broker hands its leaderships over and leaves the ISRs that have other members. Partitions
/// that nobody else can lead stay with it until it is fenced.
fn begin_shutdown(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
) -> Result<Response, ControllerError> {
    if !draft.image().broker_in(node, epoch)?.shutting_down {
        draft.write_splitting(&Record::BrokerShutdown { node, epoch });
        remove_ineligible(draft);
    }
    Ok(Response::Done)
}

/// A step of a controlled shutdown. The last one fences the broker, which does not serve again in this incarnation.
pub(super) fn shut_down(
    draft: &mut Draft<'_>,
    node: NodeId,
    epoch: BrokerEpoch,
    is_last: bool,
) -> Result<Response, ControllerError> {
    begin_shutdown(draft, node, epoch)?;
    if is_last {
        fence(draft, node, epoch);
    }
    Ok(Response::Done)
}

/// Stores which data directories of a broker work. Replicas in all others lose their leaderships and leave ISRs that have other
/// members.
pub(super) fn set_directories(
    draft: &mut Draft<'_>,
    sessions: &Sessions,
    node: NodeId,
    epoch: BrokerEpoch,
    directories: Vec<Uuid>,
) -> Result<Response, ControllerError> {
    bounds::check_directories(&directories)?;
    if draft.image().broker_in(node, epoch)?.directories != directories {
        draft.write_splitting(&Record::BrokerDirectories { node, epoch, directories });
        remove_ineligible(draft);
        for record in overdue_elections(draft.image(), sessions) {
            draft.write_splitting(&record);
        }
    }
    Ok(Response::Done)
}

/// Stores the data directories of replicas that are not where the controller had assigned them (Kafka's
/// `AssignReplicasToDirs`).
pub(super) fn assign_directories(
    draft: &mut Draft<'_>,
    sessions: &Sessions,
    node: NodeId,
    epoch: BrokerEpoch,
    replicas: &[(TopicId, PartitionIndex, Uuid)],
) -> Result<Response, ControllerError> {
    draft.image().broker_in(node, epoch)?;
    let assign = |(topic, index, directory): &(TopicId, PartitionIndex, Uuid)| {
        let id = PartitionId::new(*topic, *index);
        assign_directory(draft, sessions, node, id, *directory).map_err(Failure::from)
    };
    Ok(Response::Items(replicas.iter().map(assign).collect()))
}

fn assign_directory(
    draft: &mut Draft<'_>,
    sessions: &Sessions,
    node: NodeId,
    id: PartitionId,
    directory: Uuid,
) -> Result<(), ControllerError> {
    let image = draft.image();
    if !image.broker(node).is_some_and(|broker| broker.directories.contains(&directory)) {
        return Err(ControllerError::UnknownDirectory { node, directory });
    }

    let before = partition(image, id)?.directory_on(node);
    let before = before.ok_or(ControllerError::NotReplica { node })?;
    if before == directory {
        return Ok(());
    }
    draft.write_splitting(&Record::ReplicaDirectory { topic: id.topic, index: id.index, node, directory });

    // The partition may have no leader because the former directory is missing.
    let image = draft.image();
    let present = partition(image, id)?;
    if !image.is_alive(node) {
        return Ok(());
    }
    if let Some(next) = elect_returned(image, sessions, id, present, node) {
        change(draft, id, next)?;
    }
    Ok(())
}

/// Removes replicas that are no longer eligible from leaderships and ISRs. The result depends only on the image, so a new
/// controller completes the work that its predecessor had started.
pub(super) fn remove_ineligible(draft: &mut Draft<'_>) {
    change_partitions(draft, |image, topic, _, partition| {
        without_ineligible(
            image,
            topic.id,
            partition,
            |node| image.is_eligible(partition, node),
            |node| image.serves(partition, node),
        )
    });
}

/// The partition without the ISR members that are not `eligible`, with a new leader if the current one is among them. `None` if
/// nothing changes. A leader that still `serves` remains if no other replica can lead.
fn without_ineligible(
    image: &Image,
    topic: TopicId,
    partition: &Partition,
    eligible: impl Fn(NodeId) -> bool,
    serves: impl Fn(NodeId) -> bool,
) -> Option<Partition> {
    let leader = partition.leader?;
    let mut leaving: Vec<NodeId> = partition.isr.iter().copied().filter(|node| !eligible(*node)).collect();
    if leaving.is_empty() {
        return None;
    }

    // The last member cannot leave the ISR. So the leader sorts last, if it still serves while it shuts down.
    leaving.sort_by_key(|node| (serves(*node), *node == leader));
    let next = leaving.into_iter().fold(partition.clone(), |next, node| next.without(node));
    let has_successor = next.isr.iter().any(|node| eligible(*node));
    if eligible(leader) || (serves(leader) && !has_successor) {
        (next.isr != partition.isr).then(|| partition.with_isr(next.isr))
    } else {
        // The image does not show whether the ELR may replace the last member. `eligible.rs` decides that.
        Some(reach::elect(image, topic, &next, |node| next.isr.contains(&node) && eligible(node)))
    }
}
