//! The preconditions and postconditions of applying a record to the image.

use std::collections::BTreeSet;

use norn_protocol::types::{NodeId, PartitionId, TopicId};
use uuid::Uuid;

use crate::metadata::{
    Broker, ConfigResource, Image, Known, MirrorRecord, MirrorStage, Partition, Record, State,
};

const SCANNED_PARTITIONS_MAX: i32 = 64;

/// Checks a record that `image` has not applied yet.
pub fn check_cause(image: &Image, record: &Record) {
    assert_ne!(shows_change(image, record), Some(true), "a record changes the image: {record:?}");
    match record {
        Record::RegisterBroker(broker) => {
            assert!(
                broker.epoch > image.last_broker_epoch(),
                "broker epochs must never be reused: {broker:?}"
            );
            assert!(
                !image.is_stopping(broker.node),
                "a node that has stopped for its removal must not register again"
            );
        }
        Record::UnregisterBroker { node } => assert!(
            image.broker_configs(*node).is_none() && image.reach_report(*node).is_none(),
            "an unregistered node must not keep settings or a remote storage report"
        ),
        Record::TierReach { node, report: Some(report) } => assert!(
            image.broker_in(*node, report.broker_epoch).is_ok()
                && image.tier_store().is_some_and(|store| store.id == report.store),
            "a remote storage report must name the current broker epoch and object store: {record:?}"
        ),
        Record::Credential { id, .. } => assert!(
            image.users().id(&id.user, id.mechanism).is_some() || id.serial == image.users().created() + 1,
            "credentials are numbered in the order of their creation: {id:?}"
        ),
        Record::Partition { topic, partition, .. } => check_new_partition(image, *topic, partition),
        Record::Mirror(MirrorRecord::Topic { id, origin: Some(next) }) => {
            let Some(former) = image.topic(*id).and_then(|topic| topic.origin()) else { return };
            let is_promotion = matches!(next.stage, MirrorStage::Promoted { .. });
            assert!(
                former.is_copying() || (former.halt().is_some() && is_promotion),
                "a mirrored topic must not return to an earlier stage: {former:?} to {next:?}"
            );
            assert!(
                next.may_lack_tombstones || !former.may_lack_tombstones,
                "the may_lack_tombstones flag must never be cleared"
            );
        }
        _ => {}
    }
}

fn check_new_partition(image: &Image, topic: TopicId, partition: &Partition) {
    let is_active = |node: &NodeId| image.broker(*node).is_some_and(Broker::is_active);
    let active: Vec<NodeId> = partition.replicas.iter().copied().filter(is_active).collect();
    let leader = active.iter().copied().min_by_key(|node| image.is_drained(*node));
    assert_eq!(
        partition.leader, leader,
        "the first active replica leads a new partition, unless it is drained"
    );
    assert_eq!(
        partition.isr,
        active.into_iter().collect::<BTreeSet<_>>(),
        "the ISR of a new partition must consist of its active replicas"
    );

    for (node, directory) in partition.replicas.iter().zip(&partition.directories) {
        check_new_replica(image, partition, *node);
        check_spread(image, topic, *node, *directory, partition.replicas.first() == Some(node));
    }
}

/// Checks the data directory of a new partition's replica, unless the topic is too large to scan for each record.
fn check_spread(image: &Image, topic: TopicId, node: NodeId, directory: Uuid, is_preferred: bool) {
    let Some(topic) = image.topic(topic) else { return };
    if topic.partition_count() > SCANNED_PARTITIONS_MAX || !are_directories_distinct(image) {
        return;
    }
    let count_in = |directory: Uuid| {
        let held =
            topic.partitions().filter(|(_, partition)| partition.directory_on(node) == Some(directory));
        held.filter(|(_, partition)| !is_preferred || partition.replicas.first() == Some(&node)).count()
    };
    let chosen = count_in(directory);
    let mut others = image.broker(node).into_iter().flat_map(|broker| &broker.directories);
    assert!(
        others.all(|other| count_in(*other) >= chosen),
        "a new replica goes to the data directory of node {node} with the fewest replicas of its topic: {}",
        topic.name
    );
}

fn are_directories_distinct(image: &Image) -> bool {
    let mut seen = BTreeSet::from([Uuid::nil()]);
    image.registrations().flat_map(|broker| &broker.directories).all(|id| seen.insert(*id))
}

fn check_new_replica(image: &Image, partition: &Partition, node: NodeId) {
    assert!(
        image.is_broker(node) && !image.is_leaving(node) && image.has_directory(partition, node),
        "a new replica must be in a working directory of a broker that is not being removed: node {node} \
         of {partition:?}"
    );
}

/// Checks the replicas and the move of a partition that one record changes.
pub fn check_replicas(image: &Image, topic: TopicId, former: &Partition, next: &Partition) {
    assert!(
        next.replicas.starts_with(next.target()),
        "the replica list must begin with the reassignment's target replicas: {next:?}"
    );
    for node in &next.replicas {
        match former.directory_on(*node) {
            None => check_new_replica(image, next, *node),
            kept => assert_eq!(next.directory_on(*node), kept, "a replica keeps its data directory"),
        }
    }
    if next.reassignment.is_some() {
        assert_eq!(next.original(), former.original(), "a reassignment must keep its original replica list");
        let mut needed = former.original().iter().chain(&former.isr).chain(&former.elr);
        assert!(
            needed.all(|node| next.replicas.contains(node)),
            "an original, ISR or ELR replica may be removed only when the reassignment ends: {former:?} \
             to {next:?}"
        );
    }

    if next.isr != former.isr || next.reassignment != former.reassignment {
        let min_isr = image.min_insync_replicas_of(topic);
        assert!(
            next.elr.is_empty() || next.isr.len() < min_isr.min(next.replication_factor()),
            "the ELR must be empty while the ISR has at least min.insync.replicas members: {next:?}"
        );
        assert!(
            next.reassignment.is_none() || next.move_wait(min_isr).is_some(),
            "a reassignment must complete in the same change that makes it ready: {next:?}"
        );
    }
}

/// Checks a record that `state` has just applied.
pub fn check_effect(state: &State, record: &Record) {
    assert_ne!(shows(state, record), Some(false), "the metadata show what a record states: {record:?}");
}

/// Whether the image agrees with the record. `None` unless records of its kind must change something.
fn shows_change(image: &Image, record: &Record) -> Option<bool> {
    Some(match record {
        Record::RegisterBroker(broker) => image.broker(broker.node) == Some(broker),
        Record::BrokerRegistrationChange { node, fenced, .. } => image.broker(*node)?.fenced == *fenced,
        Record::BrokerShutdown { node, .. } => image.broker(*node)?.shutting_down,
        Record::BrokerDirectories { node, directories, .. } => {
            image.broker(*node)?.directories == *directories
        }
        Record::BrokerSettings { node, authorization, retention, .. } => {
            let broker = image.broker(*node)?;
            broker.authorization.as_ref() == Some(authorization) && broker.retention == Some(*retention)
        }
        Record::NodeChanges(changes) => image.node_changes() == changes,
        Record::Acl { acl, is_removed } => image.acls().contains(acl) != *is_removed,
        Record::Topic { id, name } => image.topic_by_name(name).is_some_and(|topic| topic.id == *id),
        Record::TopicPlacement { id, placement } => {
            image.topic(*id)?.wanted_placement().is_some_and(|stored| **stored == *placement)
        }
        Record::ReplicaDirectory { topic, index, node, directory } => {
            image.partition(PartitionId::new(*topic, *index))?.directory_on(*node) == Some(*directory)
        }
        Record::Config { resource, name, value } => {
            let configs = match resource {
                ConfigResource::Topic(id) => image.topic(*id).map(|topic| &topic.configs),
                ConfigResource::Broker(node) => image.broker_configs(*node),
                ConfigResource::ClusterDefault => Some(image.cluster_configs()),
            };
            configs.and_then(|configs| configs.get(name)) == value.as_ref()
        }
        Record::GroupConfig { group, name, value } => {
            image.group_configs(group).and_then(|configs| configs.get(name)) == value.as_ref()
        }
        Record::ClientQuota { entity, rates } => image.quotas().get(entity) == *rates,
        Record::ProducerIds { next, .. } => image.next_producer_id() == *next,
        Record::TierPurge { topic, before_ms } => image.tier_purged_ms(*topic) == *before_ms,
        Record::TierReach { node, report } => image.reach_report(*node) == *report,
        Record::Mirror(MirrorRecord::Exclusions { mirror, exclusions }) => {
            image.mirror_exclusions(mirror) == *exclusions
        }
        _ => return None,
    })
}

/// Whether the state agrees with the record. `None` for kinds that the checks of requests cover.
fn shows(state: &State, record: &Record) -> Option<bool> {
    let image = state.image();
    Some(match record {
        Record::Tier { topic, index, tier } => image.topic(*topic)?.tier(*index) == Some(*tier),
        Record::TierStore(store) => image.tier_store() == Some(*store),
        Record::TierOwner(owner) => image.tier_owner() == *owner,
        Record::DeletedTier { topic, is_purged } => image.is_deleted_tier(*topic) != *is_purged,
        Record::Credential { id, credential } => {
            let users = image.users();
            users.credential(&id.user, id.mechanism) == Some(credential) && users.created() >= id.serial
        }
        Record::Mirror(MirrorRecord::Topic { id, origin }) => image.topic(*id)?.origin() == origin.as_ref(),
        Record::Mirror(MirrorRecord::Settings { id, copied }) => {
            image.topic(*id)?.copied_settings() == copied
        }
        Record::Mirror(MirrorRecord::Acl { acl, mirror }) => image.mirror_of_acl(acl) == mirror.as_deref(),
        Record::Mirror(MirrorRecord::Note { mirror, kind, subject, is_removed }) => {
            image.mirror_has_note(mirror, *kind, subject) != *is_removed
        }
        Record::RequestOutcome { request, lowest_unanswered, response } => {
            let lowest = request.counter.min(*lowest_unanswered);
            state.window(request.node, request.broker_epoch).is_some_and(|window| {
                window.known(request.counter) == Known::Outcome(response.clone())
                    && window.kept_from(0) == window.kept_from(lowest)
                    && lowest.checked_sub(1).is_none_or(|answered| window.known(answered) == Known::Dropped)
            })
        }
        _ => return shows_change(image, record),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting() -> Record {
        Record::Config { resource: ConfigResource::ClusterDefault, name: "a".into(), value: Some("1".into()) }
    }

    #[test]
    #[should_panic = "a record changes the image"]
    fn a_record_without_effect_is_noticed() {
        let mut state = State::new();
        state.apply_record(&setting()).unwrap();
        check_effect(&state, &setting());
        check_cause(state.image(), &setting());
    }

    #[test]
    #[should_panic = "show what a record states"]
    fn a_record_that_was_not_applied_is_noticed() {
        let state = State::new();
        check_cause(state.image(), &setting());
        check_effect(&state, &setting());
    }
}
