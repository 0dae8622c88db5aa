//! Moves one member towards its target (Kafka's `CurrentAssignmentBuilder`). Pure.
//!
//! A member first gives up the partitions that are not in its target, in its old epoch. Then it gets the target's epoch, and
//! each partition of the target as soon as no other member owns it.

use norn_protocol::types::PartitionId;

use super::request::JOIN_EPOCH;
use super::state::{Member, State};
use crate::assignor::Assignment;
use crate::group::records::{CurrentAssignment, MemberState, Owned};

/// The member's next assignment; `None` if nothing changes. `claimed` has the partitions that the member reports as owned, or is
/// `None` if its request does not list them.
pub(super) fn next(
    state: &State,
    member: &Member,
    claimed: Option<&Assignment>,
) -> Option<CurrentAssignment> {
    let current = &*member.current;
    if state.has_its_target(member) || may_own(current, &current.revoking, claimed) {
        return None;
    }

    let (mut assigned, revoking): (Owned, Owned) = current
        .assigned
        .iter()
        .map(|(partition, epoch)| (*partition, *epoch))
        .partition(|(partition, _)| contains(&member.target, partition));
    if may_own(current, &revoking, claimed) {
        return Some(CurrentAssignment { state: MemberState::Unrevoked, assigned, revoking, ..*current });
    }

    let mut member_state = MemberState::Stable;
    for partition in partitions(&member.target) {
        if current.assignment_epoch(&partition).is_some() || !state.is_owned(&partition) {
            assigned.entry(partition).or_insert(state.target.epoch);
        } else {
            member_state = MemberState::Unreleased;
        }
    }
    let next = in_target_epoch(state, current, member_state, assigned);
    if next == *current {
        return None;
    }
    Some(next)
}

/// The member's next assignment while the target may be incomplete: a member may join, and release partitions, but gets none.
pub(super) fn provisional(
    state: &State,
    member: &Member,
    claimed: Option<&Assignment>,
) -> Option<CurrentAssignment> {
    let current = &*member.current;
    let waiting = MemberState::Unreleased;
    if current.epoch <= JOIN_EPOCH {
        return Some(in_target_epoch(state, current, waiting, current.assigned.clone()));
    }
    let has_revoked =
        current.state == MemberState::Unrevoked && !may_own(current, &current.revoking, claimed);
    has_revoked.then(|| CurrentAssignment { state: waiting, revoking: Owned::new(), ..current.clone() })
}

/// Whether the member may still use one of these partitions. One that has no epoch uses none.
fn may_own(current: &CurrentAssignment, owned: &Owned, claimed: Option<&Assignment>) -> bool {
    let is_claimed = |partition: &PartitionId| claimed.is_none_or(|claimed| contains(claimed, partition));
    current.epoch > JOIN_EPOCH && owned.keys().any(is_claimed)
}

fn in_target_epoch(
    group: &State,
    current: &CurrentAssignment,
    state: MemberState,
    assigned: Owned,
) -> CurrentAssignment {
    let epoch = group.target.epoch;
    let previous_epoch = if epoch == current.epoch { current.previous_epoch } else { current.epoch };
    CurrentAssignment { epoch, previous_epoch, state, assigned, revoking: Owned::new() }
}

/// Whether a partition of the member's target is free, and not assigned to it yet.
pub(super) fn can_acquire(state: &State, member: &Member) -> bool {
    partitions(&member.target).any(|partition| !state.is_owned(&partition))
}

pub(super) fn contains(assignment: &Assignment, id: &PartitionId) -> bool {
    assignment.get(&id.topic).is_some_and(|indexes| indexes.contains(&id.index))
}

pub(super) fn partitions(assignment: &Assignment) -> impl Iterator<Item = PartitionId> {
    assignment.iter().flat_map(|(topic, all)| all.iter().map(|index| PartitionId::new(*topic, *index)))
}
