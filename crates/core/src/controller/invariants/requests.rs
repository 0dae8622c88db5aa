//! Invariants that relate a response to the metadata. This file checks requests about brokers and topics, and delegates the
//! others.

use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId};

use super::{ITEMS_CHECKED_MAX, Images, leaders, mirrors, moves, tiers};
use crate::controller::replication::{FLUSH_MODE, flush_mode};
use crate::controller::sessions::Sessions;
use crate::controller::{
    CreatableTopic, CreatedTopic, Failure, PartitionsToCreate, Registration, Request, Response,
};
use crate::metadata::{Broker, FlushMode, Partition};

/// Checks the decision on a request.
pub(in crate::controller) fn check_response(
    images: Images<'_>,
    sessions: &Sessions,
    request: &Request,
    response: &Response,
) {
    if let Request::Charged { request, .. } = request {
        return check_response(images, sessions, request, response);
    }
    match response {
        Response::Throttled { response, .. } => check_response(images, sessions, request, response),
        Response::Failed(_) => {
            assert!(
                images.before == images.after,
                "a rejected request must not change the metadata: {request:?}"
            );
            leaders::check_refused(images, request);
        }
        _ => {
            check_brokers(images, sessions, request, response);
            check_topics(images, request, response);
            leaders::check_accepted(images, sessions, request, response);
            moves::check_accepted(images, request, response);
            tiers::check_accepted(images, request, response);
            mirrors::check_accepted(images, request, response);
        }
    }
}

/// The items of a request, each with whether it has succeeded. Items with the same key hide each other's effects, and are left out.
pub fn outcomes<'a, T, K: PartialEq>(
    items: &'a [T],
    response: &Response,
    key: impl Fn(&'a T) -> K,
) -> Vec<(&'a T, bool)> {
    let Response::Items(results) = response else { return vec![] };
    assert_eq!(items.len(), results.len(), "each item of a request has a result");
    if items.len() > ITEMS_CHECKED_MAX {
        return vec![];
    }
    let keys: Vec<K> = items.iter().map(key).collect();
    let mut outcomes = vec![];
    for ((item, result), key) in items.iter().zip(results).zip(&keys) {
        if keys.iter().filter(|other| *other == key).count() == 1 {
            outcomes.push((item, result.is_ok()));
        }
    }
    outcomes
}

/// The registration in whose name a request is made.
fn sender(request: &Request) -> Option<(NodeId, BrokerEpoch)> {
    match request {
        Request::UnfenceBroker { node, broker_epoch }
        | Request::BeginShutdown { node, broker_epoch, .. }
        | Request::SetDirectories { node, broker_epoch, .. }
        | Request::CompleteRegistration { node, broker_epoch, .. }
        | Request::AssignDirectories { node, broker_epoch, .. }
        | Request::AllocateProducerIds { node, broker_epoch, .. }
        | Request::ResignLeadership { node, broker_epoch, .. }
        | Request::ReplicaOnline { node, broker_epoch, .. }
        | Request::ReplicaLost { node, broker_epoch, .. } => Some((*node, *broker_epoch)),
        _ => None,
    }
}

fn check_brokers(images: Images<'_>, sessions: &Sessions, request: &Request, response: &Response) {
    let Images { before, after } = images;
    if let (Request::RegisterBroker(requested), Response::BrokerRegistered { epoch }) = (request, response) {
        return check_registration(images, requested, *epoch);
    }
    let Some((node, epoch)) = sender(request) else { return };
    assert_eq!(
        before.broker(node).map(|broker| broker.epoch),
        Some(epoch),
        "a request with a stale broker epoch must be rejected: {request:?}"
    );
    let (Some(former), Some(next)) = (before.broker(node), after.broker(node)) else { return };

    match (request, response) {
        (Request::UnfenceBroker { .. }, _) => {
            assert!(next.is_active(), "an unfenced broker is active: {next:?}");
            if former.fenced {
                for (id, former, next) in images.partitions() {
                    leaders::check_returned(after, sessions, id, former, next, node);
                }
            }
        }
        (Request::BeginShutdown { fence, .. }, _) => {
            let expected = Broker { shutting_down: true, fenced: former.fenced || *fence, ..former.clone() };
            assert_eq!(*next, expected, "only the last step of a shutdown fences the broker");
        }
        (Request::SetDirectories { directories, .. }, _) => {
            assert_eq!(next.directories, *directories, "the reported directories are stored");
        }
        (Request::AssignDirectories { replicas, .. }, _) => {
            for ((topic, index, directory), is_ok) in
                outcomes(replicas, response, |replica| (replica.0, replica.1))
            {
                let id = PartitionId::new(*topic, *index);
                let Some((old, new)) = images.partition(id) else { continue };
                let is_valid = next.directories.contains(directory) && old.replicas.contains(&node);
                assert_eq!(
                    is_ok, is_valid,
                    "a directory assignment must be accepted exactly for a replica in a working \
                     directory of its broker"
                );
                if is_ok && old.directory_on(node) != Some(*directory) {
                    assert_eq!(new.directory_on(node), Some(*directory), "a replica's directory is stored");
                    leaders::check_returned(after, sessions, id, old, new, node);
                }
            }
        }
        (_, Response::ProducerIds { first, count }) => assert!(
            *first >= before.next_producer_id() && first.0 + i64::from(*count) <= after.next_producer_id().0,
            "producer ids must never be allocated twice: {response:?}"
        ),
        _ => {}
    }
}

fn check_registration(images: Images<'_>, requested: &Registration, epoch: BrokerEpoch) {
    let Images { before, after } = images;
    let node = requested.node;
    let registered = after.broker(node).map(|broker| (broker.incarnation, broker.epoch));
    assert_eq!(
        registered,
        Some((requested.incarnation, epoch)),
        "the response to a registration must contain the registered broker epoch"
    );
    let predecessor = before.broker(node);
    if predecessor.is_some_and(|broker| broker.incarnation == requested.incarnation) {
        return assert!(before == after, "a repeated registration changes nothing");
    }
    assert_eq!(
        predecessor.map(|broker| broker.epoch),
        requested.previous_epoch,
        "a registration that names a stale previous epoch must be rejected"
    );
    assert!(requested.features.supports(before.feature_level().0), "each node supports the feature level");

    let Some(predecessor) = predecessor else { return };
    let has_former_disk = predecessor.directories.iter().any(|id| requested.directories.contains(id));
    let report = if has_former_disk { before.reach_report(node) } else { None };
    assert_eq!(
        after.reach_report(node),
        report,
        "a registration must keep the node's remote storage report exactly if it keeps a data directory"
    );
    for (id, former, next) in images.partitions() {
        let (Some(directory), Some(topic)) = (former.directory_on(node), before.topic(id.topic)) else {
            continue;
        };
        let has_files = requested.directories.contains(&directory) || (directory.is_nil() && has_former_disk);
        let mode = requested.lost_unsynced.map(|own| flush_mode(before, topic, node, own));
        if has_files && mode != Some(FlushMode::Async) {
            images.check_stays_electable(id.topic, former, next, node);
        } else {
            leaders::check_lost(next, node);
        }
        let may_lack_committed = has_files && mode == Some(FlushMode::Async) && next.is_electable(node);
        assert_eq!(
            next.last_unclean_epoch > former.leader_epoch,
            may_lack_committed,
            "a registration must begin an unclean epoch exactly if the last replica has lost power: {next:?}"
        );
    }
}

fn check_topics(images: Images<'_>, request: &Request, response: &Response) {
    match (request, response) {
        (Request::CreateTopics { topics, .. }, Response::Topics(results)) => {
            check_created(images, topics, results)
        }
        (
            Request::RestoreTopic { topic, .. } | Request::RestoreDeleted { topic, .. },
            Response::Topics(results),
        ) => {
            check_created(images, std::slice::from_ref(topic), results);
        }
        (Request::CreatePartitions { topics, .. }, _) => {
            for (requested, is_ok) in outcomes(topics, response, |requested| requested.name.clone()) {
                check_grown(images, requested, is_ok);
            }
        }
        (Request::DeleteTopics { ids }, _) => {
            for (id, is_ok) in outcomes(ids, response, |id| *id) {
                let deleted = images.before.topic(*id).filter(|topic| images.after.topic(topic.id).is_none());
                assert_eq!(is_ok, deleted.is_some(), "the result says whether a topic was deleted");
                if let Some(topic) = deleted {
                    tiers::check_deleted(images, topic);
                    mirrors::check_deleted(images.after, topic);
                }
            }
        }
        (Request::AlterConfigs { .. }, _) => {
            for next in images.after.topics().take(ITEMS_CHECKED_MAX) {
                let Some(former) = images.before.topic(next.id) else { continue };
                let min_isr = images.after.min_insync_replicas_of(next.id);
                let is_lowered = min_isr < images.before.min_insync_replicas_of(next.id);
                if is_lowered || former.configs.get(FLUSH_MODE) != next.configs.get(FLUSH_MODE) {
                    for (_, partition) in next.partitions() {
                        check_other_durability(partition, min_isr);
                    }
                }
                if former.is_tiered() && !next.is_tiered() {
                    let is_void = next.tiers().all(|(_, tier)| !tier.has_records());
                    assert!(
                        is_void && next.uses_store(),
                        "disabling tiering must schedule the deletion of all remote objects"
                    );
                }
            }
        }
        _ => {}
    }
}

fn check_other_durability(partition: &Partition, min_isr: usize) {
    assert!(partition.elr.is_empty(), "a change of durability settings must clear the ELR: {partition:?}");
    assert!(
        partition.reassignment.is_none() || partition.move_wait(min_isr).is_some(),
        "a reassignment must complete if the new settings make it ready: {partition:?}"
    );
}

fn check_created(images: Images<'_>, topics: &[CreatableTopic], results: &[Result<CreatedTopic, Failure>]) {
    let expected = images.before.topic_count() + results.iter().flatten().count();
    assert_eq!(images.after.topic_count(), expected, "the results say which topics were created");
    for (requested, result) in topics.iter().zip(results).take(ITEMS_CHECKED_MAX) {
        let (Ok(created), Some(topic)) = (result, images.after.topic(requested.id)) else { continue };
        let stored = CreatedTopic {
            id: topic.id,
            partitions: topic.partition_count(),
            replication_factor: topic.replication_factor() as i16,
            configs: topic.configs.clone().into_iter().collect(),
        };
        assert_eq!(*created, stored, "the result describes the new topic");
        assert!(
            [-1, stored.partitions].contains(&requested.partitions)
                && [-1, stored.replication_factor].contains(&requested.replication_factor)
                && requested.configs.iter().all(|(name, _)| topic.configs.contains_key(name)),
            "a topic is created as requested: {requested:?} gives {stored:?}"
        );
        for (index, replicas) in &requested.assignments {
            let stored = topic.partition(*index).map(|partition| &partition.replicas);
            assert_eq!(stored, Some(replicas), "a manual assignment is kept");
        }
    }
}

fn check_grown(images: Images<'_>, requested: &PartitionsToCreate, is_ok: bool) {
    let topics = [images.before, images.after].map(|image| image.topic_by_name(&requested.name));
    let [Some(former), Some(next)] = topics else { return };
    if !is_ok {
        return assert_eq!(former, next, "a rejected CreatePartitions request must not change the topic");
    }
    assert!(former.mirrored().is_none(), "only its mirror adds partitions to a mirrored topic");
    assert_eq!(next.partition_count(), requested.total, "a topic grows to the requested size");

    let is_copy = images.after.tier_store().is_some_and(|store| store.is_superseded || store.is_inherited);
    for (index, partition) in next.partitions().skip(former.partitions().len()) {
        assert_eq!(
            partition.replicas.len(),
            former.replication_factor(),
            "a topic keeps its replication factor"
        );
        assert_eq!(
            next.tier(index).map(|tier| tier.is_outdated),
            next.is_tiered().then_some(is_copy),
            "a new tiered partition must be marked outdated only in a clone of a cluster"
        );
    }
}
