//! Decides which replicas belong in the ISR, from the leader's knowledge of their progress and their disks.

use std::collections::BTreeSet;
use std::time::Instant;

use norn_protocol::types::{BrokerEpoch, NodeId, Offset};

use super::disk_space::{Headroom, headroom_of, is_too_full};
use super::followers::Followers;
use super::progress::Progress;
use super::shared::Shared;
use super::successors::Successors;
use crate::metadata::{KNOWN_MEMBER, Partition};

/// The minimum number of other ISR members that must remain for a slow or full replica to leave, regardless of
/// `min.insync.replicas`.
const REPLICAS_BESIDE_SLOW_MIN: usize = 2;

/// The ISR that the leader wants.
pub(super) struct Proposal {
    pub isr: Vec<(NodeId, BrokerEpoch)>,
    /// The members that the committed ISR does not have.
    pub added: BTreeSet<NodeId>,
}

/// The committed ISR without the members that have to leave, and with the replicas that have caught up.
pub(super) fn propose_isr(
    successors: &Successors<'_>,
    partition: &Partition,
    epoch_start: Offset,
    now: Instant,
) -> Proposal {
    let Successors { shared, followers, isr_requests, .. } = *successors;
    let leaves = |follower: &Progress| has_to_leave(follower, successors, now);

    // The removal of a member must not be blocked by a joining replica that the controller rejects.
    let is_shrinking = partition.isr.iter().any(|member| followers.get(member).is_some_and(&leaves));
    let mut isr: Vec<(NodeId, BrokerEpoch)> = vec![];
    let mut added = BTreeSet::new();
    for node in &partition.replicas {
        let is_member = partition.isr.contains(node);
        match followers.get(node) {
            None => isr.push((*node, KNOWN_MEMBER)),
            Some(follower) if leaves(follower) => {}
            Some(_) if is_member => isr.push((*node, KNOWN_MEMBER)),
            Some(_) if is_shrinking && isr_requests.was_rejected(*node) => {}
            Some(follower) => {
                let Some(epoch) = follower.broker_epoch else { continue };
                // A new leader's high watermark may be below committed records. Its log end at the epoch's start is not.
                let needed = shared.log.high_watermark.max(epoch_start);
                if follower.flushed >= Some(needed) && follower.log_start >= shared.log.start {
                    isr.push((*node, epoch));
                    added.insert(*node);
                }
            }
        }
    }

    Proposal { isr, added }
}

/// Whether all replicas are in the ISR and stay there. This is the usual case, which needs no proposal.
pub(super) fn keeps_full_isr(successors: &Successors<'_>, partition: &Partition, now: Instant) -> bool {
    let stays = |follower: &Progress| {
        partition.isr.contains(&follower.node) && !has_to_leave(follower, successors, now)
    };
    partition.isr.len() == partition.replicas.len() && successors.followers.values().all(stays)
}

fn has_to_leave(follower: &Progress, successors: &Successors<'_>, now: Instant) -> bool {
    let Successors { shared, followers, .. } = *successors;
    lags(follower, shared, now)
        || is_excluded_as_slow(follower.node, followers, shared, now)
        || successors.excludes(follower.node)
}

/// Returns whether a replica is excluded from the ISR because its disk is slow or full, and enough others are in it. The replica
/// still gets all records.
///
/// A slow member leaves only if its disk was recently found slow, and only if the remaining replicas have responded. Otherwise,
/// if several disks stalled together, the last one to recover would have to leave.
pub(super) fn is_excluded_as_slow(
    node: NodeId,
    followers: &Followers,
    shared: &Shared,
    now: Instant,
) -> bool {
    if followers.get(&node).is_some_and(|follower| is_too_full(follower, followers, shared, now)) {
        return true;
    }

    let slow_until = |node: NodeId| match followers.get(&node) {
        Some(follower) => follower.slow_until,
        None => shared.disk.slow_until,
    };
    let Some(until) = slow_until(node).filter(|until| now < *until) else { return false };
    let is_member = shared.isr().any(|member| *member == node);
    if is_member && until <= now + shared.settings.write_time_max {
        return false;
    }

    let can_stand_in =
        |follower: &Progress| !lags(follower, shared, now) && (!is_member || has_answered(follower));
    let fast = shared.isr().filter(|member| slow_until(**member).is_none_or(|until| until <= now));
    let writable = fast.filter(|member| headroom_of(**member, followers, shared) == Headroom::Enough);
    let others = writable.filter(|member| followers.get(member).is_none_or(can_stand_in));
    others.count() >= stand_ins_min(shared)
}

/// The fewest healthy members that let a slow or full replica stay outside the ISR.
pub(super) fn stand_ins_min(shared: &Shared) -> usize {
    shared.settings.min_insync_replicas.max(REPLICAS_BESIDE_SLOW_MIN)
}

/// Whether the follower is connected, and has sent an Ack in this leader epoch.
pub(super) fn has_answered(follower: &Progress) -> bool {
    follower.broker_epoch.is_some() && follower.flushed.is_some()
}

/// Whether the follower is offline or stalled, or has not been caught up for `replica.lag.time.max.ms`.
pub(super) fn lags(follower: &Progress, shared: &Shared, now: Instant) -> bool {
    let lags_at = follower.lags_at(shared.log.end, shared.settings.lag_time_max);
    follower.is_offline || lags_at.is_some_and(|at| at <= now)
}
