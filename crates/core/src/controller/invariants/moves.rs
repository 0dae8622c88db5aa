//! Invariants of the responses to reassignments, node removals and balancing.

use norn_protocol::types::{NodeId, PartitionId};

use super::Images;
use super::requests::outcomes;
use crate::controller::{NodeRequest, Request, Response};
use crate::metadata::{Balance, Departure, Image, Partition};
use crate::nodes::PlannedMove;

pub fn check_accepted(images: Images<'_>, request: &Request, response: &Response) {
    match request {
        Request::Reassign { moves, may_change_factor } => {
            for (requested, is_ok) in
                outcomes(moves, response, |requested| (requested.topic, requested.partition))
            {
                let id = PartitionId::new(requested.topic, requested.partition);
                let Some((former, next)) = images.partition(id) else { continue };
                let target = requested.target.as_deref().unwrap_or(former.original());
                check_target(former, next, is_ok.then_some(target));
                assert!(
                    *may_change_factor
                        || requested.target.is_none()
                        || next.target().len() == former.target().len(),
                    "the replication factor changes only with permission: {requested:?}"
                );
            }
        }
        Request::ChangeNodes(request) => {
            check_stages(images, request);
            if let NodeRequest::Move { moves } = request {
                for (planned, is_ok) in outcomes(moves, response, PlannedMove::id) {
                    check_planned(images, planned, is_ok);
                }
            } else {
                for (id, former, next) in images.partitions() {
                    let is_cancelled =
                        is_planned(images.before, id, former) && cancels(images.before, request, id, former);
                    check_target(former, next, is_cancelled.then_some(former.original()));
                }
            }
            for id in images.after.node_changes().moves.keys() {
                let is_live =
                    images.partition(*id).is_some_and(|(_, next)| is_planned(images.after, *id, next));
                assert!(is_live, "the list of planned reassignments must contain only ongoing ones: {id:?}");
            }
        }
        _ => {}
    }
}

/// Checks that the partition has this target now, and has changed for no other reason.
fn check_target(former: &Partition, next: &Partition, target: Option<&[NodeId]>) {
    match target {
        Some(target) if target != former.target() => {
            assert_eq!(
                next.target(),
                target,
                "a reassignment must have the requested target replicas: {former:?}"
            );
            assert_eq!(next.leader, former.leader, "starting a reassignment must not change the leader");
        }
        _ => assert_eq!(next, former, "a partition without a new target stays as it is"),
    }
}

/// Returns whether the partition's reassignment was started by a node removal or by balancing.
fn is_planned(image: &Image, id: PartitionId, partition: &Partition) -> bool {
    partition
        .reassignment
        .as_ref()
        .is_some_and(|moving| image.node_changes().moves.get(&id) == Some(&moving.target))
}

fn cancels(image: &Image, request: &NodeRequest, id: PartitionId, partition: &Partition) -> bool {
    let mut left = partition.removing().filter(|node| image.is_leaving(*node));
    match request {
        NodeRequest::TakeBack { partitions } => partitions.contains(&id),
        NodeRequest::CancelRemoval { node } => left.any(|other| other == *node),
        NodeRequest::CancelBalance => {
            image.node_changes().balance == Balance::Running && left.next().is_none()
        }
        _ => false,
    }
}

fn check_planned(images: Images<'_>, planned: &PlannedMove, is_ok: bool) {
    let id = planned.id();
    let Some((former, next)) = images.partition(id) else { return };
    let before = images.before;
    let evacuates = former.target().iter().any(|node| before.is_leaving(*node) && !planned.to.contains(node));
    let balances = before.node_changes().balance == Balance::Running && former.reassignment.is_none();
    let begins =
        is_ok && former.target() == planned.from && (evacuates || balances || planned.is_repair(before));
    check_target(former, next, begins.then_some(planned.to.as_slice()));
    if begins && next.reassignment.is_some() {
        assert!(
            is_planned(images.after, id, next),
            "a reassignment started by the planner must be recorded as planned: {planned:?}"
        );
    }
}

/// Compares the removals and the balance with a table of their transitions.
fn check_stages(images: Images<'_>, request: &NodeRequest) {
    use Departure::{Draining, Removed, Stopping};

    let Images { before, after } = images;
    let former = before.node_changes();
    let next = after.node_changes();
    let balance = match (request, former.balance) {
        (NodeRequest::Balance, _) => (Balance::Running, former.balances + 1),
        (NodeRequest::CancelBalance, Balance::Running) => (Balance::Cancelled, former.balances),
        (NodeRequest::EndBalance { balances }, Balance::Running) if *balances == former.balances => {
            (Balance::Idle, former.balances)
        }
        _ => (former.balance, former.balances),
    };
    assert_eq!(
        (next.balance, next.balances),
        balance,
        "the balancing state must match the request: {request:?}"
    );

    let (NodeRequest::Remove { node }
    | NodeRequest::RemoveEmpty { node }
    | NodeRequest::CancelRemoval { node }
    | NodeRequest::Stop { node }
    | NodeRequest::Unregister { node }
    | NodeRequest::Complete { node }) = request
    else {
        return;
    };
    let is_empty = before.replicas_on(*node).all == 0;
    let is_registered = before.broker(*node).is_some();
    let stage = match (request, former.departures.get(node).copied()) {
        (NodeRequest::Remove { .. }, None | Some(Removed)) => Some(Draining),
        (NodeRequest::CancelRemoval { .. }, Some(Draining)) => None,
        (NodeRequest::RemoveEmpty { .. }, _) | (NodeRequest::Stop { .. }, Some(Draining)) if is_empty => {
            Some(Stopping)
        }
        (NodeRequest::Complete { .. }, Some(Stopping)) if !is_registered => Some(Removed),
        (_, same) => same,
    };
    assert_eq!(
        next.departures.get(node).copied(),
        stage,
        "the stages of a node removal must follow in order: {request:?}"
    );

    let has_ended = stage == Some(Stopping) && is_empty && !before.is_alive(*node);
    let leaves = has_ended && matches!(request, NodeRequest::Unregister { .. });
    assert_eq!(
        after.broker(*node).is_some(),
        is_registered && !leaves,
        "a node must be unregistered exactly when its removal finishes"
    );
}
