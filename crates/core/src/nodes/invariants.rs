//! Invariants of each plan, and of the reassignments that start together. Production builds do not check them.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::NodeId;

use super::MOVES_PER_BROKER;
use super::layout::{Layout, Mobility, Placed, Role};
use super::planner::{Objective, Plan, PlannedMove};
use crate::metadata::{Image, MoveWait};

/// The maximum number of partitions of a plan that is checked.
const PARTITIONS_CHECKED_MAX: usize = 256;

/// Checks a plan against its layout.
pub(super) fn check_plan(layout: &Layout, objective: Objective, plan: &Plan) {
    if layout.partitions.len() > PARTITIONS_CHECKED_MAX {
        return;
    }
    let mut added_bytes: BTreeMap<NodeId, u64> = BTreeMap::new();
    for placed in &layout.partitions {
        let planned = plan.moves.iter().find(|planned| planned.id() == placed.id());
        let replicas = planned.map_or(&placed.replicas, |planned| &planned.to);
        for node in placed.replicas.iter().filter(|node| layout.role(**node) == Role::Leaving) {
            let replica = (placed.topic, placed.index, *node);
            assert_eq!(
                replicas.contains(node),
                plan.stranded.iter().any(|other| (other.topic, other.index, other.node) == replica),
                "a replica on a broker that is being removed must be moved, or be reported as stranded: {placed:?}"
            );
        }

        let Some(planned) = planned else { continue };
        check_move(layout, objective, placed, planned);
        for node in planned.added() {
            let bytes = added_bytes.entry(node).or_default();
            *bytes = bytes.saturating_add(placed.bytes);
        }
    }
    for (node, bytes) in added_bytes {
        let fits = layout.hosts[&node].space.is_none_or(|space| bytes <= space.free);
        assert!(fits, "a plan must not exceed the free disk space of node {node}");
    }
}

fn check_move(layout: &Layout, objective: Objective, placed: &Placed, planned: &PlannedMove) {
    let PlannedMove { from, to, .. } = planned;
    assert_eq!(to.iter().collect::<BTreeSet<_>>().len(), to.len(), "replicas must be distinct: {planned:?}");
    for node in planned.added() {
        let host = &layout.hosts[&node];
        let can_serve = host.role == Role::Available && (host.has_store || !placed.is_tiered);
        assert!(can_serve, "a replica goes to a broker that can serve it: node {node} of {planned:?}");
    }

    let goal = layout.goals.get(&placed.topic);
    let is_repairable = goal.is_some_and(|goal| goal.may_grow(placed.index));
    let is_included = objective == Objective::Balance || (objective == Objective::Repair && is_repairable);
    let is_free = is_included && placed.mobility == Mobility::Free;
    let factor_max = if is_free { goal.map_or(0, |goal| goal.factor) } else { 0 };
    assert!(
        to.len() <= factor_max.max(from.len()),
        "only a topic with a wanted replication factor may gain replicas: {planned:?}"
    );
    if to.len() < from.len() {
        let mut staying = layout.hosts.iter().filter(|(_, host)| host.role != Role::Leaving);
        assert!(
            goal.is_some_and(|goal| goal.may_shrink_to(to.len()))
                && staying.all(|(node, _)| to.contains(node)),
            "a topic loses replicas only if its goal permits that, and no broker is left for them: {planned:?}"
        );
    }

    let mut evacuates = false;
    for node in from.iter().filter(|node| !to.contains(node)) {
        let role = layout.role(*node);
        evacuates |= role == Role::Leaving;
        let has_reason = role == Role::Leaving || (role == Role::Available && is_free);
        assert!(has_reason, "a replica moves only for a reason: {planned:?}");
    }
    let may_change = match placed.mobility {
        Mobility::Free => is_free || evacuates,
        Mobility::Moved => objective == Objective::Balance || evacuates,
        Mobility::Pinned => evacuates,
        Mobility::Leaderless => false,
    };
    assert!(may_change, "a plan must not move unrelated partitions: {planned:?}");
}

/// Checks that these moves are still possible, and that with them no broker sends or copies the records of too many partitions.
pub(super) fn check_begun(image: &Image, moves: &[PlannedMove]) {
    let mut needed: Vec<NodeId> = vec![];
    for planned in moves {
        let partition = image.partition(planned.id());
        let target = partition.map(|partition| partition.target());
        assert_eq!(
            target,
            Some(planned.from.as_slice()),
            "a planned move must be dropped if its partition has changed"
        );
        for node in planned.added() {
            let is_active = image.broker(node).is_some_and(|broker| broker.is_active());
            assert!(is_active && !image.is_leaving(node), "a move begins only while node {node} can take it");
        }
        let leader = partition.and_then(|partition| partition.leader);
        if planned.added().next().is_some() {
            needed.extend(planned.added().filter(|node| Some(*node) != leader).chain(leader));
        }
    }

    let mut busy = needed.clone();
    for (id, partition) in image.planned_moves() {
        let wait = image.move_wait(partition, image.min_insync_replicas_of(id.topic));
        if matches!(wait, Some(MoveWait::Copy(_))) {
            busy.extend(partition.adding().chain(partition.leader));
        }
    }
    for node in needed {
        let copies = busy.iter().filter(|other| **other == node).count();
        assert!(
            copies <= MOVES_PER_BROKER,
            "node {node} takes part in {copies} concurrent moves, which exceeds the limit"
        );
    }
}
