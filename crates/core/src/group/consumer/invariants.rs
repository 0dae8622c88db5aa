//! What holds for a consumer group after each step of its coordinator.

use std::sync::Arc;

use super::group::ConsumerGroup;
use super::reconcile::partitions;
use super::request::JOIN_EPOCH;
use crate::assignor::Assignment;
use crate::group::records::{CurrentAssignment, MemberState};
use crate::group::subscribed::Subscribers;
use crate::group::timers::{ConsumerTimer, Timer, Timers};

impl ConsumerGroup {
    /// The number of requests that wait for their replies.
    pub(in crate::group) fn unanswered(&self) -> usize {
        let deferred = self.closing.as_ref().map_or(0, |closing| closing.deferred.len());
        self.state.unanswered() + self.held.members().count() + deferred
    }

    pub(in crate::group) fn assert_valid(&self, timers: &Timers, subscribers: &Subscribers) {
        let check = |holds: bool, rule: &str| assert!(holds, "{rule}\n{self:?}");
        let head = self.state.head();
        self.state.assert_valid();
        for id in self.held.members() {
            let release = Timer::Consumer { group: self.id.clone(), timer: ConsumerTimer::Release };
            check(head.members.contains_key(id), "a held request has a member");
            check(timers.is_set(&release), "a held request has a deadline");
        }
        if self.closing.is_some() {
            return check(!self.state.is_idle(), "a group closes with the commit of its tombstones");
        }
        for id in self.waiting_since.keys().chain(&self.unconfirmed) {
            check(head.members.contains_key(id), "a removed member is forgotten");
        }
        if self.planner.is_paused() {
            return check(timers.is_set(&Timer::Resume { group: self.id.clone() }), "a paused group resumes");
        }

        subscribers.assert_follows(&self.id, &head.subscribed);
        if head.needs_target() && !head.members.is_empty() {
            check(self.planner.has_job(), "an outdated target is being replaced");
        }
        for (id, member) in &head.members {
            let current = &member.current;
            check(timers.has_session(&self.id, id), "a silent member expires");
            check(current.epoch <= head.target.epoch, "a member's epoch comes from a target");
            if current.state == MemberState::Unrevoked && current.epoch > JOIN_EPOCH && !member.is_classic() {
                let is_held = self.held.members().any(|held| held == id);
                check(is_held || timers.is_set(&self.rebalance_timer(id)), "a revocation has a deadline");
            }
        }
    }

    /// Whether a member would still learn its new assignment if the response were lost. Its next heartbeat may have only its epoch.
    pub(super) fn survives_lost_response(
        &self,
        id: &Arc<str>,
        former_epoch: i32,
        current: &CurrentAssignment,
        claimed: Option<&Assignment>,
    ) -> bool {
        let is_known =
            claimed.is_some_and(|claimed| partitions(claimed).eq(current.assigned.keys().copied()));
        is_known || current.epoch != former_epoch || self.unconfirmed.contains(id)
    }
}
