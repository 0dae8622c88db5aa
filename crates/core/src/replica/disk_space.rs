//! Moves leadership away from a disk that is short of space.
//!
//! Each follower reports its [`Headroom`] in its Acks. A leader hands over only to a replica with more headroom than its own, so
//! leadership stays where it is when all disks are equally full. The controller knows nothing of space, and may elect any member of
//! the ISR. So the leader first removes the other full replicas from the ISR, and then resigns.
//!
//! A replica that is short of space stays out of the ISR while `min.insync.replicas` and at least two healthy
//! replicas remain. If it has to stay in the ISR, preferred elections skip it, and it hands over immediately
//! after a failover. Below half of `log.dir.min.free.bytes`, a replica stops following its leader.

use std::time::Instant;

use norn_protocol::types::NodeId;

use super::followers::Followers;
use super::membership::{has_answered, lags, stand_ins_min};
use super::progress::Progress;
use super::shared::Shared;

/// The level of free space on a replica's disk, by the writes that it still accepts. A greater value is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Headroom {
    /// The replica takes no records.
    Exhausted,
    /// The replica takes the records of coordinators and of its leader, but rejects producers.
    Low,
    #[default]
    Enough,
}

/// The headroom of a follower, or of the leader itself.
pub(super) fn headroom_of(node: NodeId, followers: &Followers, shared: &Shared) -> Headroom {
    followers.get(&node).map_or(shared.headroom, |follower| follower.headroom)
}

/// The headroom that the leader's successor must have. `None` unless a member of the ISR has more than the leader.
pub(super) fn successor_headroom(followers: &Followers, shared: &Shared, now: Instant) -> Option<Headroom> {
    if shared.headroom == Headroom::Enough {
        return None;
    }
    let members = shared.isr().filter_map(|node| followers.get(node));
    let responsive = members.filter(|member| is_responsive(member, shared, now));
    responsive.map(|member| member.headroom).max().filter(|best| *best > shared.headroom)
}

/// Whether a follower belongs outside the ISR, so that no election chooses its full disk. That is the case while its leader hands
/// over to a better replica, and while enough healthy members remain.
pub(super) fn is_too_full(follower: &Progress, followers: &Followers, shared: &Shared, now: Instant) -> bool {
    if follower.headroom == Headroom::Enough {
        return false;
    }
    if let Some(needed) = successor_headroom(followers, shared, now) {
        return follower.headroom < needed;
    }

    // An ISR member leaves only if enough other replicas have responded. A replica outside the ISR does not join while a new
    // leader still waits for those responses.
    let is_member = shared.isr().any(|node| *node == follower.node);
    let is_healthy = |node: &&NodeId| match followers.get(node) {
        Some(member) => {
            let is_slow = member.slow_until.is_some_and(|until| now < until);
            let is_present = !lags(member, shared, now) && (!is_member || has_answered(member));
            member.headroom == Headroom::Enough && !is_slow && is_present
        }
        None => shared.headroom == Headroom::Enough && !shared.disk.is_slow(now),
    };
    shared.isr().filter(is_healthy).count() >= stand_ins_min(shared)
}

pub(super) fn is_responsive(follower: &Progress, shared: &Shared, now: Instant) -> bool {
    has_answered(follower) && !lags(follower, shared, now)
}
