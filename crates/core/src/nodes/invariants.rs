//! Invariants of each plan, and of the reassignments that start together. Production builds do not check them.

use norn_protocol::types::NodeId;

use super::MOVES_PER_BROKER;
use super::layout::{Layout, Mobility, Placed, Role};
use super::loads::{Effect, Loads};
use super::planner::{PlannedMove, Stranded};
use crate::metadata::{Image, MoveWait, ReplicaCount};

/// The maximum number of partitions of a plan that is checked.
const PARTITIONS_CHECKED_MAX: usize = 256;

/// Checks the partitions before and after a plan, and the loads that the planner has kept.
pub(super) fn check_plan(
    layout: &Layout,
    loads: &Loads<'_>,
    before: &[&Placed],
    after: &[Placed],
    stranded: &[Stranded],
    balance: bool,
) {
    if after.len() > PARTITIONS_CHECKED_MAX {
        return;
    }
    for (node, host) in &layout.hosts {
        assert_eq!(
            loads.on(*node),
            count(after, *node),
            "the computed load of node {node} must match its replicas"
        );
        for partitions in after.chunk_by(|one, next| one.topic == next.topic) {
            let of_topic = partitions.first().map(|first| loads.for_topic(first.topic, *node));
            assert_eq!(
                of_topic,
                Some(count(partitions, *node)),
                "the computed load of node {node} must match its replicas of each topic"
            );
        }

        let mut added_bytes = 0_u64;
        for (former, next) in before.iter().zip(after) {
            let had = former.replicas.contains(node);
            let has = next.replicas.contains(node);
            if has && !had {
                let can_serve = host.role == Role::Available && (host.has_store || !next.is_tiered);
                assert!(can_serve, "a replica goes to a broker that can serve it: node {node} of {next:?}");
                added_bytes = added_bytes.saturating_add(next.bytes);
            }
            match host.role {
                Role::Leaving => {
                    let replica = (next.topic, next.index, *node);
                    let is_reported =
                        stranded.iter().any(|other| (other.topic, other.index, other.node) == replica);
                    assert_eq!(
                        has, is_reported,
                        "a replica on a broker that is being removed must be moved, or be reported as \
                         stranded: {next:?}"
                    );
                }
                Role::Available if balance && next.mobility == Mobility::Free => {}
                _ => assert!(has || !had, "a replica moves only for a reason: {former:?} to {next:?}"),
            }
        }
        assert!(
            host.space.is_none_or(|space| added_bytes <= space.free),
            "a plan must not exceed the free disk space of node {node}"
        );
    }

    for (former, next) in before.iter().zip(after) {
        let is_balanced = balance && next.mobility == Mobility::Free;
        let wanted = if is_balanced { layout.factors.get(&next.topic).copied().unwrap_or(0) } else { 0 };
        let factors = former.replicas.len()..=former.replicas.len().max(wanted);
        assert!(
            factors.contains(&next.replicas.len()),
            "only an internal topic may gain replicas: {former:?} to {next:?}"
        );
        if is_balanced {
            check_balanced(loads, next);
        } else {
            let is_left = former.replicas.iter().any(|node| loads.role(*node) == Role::Leaving);
            let may_move = is_left && next.mobility != Mobility::Leaderless;
            assert!(
                may_move || former.replicas == next.replicas,
                "a node removal must not move unrelated partitions: {next:?}"
            );
        }
    }
}

fn count(partitions: &[Placed], node: NodeId) -> ReplicaCount {
    ReplicaCount {
        all: partitions.iter().filter(|partition| partition.replicas.contains(&node)).count(),
        preferred: partitions.iter().filter(|partition| partition.replicas.first() == Some(&node)).count(),
    }
}

/// Checks that no single step with this partition would improve the balance.
fn check_balanced(loads: &Loads<'_>, partition: &Placed) {
    for from in loads.available().filter(|node| partition.replicas.contains(node)) {
        for to in loads.available() {
            let improves = if partition.replicas.contains(&to) {
                partition.replicas.first() == Some(&from)
                    && loads.can_serve(to, partition)
                    && loads.on(from).preferred > loads.on(to).preferred + 1
            } else {
                loads.effect(partition, from, to) < Effect::default()
                    && loads.can_take(to, partition)
                    && loads.may_fill(partition, from, to)
            };
            assert!(
                !improves,
                "a balancing plan must include each move that improves the balance: from node {from} to \
                 {to} in {partition:?}"
            );
        }
    }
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
