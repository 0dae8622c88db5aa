//! The resignation of a leader whose disk is slow, full or unreadable, or whose writes hang.
//!
//! A leader whose writes hang counts as crashed: it resigns at once, and any in-sync replica may be elected. Every other leader
//! still has all records that it has acknowledged with `acks=1`, so its resignation is a handover. The leader drains until a
//! member of the ISR has those records too, and names such members in its request. If there is none by the deadline, the leader
//! stays, and tries again after a pause.
//!
//! Invariant: from the request until the controller rejects it, the leader acknowledges no record that a member of the ISR
//! lacks, and no replica joins the ISR without all acknowledged records. A newer partition epoch does not end that time, because
//! the request is valid for the whole leader epoch.
//!
//! Below feature level 9, the controller may elect any replica. The leader then waits until all possible successors have the
//! records, and removes the others from the ISR where `min.insync.replicas` allows.

use std::time::{Duration, Instant};

use norn_protocol::types::{LeaderEpoch, NodeId};

use super::Leader;
use crate::replica::disk_space::{Headroom, is_responsive};
use crate::replica::membership::is_excluded_as_slow;
use crate::replica::message::{Action, LogStatus, ResignOutcome};
use crate::replica::progress::Progress;
use crate::replica::shared::Shared;

/// How long a leader waits for a successor. Its producers with `acks=1` wait meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the other members of the ISR may take to catch up before they are removed.
const SHRINK_DELAY: Duration = Duration::from_secs(1);
/// How long a leader that has found no successor serves its producers as usual.
const PAUSE: Duration = Duration::from_secs(5);
/// The pause after the controller has found none of the successors able to lead.
const REJECTION_PAUSE: Duration = Duration::from_secs(1);

/// The stage of a resignation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::replica) enum Resignation {
    NotDue,
    /// The leader waits until one member of the ISR has all acknowledged records.
    Draining {
        until: Instant,
    },
    /// The request cannot name successors, so the leader waits for all possible ones.
    DrainingAll {
        until: Instant,
    },
    /// As `DrainingAll`, and members that lack records leave the ISR.
    Shrinking {
        until: Instant,
    },
    /// The controller may elect a successor at any time.
    Requested,
    Paused {
        until: Instant,
    },
    /// The leader has resigned because its writes hang. It leads on until the image shows another leader.
    Forced,
}

impl Resignation {
    /// Whether another replica is about to be elected.
    pub fn is_under_way(self) -> bool {
        !matches!(self, Resignation::NotDue | Resignation::Paused { .. })
    }

    /// Handles a newer state of the partition in the same leader epoch, which may have a successor that the former one lacked.
    pub fn follow_image(&mut self) {
        if matches!(self, Resignation::Paused { .. } | Resignation::Forced) {
            *self = Resignation::NotDue;
        }
    }

    pub fn next_deadline(self) -> Option<Instant> {
        match self {
            Resignation::Draining { until }
            | Resignation::DrainingAll { until }
            | Resignation::Shrinking { until }
            | Resignation::Paused { until } => Some(until),
            Resignation::NotDue | Resignation::Requested | Resignation::Forced => None,
        }
    }
}

impl Leader {
    /// Begins a resignation if `node` is in the ISR and lacks records. Returns whether this call has begun one.
    pub fn resign_if_awaiting(&mut self, node: NodeId, shared: &Shared, now: Instant) -> bool {
        let is_member = shared.isr().any(|member| *member == node);
        let is_behind = self.followers.get(&node).is_some_and(|peer| peer.flushed < Some(shared.log.end));
        let begins = is_member && is_behind && self.resignation == Resignation::NotDue;
        if begins {
            self.resignation = Resignation::Draining { until: now + DRAIN_TIMEOUT };
        }
        begins
    }

    /// Begins a resignation if another member of the ISR is healthy. One with a slow or full disk would hand the partition back.
    pub fn resign_if_replaceable(&mut self, shared: &Shared, now: Instant) {
        let is_healthy = |member: &Progress| {
            let is_slow = member.slow_until.is_some_and(|until| now < until);
            !is_slow && member.headroom == Headroom::Enough && is_responsive(member, shared, now)
        };
        let has_successor = shared.isr().filter_map(|node| self.followers.get(node)).any(is_healthy);
        if has_successor && self.resignation == Resignation::NotDue {
            self.resignation = Resignation::Draining { until: now + DRAIN_TIMEOUT };
        }
    }

    pub fn resignation_answered(&mut self, epoch: LeaderEpoch, outcome: ResignOutcome, now: Instant) {
        if epoch != self.epoch() || self.resignation != Resignation::Requested {
            return;
        }
        self.resignation = match outcome {
            // The image with the successor follows.
            ResignOutcome::Accepted => return,
            ResignOutcome::Rejected => Resignation::Paused { until: now + REJECTION_PAUSE },
            ResignOutcome::Unsupported => Resignation::DrainingAll { until: now + SHRINK_DELAY },
        };
    }

    /// When the leader resigns because a disk operation takes too long. `None` if no other replica is in sync.
    pub(super) fn resigns_at(&self, shared: &Shared) -> Option<Instant> {
        let has_successor = shared.isr().any(|node| *node != shared.node);
        if self.resignation == Resignation::Forced || !has_successor {
            return None;
        }
        shared.stalls_at()
    }

    pub(super) fn resign_if_stalled(&mut self, shared: &Shared, now: Instant, actions: &mut Vec<Action>) {
        if self.resigns_at(shared).is_some_and(|at| at <= now) {
            self.resignation = Resignation::Forced;
            actions.push(Action::Resign { epoch: self.epoch(), log: LogStatus::Online });
        }
    }

    /// Moves the resignation to the stage that the current state allows.
    pub(super) fn advance_resignation(&mut self, shared: &Shared, now: Instant, actions: &mut Vec<Action>) {
        if self.resignation.next_deadline().is_some_and(|at| at <= now) {
            self.resignation = match self.resignation {
                Resignation::Paused { .. } => Resignation::NotDue,
                Resignation::DrainingAll { .. } => Resignation::Shrinking { until: now + DRAIN_TIMEOUT },
                _ => {
                    actions.push(Action::ReportNoSuccessor);
                    Resignation::Paused { until: now + PAUSE }
                }
            };
        }
        if self.resignation == Resignation::NotDue && self.has_worse_disk(shared, now) {
            self.resignation = Resignation::Draining { until: now + DRAIN_TIMEOUT };
        }

        let needs_all = match self.resignation {
            Resignation::Draining { .. } => false,
            Resignation::DrainingAll { .. } | Resignation::Shrinking { .. } => true,
            _ => return,
        };
        let successors = self.successors(shared).complete_members();
        let is_drained = self.successors(shared).are_drained();
        if successors.is_empty() || (needs_all && !is_drained) {
            return;
        }
        self.resignation = Resignation::Requested;
        actions.push(Action::ResignTo { epoch: self.epoch(), successors, is_drained });
    }

    /// Whether this replica's disk is slow or full, and other members of the ISR have better ones.
    fn has_worse_disk(&self, shared: &Shared, now: Instant) -> bool {
        is_excluded_as_slow(shared.node, &self.followers, shared, now)
            || self.successors(shared).have_more_space(now)
    }
}
