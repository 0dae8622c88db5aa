//! The replicas that may lead next, as the current leader sees them.
//!
//! # Handovers
//!
//! `acks=1` is answered before any follower has the records, so a leader change can lose them. A planned
//! change, called a *handover*, avoids that. Waiting until the followers have caught up is not enough,
//! because the leader would acknowledge more records between that moment and the election.
//!
//! So during a handover, the leader answers `acks=1` only for records that all possible successors have. The
//! leader is *drained* once they also have everything that it acknowledged before, and only then is the
//! controller asked to elect. Invariant: during a handover, the leader acknowledges no further record that a
//! possible successor lacks. Producers are delayed meanwhile, but not rejected.
//!
//! The possible successors are the maximal ISR, and the eligible leader replicas (KIP-966) that are
//! connected. During a shutdown, new acknowledgements also wait for the stopped eligible replicas, since one
//! of them may start first. A slow follower cannot block a shutdown forever: after a timeout it leaves the
//! ISR, provided that another member has all acknowledged records. If none has them in the end, all leave,
//! and the partition waits for this broker's return.
//!
//! # A leader without a controller
//!
//! Such a leader cannot know whether it still leads. A *rival* is a replica that the controller may have
//! elected. If there is one, the leader redirects clients to the most likely rival. Naming no leader would
//! make clients ask the same isolated node again and again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use norn_protocol::types::{NodeId, Offset};

use super::disk_space::{headroom_of, is_responsive, successor_headroom};
use super::followers::Followers;
use super::isr::IsrRequests;
use super::leader::Resignation;
use super::progress::Progress;
use super::shared::Shared;

/// A planned change of leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Handover {
    /// The preferred replica may be elected until this time.
    Preferred { until: Instant },
    /// Any member of the ISR may be elected until this time.
    AnyInSync { until: Instant },
    /// The broker shuts down. Members of the ISR that still lack acknowledged records at this time leave it, if another has them.
    Shutdown { waits_until: Instant },
    /// The shutdown waits no longer. All members of the ISR that lack acknowledged records leave it.
    ShutdownTimedOut,
    /// The node has no controller, so a follower that shuts down stays in the ISR, and may be elected later. The leader assumes that
    /// until this time.
    WithoutController { until: Instant },
}

/// The handovers of a replica. They outlast leader epochs: a broker may be elected while it shuts down.
#[derive(Clone, Debug, Default)]
pub(super) struct Handovers {
    preferred_until: Option<Instant>,
    /// Any other member of the ISR may be elected until this time.
    any_until: Option<Instant>,
    is_shutting_down: bool,
    /// `None` once a shutdown has waited long enough for slow members of the ISR.
    waits_until: Option<Instant>,
    has_shutdown_timed_out: bool,
}

impl Handovers {
    pub fn begin(&mut self, handover: Handover) {
        match handover {
            Handover::Preferred { until } => self.preferred_until = self.preferred_until.max(Some(until)),
            Handover::AnyInSync { until } => {
                self.preferred_until = self.preferred_until.max(Some(until));
                self.admit_any(until);
            }
            Handover::WithoutController { until } => self.admit_any(until),
            Handover::Shutdown { .. } if self.is_shutting_down => {}
            Handover::Shutdown { waits_until } => {
                self.is_shutting_down = true;
                self.waits_until = Some(waits_until);
            }
            Handover::ShutdownTimedOut => {
                self.is_shutting_down = true;
                self.has_shutdown_timed_out = true;
            }
        }
    }

    fn admit_any(&mut self, until: Instant) {
        self.any_until = self.any_until.max(Some(until));
    }

    pub fn expire(&mut self, now: Instant) {
        self.any_until = self.any_until.filter(|until| now < *until);
        self.preferred_until = self.preferred_until.filter(|until| now < *until);
        self.waits_until = self.waits_until.filter(|until| now < *until);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.preferred_until.into_iter().chain(self.any_until).chain(self.waits_until).min()
    }
}

/// The service that a leader gives clients while its node has no controller.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Service {
    /// No other replica can have been elected.
    #[default]
    Full,
    /// All replicas that may have been elected appear to have stopped, so clients have no better broker to read from. New records
    /// are rejected nevertheless: a firewall may refuse connections too.
    ReadOnly,
    /// Clients are sent to the replica that the controller has most likely elected.
    Redirect(NodeId),
}

/// A leader's knowledge of the other replicas.
pub(super) struct Successors<'a> {
    pub shared: &'a Shared,
    pub followers: &'a Followers,
    pub isr_requests: &'a IsrRequests,
    /// The end of the records that this leader or an earlier one may have acknowledged for `acks=1`.
    pub acknowledged: Offset,
    pub resignation: Resignation,
    /// Whether the leader hands over because it is moved away.
    pub is_departing: bool,
}

impl Successors<'_> {
    fn is_handing_over(&self) -> bool {
        let handovers = &self.shared.handovers;
        self.resignation.is_under_way()
            || self.is_departing
            || handovers.is_shutting_down
            || handovers.any_until.is_some()
            || (handovers.preferred_until.is_some() && self.has_preferred())
    }

    /// How long a new high watermark may wait for records. A planned successor should begin with the latest one. The same applies
    /// to a successor that would be below `min.insync.replicas`, since it could not raise the high watermark itself.
    pub fn high_watermark_delay(&self) -> Duration {
        if self.is_handing_over() || self.shared.isr().count() <= self.shared.settings.min_insync_replicas {
            Duration::ZERO
        } else {
            self.shared.high_watermark_delay
        }
    }

    /// The offset up to which `acks=1` may be answered.
    pub fn acknowledgeable(&self) -> Offset {
        let handovers = &self.shared.handovers;
        let flushed = self.shared.flushed_offset();
        if self.is_handing_over() {
            self.common_end(handovers.is_shutting_down).map_or(flushed, |end| end.min(flushed))
        } else {
            flushed
        }
    }

    /// Whether each possible successor has all acknowledged records.
    pub fn are_drained(&self) -> bool {
        self.common_end(false).is_none_or(|end| end >= self.acknowledged)
    }

    /// Whether a shutdown has nothing more to wait for. The controller then elects only members of the ISR, so a sole member
    /// also waits for a replica that is about to join.
    pub fn allow_shutdown(&self) -> bool {
        if self.shared.handovers.has_shutdown_timed_out {
            return self.members().all(|node| self.has_acknowledged(node));
        }
        let is_joining = self.shared.isr().count() == 1 && self.members().next().is_some();
        self.are_drained() && !is_joining
    }

    /// The other members of the committed ISR that have all acknowledged records.
    pub fn complete_members(&self) -> Vec<NodeId> {
        let others = self.shared.isr().copied().filter(|node| *node != self.shared.node);
        others.filter(|node| self.has_acknowledged(*node)).collect()
    }

    /// Whether a drain would be short: each other member of the ISR has all acknowledged records, or had all a moment ago.
    pub fn are_close(&self, now: Instant) -> bool {
        self.members().all(|node| self.has_acknowledged(node) || self.was_just_caught_up(node, now))
    }

    /// Whether a follower cannot be elected, and is not about to join the ISR either.
    pub fn is_far(&self, node: NodeId, now: Instant) -> bool {
        let is_eligible = self.shared.partition.as_ref().is_some_and(|known| known.elr.contains(&node));
        !is_eligible && self.members().all(|member| member != node) && !self.was_just_caught_up(node, now)
    }

    fn was_just_caught_up(&self, node: NodeId, now: Instant) -> bool {
        self.followers.get(&node).and_then(Progress::joins_until).is_some_and(|until| now < until)
    }

    /// Whether the preferred replica is another one, and may be in the ISR.
    pub fn has_preferred(&self) -> bool {
        let first = self.shared.partition.as_ref().and_then(|partition| partition.replicas.first());
        first.is_some_and(|first| self.members().any(|node| node == *first))
    }

    /// Whether the preferred replica has less headroom than the leader.
    pub fn is_preferred_fuller(&self) -> bool {
        let first = self.shared.partition.as_ref().and_then(|partition| partition.replicas.first());
        first.is_some_and(|first| headroom_of(*first, self.followers, self.shared) < self.shared.headroom)
    }

    /// Whether each member that the controller may elect has more headroom than the leader.
    pub fn have_more_space(&self, now: Instant) -> bool {
        let Some(needed) = successor_headroom(self.followers, self.shared, now) else { return false };
        let can_take_over =
            |member: &Progress| member.headroom == needed && is_responsive(member, self.shared, now);
        self.members().all(|node| self.followers.get(&node).is_some_and(can_take_over))
    }

    /// Whether a handover needs this follower outside the ISR, since its election would lose acknowledged records.
    pub fn excludes(&self, node: NodeId) -> bool {
        let handovers = &self.shared.handovers;
        let Some(partition) = &self.shared.partition else { return false };
        let is_leaving = handovers.is_shutting_down || self.resignation.is_under_way();
        let is_preferred = handovers.preferred_until.is_some() && partition.replicas.first() == Some(&node);
        if (!is_leaving && !is_preferred) || self.has_acknowledged(node) {
            return false;
        }
        if !partition.isr.contains(&node) || handovers.has_shutdown_timed_out {
            return true;
        }

        let complete = self.complete_members().len();
        if handovers.is_shutting_down && handovers.waits_until.is_none() {
            return complete > 0;
        }
        // Below the minimum, a removed member would stay eligible for election.
        let keeps_min_isr = complete + 1 >= self.shared.min_isr();
        matches!(self.resignation, Resignation::Shrinking { .. }) && complete > 0 && keeps_min_isr
    }

    /// Returns the service that the leader gives clients while it has no controller. `is_superseded`: a follower has named a
    /// later leader epoch. `is_any_electable`: the topic permits unclean elections. The addresses of the `ended` nodes refuse
    /// connections.
    pub fn service(&self, is_superseded: bool, is_any_electable: bool, ended: &BTreeSet<NodeId>) -> Service {
        let Some(partition) = &self.shared.partition else { return Service::Full };
        // The controller's order: first the ISR, then the ELR, each in the order of the replicas.
        let rank = |node: NodeId| {
            if self.members().any(|member| member == node) {
                Some(0)
            } else if partition.elr.contains(&node) {
                Some(1)
            } else if is_any_electable || is_superseded {
                Some(2)
            } else {
                None
            }
        };
        let rivals = partition.replicas.iter().copied().filter(|node| {
            self.followers.get(node).is_some_and(|follower| is_superseded || follower.broker_epoch.is_none())
        });
        let ranked = rivals.filter_map(|node| Some((ended.contains(&node), rank(node)?, node)));
        match ranked.min_by_key(|(has_ended, rank, _)| (*has_ended, *rank)) {
            None => Service::Full,
            Some((true, ..)) => Service::ReadOnly,
            Some((false, _, node)) => Service::Redirect(node),
        }
    }

    /// The other members of the maximal ISR.
    fn members(&self) -> impl Iterator<Item = NodeId> {
        self.isr_requests.maximal_isr(self.shared).filter(|node| *node != self.shared.node)
    }

    /// Returns the end of the records that all possible successors have, or `None` if there is no successor. An ELR replica
    /// counts while it is running, since it may be elected once the leader stops. With `with_stopped`, a stopped one counts too,
    /// since it may start first.
    fn common_end(&self, with_stopped: bool) -> Option<Offset> {
        let eligible = self.shared.partition.iter().flat_map(|partition| &partition.elr).copied();
        let is_connected =
            |node: &NodeId| self.followers.get(node).is_some_and(|follower| follower.broker_epoch.is_some());
        let counted = eligible.filter(|node| with_stopped || is_connected(node));
        self.members().chain(counted).map(|node| self.end_on(node)).min()
    }

    /// Whether a replica is known to have all acknowledged records.
    fn has_acknowledged(&self, node: NodeId) -> bool {
        self.end_on(node) >= self.acknowledged
    }

    /// The end of the records that a possible successor is known to have. An electable replica has all committed records, even before
    /// its first acknowledgement in this epoch.
    fn end_on(&self, node: NodeId) -> Offset {
        let flushed = self.followers.get(&node).and_then(|follower| follower.flushed);
        flushed.unwrap_or(Offset::ZERO).max(self.shared.log.high_watermark)
    }
}
