//! Invariants of the responses to leader and ISR changes.

use std::collections::BTreeSet;

use norn_protocol::types::{BrokerEpoch, NodeId, PartitionId};

use super::Images;
use super::requests::outcomes;
use crate::controller::eligible::awaits_member;
use crate::controller::sessions::Sessions;
use crate::controller::{Election, Request, Response};
use crate::metadata::{Image, KNOWN_MEMBER, Partition};

pub(super) fn check_refused(images: Images<'_>, request: &Request) {
    check_isr(images, request, false);
}

pub(super) fn check_accepted(
    images: Images<'_>,
    sessions: &Sessions,
    request: &Request,
    response: &Response,
) {
    match request {
        Request::AlterPartition { .. } => check_isr(images, request, true),
        Request::AlterPartitions { changes } => {
            for (change, is_ok) in outcomes(changes, response, |change| (change.topic, change.partition)) {
                check_isr(images, &Request::from(change.clone()), is_ok);
            }
        }
        Request::ElectLeaders { election, partitions, drained } => {
            for (id, is_ok) in outcomes(partitions, response, |id| *id) {
                let Some((former, _)) = images.partition(*id) else { continue };
                let is_drained = drained.as_ref().is_none_or(|epochs| {
                    partitions.iter().zip(epochs).any(|drained| drained == (id, &former.leader_epoch))
                });
                if is_drained || former.leader.is_none() {
                    check_election(images, sessions, *election, *id, is_ok);
                } else {
                    assert!(!is_ok, "a leader that was not drained must stay: {former:?}");
                }
            }
        }
        Request::ResignLeadership {
            topic, partition, node, leader_epoch, is_offline, successors, ..
        } => {
            let id = PartitionId::new(*topic, *partition);
            let Some((former, next)) = images.partition(id) else { return };
            assert_eq!(
                (former.leader, former.leader_epoch),
                (Some(*node), *leader_epoch),
                "only the current leader may resign"
            );
            let can_follow = |other: &NodeId| {
                let is_named = |named: &Vec<NodeId>| named.contains(other) && former.isr.contains(other);
                other != node
                    && successors.as_ref().is_none_or(is_named)
                    && images.before.is_eligible(former, *other)
                    && !sessions.is_offline(*other, id)
            };
            let is_noted = sessions.is_offline(*node, id);
            match next.leader {
                Some(leader) => assert!(
                    can_follow(&leader),
                    "the successor of a resigning leader must be able to lead: {next:?}"
                ),
                None => assert!(
                    (*is_offline || is_noted) && !former.isr.union(&former.elr).any(can_follow),
                    "a resignation leaves no leader only if no replica can write: {former:?}"
                ),
            }
            assert!(
                is_noted || !*is_offline || !sessions.has(*node),
                "the broker's session must record an offline replica"
            );
        }
        Request::ReplicaOnline { topic, partition, node, .. } => {
            let id = PartitionId::new(*topic, *partition);
            let Some((former, next)) = images.partition(id) else { return };
            assert!(
                !sessions.is_offline(*node, id),
                "a replica that is online again must no longer be marked offline"
            );
            check_returned(images.after, sessions, id, former, next, *node);
        }
        Request::ReplicaLost { topic, partition, node, .. } => {
            let Some((former, next)) = images.partition(PartitionId::new(*topic, *partition)) else { return };
            check_lost(next, *node);
            assert!(
                former.leader.is_none_or(|leader| leader == *node) || next.leader == former.leader,
                "a follower's loss of records must not change the leader"
            );
            assert!(
                former.is_electable(*node) || next == former,
                "the loss of a log outside the ISR and the ELR must not change the partition"
            );
        }
        _ => {}
    }
}

fn check_isr(images: Images<'_>, request: &Request, is_accepted: bool) {
    let Request::AlterPartition { topic, partition, leader_epoch, partition_epoch, isr } = request else {
        return;
    };
    let Some((former, next)) = images.partition(PartitionId::new(*topic, *partition)) else { return };
    let is_current = former.leader_epoch == *leader_epoch && former.partition_epoch == *partition_epoch;
    let mut members: BTreeSet<NodeId> = isr.iter().map(|(node, _)| *node).collect();
    if former.leader.is_none_or(|leader| !members.contains(&leader)) {
        let is_in_target =
            |leader: Option<NodeId>| leader.is_some_and(|node| former.target().contains(&node));
        let is_handover = is_current && !is_in_target(former.leader) && is_in_target(next.leader);
        return assert_eq!(
            is_accepted, is_handover,
            "a leader may leave the ISR only if a reassignment removes its replica: {request:?}"
        );
    }

    let is_proven = |(node, epoch): &(NodeId, BrokerEpoch)| {
        let is_present = images.before.broker(*node).is_some_and(|broker| broker.epoch == *epoch);
        (*epoch == KNOWN_MEMBER && former.isr.contains(node))
            || (is_present && images.before.is_eligible(former, *node))
    };
    assert_eq!(
        is_accepted,
        is_current && isr.iter().all(is_proven),
        "an ISR change must be accepted exactly if its partition state and broker epochs are current: \
         {request:?} for {former:?}"
    );
    if is_accepted {
        members.retain(|node| next.replicas.contains(node));
        assert_eq!(
            (next.leader, &next.isr),
            (former.leader, &members),
            "an accepted ISR change must store the requested ISR and keep the leader"
        );
        for node in &former.isr {
            images.check_stays_electable(*topic, former, next, *node);
        }
    }
}

fn check_election(images: Images<'_>, sessions: &Sessions, election: Election, id: PartitionId, is_ok: bool) {
    let Some((former, next)) = images.partition(id) else { return };
    assert_eq!(
        is_ok,
        next.leader != former.leader,
        "the result says whether the leader has changed: {next:?}"
    );
    let can_lead =
        |node: &NodeId| images.before.is_eligible(former, *node) && !sessions.is_offline(*node, id);
    match (election, former.leader) {
        (Election::Preferred, leader) => {
            let is_worse = |node: NodeId| {
                leader.is_some_and(|leader| images.before.is_worse_leader(id.topic, node, leader))
            };
            let first = former.replicas.first().copied();
            let ready = first.filter(|node| former.isr.contains(node) && can_lead(node) && !is_worse(*node));
            assert_eq!(
                next.leader,
                ready.or(leader),
                "the preferred replica leads if it is able to: {former:?}"
            );
        }
        (Election::Unclean, Some(_)) => {
            assert!(!is_ok, "an unclean election must not replace an existing leader")
        }
        (Election::Unclean, None) => {
            let has_able_leader = next.leader.as_ref().is_some_and(can_lead);
            assert_eq!(
                has_able_leader,
                former.replicas.iter().any(can_lead),
                "an unclean election must find a leader exactly if some replica is able to lead: {next:?}"
            );
            assert!(
                next.last_unclean_epoch == former.last_unclean_epoch
                    || !former.isr.union(&former.elr).any(can_lead),
                "an election must not be unclean while an ISR or ELR member can lead: {former:?} to {next:?}"
            );
        }
    }
}

/// Checks a partition whose replica on `node` has become available.
pub(super) fn check_returned(
    image: &Image,
    sessions: &Sessions,
    id: PartitionId,
    former: &Partition,
    next: &Partition,
    node: NodeId,
) {
    let is_complete = former.isr.contains(&node)
        || (former.elr.contains(&node) && !awaits_member(image, sessions, id, former, node));
    let can_lead = former.leader.is_none() && is_complete && image.serves(next, node);
    let expected = if can_lead { Some(node) } else { former.leader };
    assert_eq!(
        next.leader, expected,
        "a returning replica must lead a leaderless partition exactly if it is complete: {former:?}"
    );
    assert!(
        !can_lead || next.isr.iter().all(|other| *other == node || image.is_eligible(next, *other)),
        "the new leader's ISR must not contain a replica that is down: {next:?}"
    );
}

/// Checks a partition whose replica on `node` may have lost records.
pub(super) fn check_lost(next: &Partition, node: NodeId) {
    assert!(
        !next.is_electable(node) || next.isr.len() + next.elr.len() == 1,
        "a replica that has lost records may stay electable only if no other replica is: node {node} of \
         {next:?}"
    );
}
